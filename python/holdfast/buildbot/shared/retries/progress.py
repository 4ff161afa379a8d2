"""Follows one build: records its finished steps, and skips those of the last try.

Invariants:

- A step is recorded after Buildbot has stored its result and properties, and before the next step.
- All recorded steps had succeeded or warned, or their own ``doStepIf`` had skipped them. So none of
  them had ended the build.
- While a step runs that is not repeatable, the record says only that.
- A retry replaces the record before it adds a step, so a record describes the latest try that ran.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

from buildbot.interfaces import ILatentWorker
from buildbot.process.results import SKIPPED, SUCCESS, WARNINGS, worst_status
from buildbot.reporters.utils import getURLForBuild
from buildbot.steps.shell import WarningCountingShellCommand
from buildbot.worker.protocols import pb
from twisted.internet import defer

from holdfast.buildbot.core.definitions import Walk
from holdfast.buildbot.core.notes import note, note_failure
from holdfast.buildbot.shared.retries import directories, history, workers
from holdfast.buildbot.shared.retries.memory import Memory
from holdfast.buildbot.shared.retries.orphans import awaited
from holdfast.buildbot.shared.retries.records import Record, Unsafe, encode
from holdfast.buildbot.shared.retries.repeatable import is_repeatable

if TYPE_CHECKING:
    from collections.abc import Collection

    from holdfast.buildbot.shared.retries.records import Records

VARIABLE = "the variable"
"""The prefix in the name of an input that is a variable of ``master.cfg``."""
_SHUTDOWN = "Master Shutdown"
"""The reason with which a stopping master stops its builds."""
_OUTCOMES = {SUCCESS: "succeeded", WARNINGS: "ended with warnings", SKIPPED: "also skipped"}
"""The results of the steps that a retry can skip."""


class Progress:
    """The progress of a build whose first step has not started yet.

    Args:
        build: the build.
        records: where its record goes.
        definition: hashes of the builder's parts, by their names for users.
        repeatable: the names and classes of the steps that the site has marked as repeatable.
    """

    def __init__(
        self,
        build: Any,
        records: Records,
        definition: dict[str, str],
        repeatable: Collection[str | type],
    ) -> None:
        self._build = build
        self._master = build.master
        self._records = records
        self._repeatable = repeatable
        self._worker = build.workerforbuilder.worker
        self._planned = list(build.steps)
        self._memory = Memory(build)
        requests = Walk().digest([request.id for request in build.requests])
        self._inputs = {**definition, **self._memory.inputs(), "the list of requests": requests}
        self._done: list[dict[str, Any]] = []
        self._record = Record(build.buildid, "no step had finished")
        """The last record that was written."""
        self._process: str | None = None
        self._obstacle = _unfit(self._worker)
        """Why no later step of this build is recorded."""

    @property
    def is_over(self) -> bool:
        """Whether the build has ended."""
        return bool(self._build.finished)

    async def begin(self) -> None:
        """Resumes the last try, if there is one and that is safe."""
        build, db = self._build, self._master.db
        tries = await db.builds.getBuilds(buildrequestid=build.requests[0].id)
        earlier = {one.id: one for one in tries if one.id != build.buildid}
        fresh = Record(build.buildid, self._obstacle or self._record.obstacle)
        if not earlier:
            await self._write(fresh)
            return
        record = await db.pool.do(self._records.read, build.requests[0].id)
        if record is None or record.buildid not in earlier:
            record = Record(max(earlier), "no step was recorded")
        last = earlier[record.buildid]
        try:
            saved = await self._examine(record, last)
        except Exception as error:
            await self._write(fresh)
            await self._tell(f"starts over instead of resuming #{last.number}: {_why(error)}", last)
            return
        await self._copy_data(last.id)
        await self._write(record._replace(buildid=build.buildid, is_cut_off=False))
        await self._tell(f"resumes #{last.number} after step {len(saved['steps'])}", last)
        self._memory.restore(saved["memory"])
        build.results = worst_status(build.results, saved["results"])
        for done in saved["steps"]:
            await self._skip(done, earlier[done["build"]])
        await self._master.data.updates.setBuildProperties(build.buildid, build)

    async def advance(self) -> None:
        """Records the step that has just ended, or why the build can no longer be resumed."""
        build = self._build
        if self._obstacle is None and not self._is_interrupted():
            try:
                progress = await self._save(build.executedSteps[-1])
                obstacle = await self._unless_repeatable(len(self._done))
            except workers.Disconnected:
                # The last record stands, and the step counts as interrupted.
                return
            except Exception as error:
                await self._give_up(_why(error))
            else:
                await self._write(Record(build.buildid, obstacle, "" if obstacle else progress))

    async def settle(self) -> None:
        """Withdraws the record of an interrupted build, if its retry could not resume."""
        build = self._build
        if self._obstacle is not None or not self._is_interrupted():
            return
        if build.conn is None and build.stopped_reason is None:
            await self._note_cut()
        elif build.stopped_reason != _SHUTDOWN:
            await self._give_up("it was stopped")
        elif build.conn and any(step.alwaysRun for step in build.steps):
            await self._give_up("its steps with alwaysRun ran when the master stopped")

    async def _note_cut(self) -> None:
        if self._record.obstacle is not None:
            return
        if json.loads(self._record.progress)["process"] is None:
            await self._give_up("the worker has disconnected, and its process is unknown")
        else:
            await self._write(self._record._replace(is_cut_off=True))

    def _is_interrupted(self) -> bool:
        return bool(self._build.stopped or not self._build.conn)

    async def _save(self, step: Any) -> str:
        build, db = self._build, self._master.db
        if step.results not in _OUTCOMES:
            raise Unsafe(history.bad_result(step))
        if build.terminate:
            raise Unsafe(f"the step {step.name!r} ended the build")
        if list(map(id, build.executedSteps + build.steps)) != list(map(id, self._planned)):
            raise Unsafe(f"the step {step.name!r} added or removed steps")
        saved = {"inputs": self._inputs, "memory": self._memory.save(), "results": build.results}
        done = {"build": build.buildid, "id": step.stepid, "results": step.results}
        done["statistics"] = self._memory.storable(f"a statistic of {step.name!r}", step.statistics)
        done["workdir"] = step.workdir if isinstance(step.workdir, str) and step.workdir else "."
        if isinstance(step, WarningCountingShellCommand):
            done["warnings"] = step.warnCount
        self._done.append(done)
        # They would be cancelled as orphans, and never be triggered again.
        children = awaited(db.model).where(db.model.builds.c.id == build.buildid).limit(1)
        if await db.pool.do(lambda conn: conn.scalar(children)):
            raise Unsafe(f"the step {step.name!r} left builds that a later step may wait for")
        paths = dict.fromkeys([".", *(one["workdir"] for one in self._done)])
        surveyed = await directories.survey(build, paths)
        self._process = self._process or await workers.identify(build)
        saved.update(steps=self._done, directories=surveyed, process=self._process)
        return encode(saved)

    async def _unless_repeatable(self, index: int) -> str | None:
        """Returns why the build could not resume if a planned step were interrupted."""
        if index == len(self._planned) or is_repeatable(self._planned[index], self._repeatable):
            return None
        name = await self._build.render(self._planned[index].name)
        if name in self._repeatable:
            return None
        name = self._build.properties.cleanupTextFromSecrets(name)
        return (
            f"the step {name!r} was interrupted. "
            f"If it gives the same result when it runs again, add {name!r} to repeatable=[…]"
        )

    async def _examine(self, record: Record, last: Any) -> dict[str, Any]:
        """Returns the progress of the last try, or raises :class:`Unsafe`."""
        build, db = self._build, self._master.db
        if record.obstacle is not None:
            raise Unsafe(record.obstacle)
        if last.workerid != self._worker.workerid:
            raise Unsafe("it ran on another worker")
        if self._obstacle is not None:
            raise Unsafe(self._obstacle)
        saved: dict[str, Any] = json.loads(record.progress)
        _compare(self._inputs, saved["inputs"])
        if record.is_cut_off and await workers.identify(build) != saved["process"]:
            raise Unsafe("the worker has restarted")
        count = len(saved["steps"])
        if self._use_number(self._planned[:count]) and self._use_number(self._planned[count:]):
            raise Unsafe("both finished and remaining steps use the build's number")
        await history.check_steps(db, last.id, count)
        is_outside = any(directories.is_outside(build, one["workdir"]) for one in saved["steps"])
        await history.check_rivals(build, self._worker, last, works_outside=is_outside)
        await directories.verify(build, saved["directories"])
        await self._memory.mask_secrets(saved["memory"])
        return saved

    def _use_number(self, steps: list[Any]) -> bool:
        """Whether steps mention ``buildnumber``, for example in the name of a file."""
        build = self._build
        values = [value for value, _ in build.properties.asDict().values()]
        renderables = [value for value in values if hasattr(value, "getRenderingFor")]
        parts = Walk().through([steps, build.env, build.workdir, renderables] if steps else None)
        return any(isinstance(part, str) and "buildnumber" in part for part in parts)

    async def _copy_data(self, buildid: int) -> None:
        data = self._master.db.build_data
        for listed in await data.getAllBuildDataNoValues(buildid):
            one = await data.getBuildData(buildid, listed.name)
            await data.setBuildData(self._build.buildid, one.name, one.value, one.source)

    async def _skip(self, done: dict[str, Any], origin: Any) -> None:
        """Shows the next step as skipped. To later steps, it has its earlier result."""
        build = self._build
        step, ran = build.steps.pop(0), await self._master.db.steps.getStep(done["id"])
        step.results, step.statistics = done["results"], dict(done["statistics"])
        if "warnings" in done:
            step.warnCount = done["warnings"]
        build.executedSteps.append(step)
        self._done.append(done)
        if not isinstance(step.name, str):
            step.name = ran.name
        await step.addStep()
        for link in ran.urls:
            await step.addURL(link.name, link.url)
        outcome = _OUTCOMES[step.results]
        await self._show(step.stepid, f"skipped: {outcome} in #{origin.number}", origin)
        # Pages and reports look for the step that has given the build its result.
        shown = WARNINGS if step.results == WARNINGS else SKIPPED
        await self._master.data.updates.finishStep(step.stepid, shown, ran.hidden)

    async def _tell(self, text: str, last: Any) -> None:
        build, updates = self._build, self._master.data.updates
        text = build.properties.cleanupTextFromSecrets(text)
        note(f"{build.builder.name} #{build.number} {text}")
        stepid, _, _ = await updates.addStep(buildid=build.buildid, name=history.NOTICE)
        await self._show(stepid, text, last)
        await updates.finishStep(stepid, SUCCESS, hidden=False)

    async def _show(self, stepid: int, text: str, linked: Any) -> None:
        updates = self._master.data.updates
        url = getURLForBuild(self._master, linked.builderid, linked.number)
        await updates.startStep(stepid, locks_acquired=True)
        await updates.setStepStateString(stepid, text)
        await updates.addStepURL(stepid, f"build #{linked.number}", url)

    async def _give_up(self, obstacle: str) -> None:
        self._obstacle = self._build.properties.cleanupTextFromSecrets(obstacle)
        await self._write(Record(self._build.buildid, self._obstacle))

    async def _write(self, record: Record) -> None:
        request = self._build.requests[0].id
        await self._master.db.pool.do_with_transaction(self._records.write, request, record)
        self._record = record


def _compare(inputs: dict[str, str], saved: dict[str, str]) -> None:
    """Raises :class:`Unsafe` with the first input that differs, and a variable that explains it."""
    changed = [name for name in {**inputs, **saved} if inputs.get(name) != saved.get(name)]
    for name in changed[1:]:
        if name.startswith(VARIABLE) and name in inputs and name in saved:
            raise Unsafe(f"{changed[0]} and {name} have changed")
    if changed:
        raise Unsafe(f"{changed[0]} has changed")


def _unfit(worker: Any) -> str | None:
    if ILatentWorker.providedBy(worker):
        return "the worker is latent"
    if not isinstance(worker.conn, pb.Connection):
        return "on a local or msgpack worker, the interrupted command may still run"
    return None


def _why(error: Exception) -> str:
    """Turns an error into a reason for starting over.

    An unexpected error is logged, and does not fail the build.
    """
    if isinstance(error, Unsafe):
        return str(error)
    note_failure(defer.fail(error), "checking whether a build can be resumed")
    return f"a check has failed with {type(error).__name__}; see the master's log"
