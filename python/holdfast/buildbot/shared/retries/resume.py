"""``resume=[…]``: gives each build of these builders a :class:`.progress.Progress`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Callable

from buildbot.process.build import Build
from buildbot.process.results import EXCEPTION
from twisted.internet import defer

from holdfast.buildbot import adapter
from holdfast.buildbot.core.cluster import plugins_in
from holdfast.buildbot.core.definitions import Mask, Walk, masking, variables_in
from holdfast.buildbot.core.loops import Loop
from holdfast.buildbot.core.notes import note_failure
from holdfast.buildbot.shared.retries.progress import VARIABLE, Progress
from holdfast.buildbot.shared.retries.records import Records
from holdfast.buildbot.shared.retries.returns import Returns

if TYPE_CHECKING:
    from buildbot.master import BuildMaster

    from holdfast.buildbot.adapter.patches import Patches
    from holdfast.buildbot.shared.database.rows import Rows

Call = Callable[..., Any]

PRUNE_S = 60.0
"""How often the records of finished requests are deleted, in seconds."""


class Resumption:
    """Resumes the builds of the named builders. ``grace_s`` returns ``build_grace``."""

    def __init__(self, master: BuildMaster, rows: Rows, grace_s: Callable[[], float]) -> None:
        self._master = master
        self._records = Records(master.db.model, rows)
        self._returns = Returns(master, self._records, grace_s)
        self._definitions: dict[str, dict[str, str]] = {}
        self._mask: Mask = str
        self._repeatable: set[str | type] = set()
        self._running: dict[int, Progress] = {}
        """The progress of the running builds, by build id."""
        self._has_records = True
        self.pruning = Loop(master.reactor, "deleting records of steps", self._prune, PRUNE_S)
        self.loops = [self.pruning, self._returns.loop]

    def install(self, patches: Patches) -> None:
        """Wraps the choice of workers, and the start of each step."""
        self._returns.install()
        patches.wrap(Build, adapter.builds.START_STEP, self._start_next_step)

    def configure(self, config: Any) -> None:
        """Reads a new configuration before it runs, because steps may change their arguments."""
        services = config.services.values()
        names = {name for one in services for name in getattr(one, "resumed_builders", ())}
        self._repeatable = {name for one in plugins_in(config) for name in one.repeatable}
        builders = {one.name: one for one in config.builders if one.name in names}
        # A starting master gives its configuration twice.
        if builders == self._returns.builders:
            return
        self._returns.builders = builders
        self._has_records = True
        self._mask = masking(config.workers)
        self._definitions = {
            name: define(one, one.factory.steps, self._mask) for name, one in builders.items()
        }

    def _start_next_step(self, start: Call, build: Any) -> Any:
        is_first = not build.executedSteps and build.conn is not None
        if build.buildid in self._running or (is_first and build.builder.name in self._definitions):
            return defer.Deferred.fromCoroutine(self._between_steps(start, build))
        return start(build)

    async def _between_steps(self, start: Call, build: Any) -> None:
        try:
            progress = self._running.get(build.buildid)
            if progress is None:
                definition = self._definition_of(build)
                progress = Progress(build, self._records, definition, self._repeatable)
                self._running[build.buildid] = progress
                await progress.begin()
            else:
                await progress.advance()
            await progress.settle()
        except Exception as error:
            # The build may be half restored. Buildbot does the same if it cannot store a step.
            note_failure(defer.fail(error), "recording or restoring the steps of a build")
            await defer.maybeDeferred(build.buildFinished, ["build", "exception"], EXCEPTION)
        else:
            await defer.maybeDeferred(start, build)

    def _definition_of(self, build: Any) -> dict[str, str]:
        builder = self._returns.builders[build.builder.name]
        steps = [step.get_step_factory() for step in build.steps]
        if list(map(id, steps)) == list(map(id, builder.factory.steps)):
            return self._definitions[builder.name]
        # The factory makes steps for each build, or the build is older than the configuration.
        return define(builder, steps, self._mask)

    async def _prune(self) -> None:
        self._running = {id_: one for id_, one in self._running.items() if not one.is_over}
        if self._definitions or self._has_records:
            pool = self._master.db.pool
            self._has_records = bool(await pool.do_with_transaction(self._records.prune))


def define(builder: Any, steps: list[Any], mask: Mask) -> dict[str, str]:
    """Returns hashes of the parts of a builder, by their names for users."""
    walk, factory = Walk(mask), builder.factory
    parts = {
        **{f"step {nth} of the factory": step for nth, step in enumerate(steps, 1)},
        "the factory": (type(factory), factory.buildClass, factory.workdir),
        "the builder's env": builder.env,
    }
    # The parts cover them. Their own hashes only tell users which one differs.
    variables = variables_in(list(parts.values())).items()
    return {
        "the number of steps": str(len(steps)),
        **{name: walk.digest(part, name) for name, part in parts.items()},
        **{f"{VARIABLE} {name!r}": Walk(mask).digest(values) for name, values in variables},
    }
