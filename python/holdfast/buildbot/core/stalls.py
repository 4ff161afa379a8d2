"""Notices work that stands still, whatever the cause.

A *stall* is a scheduler, the distributor or a reporter that has work, and whose own counter has not
moved for five minutes. The age of the work does not count, because a long queue or a held lock is
no fault. Time is counted in checks, so a process that was suspended raises no alarm.

Each kind is checked on its own, and a check that does not answer is a stall of its kind.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

import sqlalchemy as sa
from twisted.internet import defer

from holdfast.buildbot import remarks
from holdfast.buildbot.adapter.gate import Gate
from holdfast.buildbot.core import requests
from holdfast.buildbot.core.loops import Loop, spawn
from holdfast.buildbot.core.notes import note
from holdfast.buildbot.core.outage import is_outage

if TYPE_CHECKING:
    from collections.abc import Callable

    from buildbot.master import BuildMaster

CHECK_S = 30.0
STALLED_S = 300.0
ASK_S = 240.0
"""When the distributor is asked for a pass. Without one, a refused request looks like a stall.

A pass over a long queue is slow, so it is not repeated until the queue or its free workers change.
"""

Progress = dict[str, object]
"""For each name that has work: a value that changes when it makes progress."""


class Kind(NamedTuple):
    """The words of a warning, and what programs are told."""

    name: str
    symptom: str
    remark: remarks.Kind = remarks.Kind.BUILDS_STALLED


SCHEDULER = Kind("scheduler", "a change waits for {}, but none was finished")
DISTRIBUTOR = Kind("distributor", "{} could build on a free worker, but no request was looked at")
REPORTER = Kind("reporter", "an event waits for {}, but none was handed over", remarks.Kind.OTHER)


class Stalls:
    """The checks of one master. ``is_working`` is false while the master need not make progress."""

    def __init__(self, master: BuildMaster, is_working: Callable[[], bool]) -> None:
        self._master = master
        self._is_working = is_working
        self._queues: dict[tuple[str, object], int] = {}
        """How many passes each builder had when its present queue and workers were first seen."""
        self._refused: set[str] = set()
        """The builders that have had a pass since then."""
        self._checks = {DISTRIBUTOR: _Check(DISTRIBUTOR, self._distributed, self._ask_for_pass)}
        self.loop = Loop(master.reactor, "looking for stalls", self._round, CHECK_S)

    def watch_schedulers(self, read: Callable[[], Any]) -> None:
        """Sets the function or coroutine function that returns the schedulers' :data:`Progress`."""
        self._checks[SCHEDULER] = _Check(SCHEDULER, lambda: self._without_disabled(read))

    def watch_reporters(self, read: Callable[[], Any]) -> None:
        """The same for the reporters."""
        self._checks[REPORTER] = _Check(REPORTER, read)

    def reset(self) -> None:
        """Starts the five minutes anew, as after a pause that may fall between two checks."""
        for check in self._checks.values():
            check.reset()

    def warnings(self) -> list[str]:
        """Returns a sentence for each kind that is stalled."""
        return [one.warning for one in self._checks.values() if one.warning]

    def status(self) -> dict[str, list[str]]:
        """Returns what the master's record says about stalls."""
        return {"stalled": self.warnings()} if self.warnings() else {}

    async def _round(self) -> None:
        master = self._master
        if not master.running or master.botmaster.shuttingDown or not self._is_working():
            self.reset()
            return
        for check in self._checks.values():
            check.begin()

    async def _without_disabled(self, read: Callable[[], Any]) -> Progress:
        """Asks the database, because a busy scheduler stays enabled in memory."""
        progress: Progress = await defer.maybeDeferred(read)
        if not progress:
            return progress
        db = self._master.db
        query = sa.select(db.model.schedulers.c.name).where(db.model.schedulers.c.enabled == 0)
        disabled = await db.pool.do(lambda conn: set(conn.execute(query).scalars()))
        return {name: one for name, one in progress.items() if name not in disabled}

    def _ask_for_pass(self) -> None:
        botmaster = self._master.botmaster
        for name in self._checks[DISTRIBUTOR].still_for(ASK_S):
            if name not in self._refused and (free := self._free_workers(name)):
                if any(
                    one.name in self._refused for one in botmaster.getBuildersForWorker(free[0])
                ):
                    botmaster.maybeStartBuildsForBuilder(name)
                else:
                    # This takes the same way as a login, so it also meets what blocks that way.
                    botmaster.maybeStartBuildsForWorker(free[0])
                return

    async def _distributed(self) -> Progress:
        master, gate = self._master, Gate.installed_on(self._master)
        if gate is None or not master.botmaster.builders:
            return {}
        waiting = await master.db.pool.do(requests.queues, master.db.model)
        free = {name: its for name in waiting if (its := frozenset(self._free_workers(name)))}
        present = [(name, (waiting[name], its)) for name, its in free.items()]
        self._queues = {one: self._queues.get(one, gate.passes[one[0]]) for one in present}
        self._refused = {name for (name, _), n in self._queues.items() if gate.passes[name] > n}
        # A pass that has begun may still hang.
        is_busy = master.botmaster.brd.active or gate.unanswered(0)
        return dict.fromkeys(free if is_busy else free.keys() - self._refused, gate.moves)

    def _free_workers(self, builder_name: str) -> list[str]:
        builder = self._master.botmaster.builders.get(builder_name)
        return [x.worker.name for x in builder.getAvailableWorkers() if x.worker] if builder else []


class _Check:
    """Follows the progress of one kind, and calls ``then`` after each look."""

    def __init__(
        self, kind: Kind, read: Callable[[], Any], then: Callable[[], None] = lambda: None
    ) -> None:
        self._kind, self._read, self._then = kind, read, then
        self._is_reading = False
        self._unanswered_s = 0.0
        self._still_s: dict[tuple[str, object], float] = {}
        """How long each name has had its present progress."""
        self.warning: str | None = None

    def begin(self) -> None:
        if self._unanswered_s >= STALLED_S:
            self._warn("its check has not answered")
        self._unanswered_s += CHECK_S
        if not self._is_reading:
            spawn(self._look(), f"looking for a stalled {self._kind.name}")

    def reset(self) -> None:
        self._unanswered_s, self._still_s, self.warning = 0.0, {}, None

    def still_for(self, seconds: float) -> list[str]:
        return sorted(name for (name, _), still_s in self._still_s.items() if still_s >= seconds)

    async def _look(self) -> None:
        self._is_reading = True
        try:
            progress: Progress = await defer.maybeDeferred(self._read)
        except Exception as error:
            if is_outage(error):
                self.reset()
            raise
        finally:
            self._is_reading = False
        self._unanswered_s, before = 0.0, self._still_s
        self._still_s = {x: before[x] + CHECK_S if x in before else 0.0 for x in progress.items()}
        if names := self.still_for(STALLED_S):
            more = f" and {len(names) - 1:,} more" if names[1:] else ""
            self._warn(self._kind.symptom.format(f"{names[0]!r}{more}"))
        elif self.warning:
            note(f"the {self._kind.name} is no longer stalled")
            self.warning = None
        self._then()

    def _warn(self, symptom: str) -> None:
        warning = f"stalled {self._kind.name}: {symptom} for {STALLED_S / 60:g} minutes"
        if self.warning is None:
            note(f"warning: {warning}")
        self.warning = remarks.Remark(warning, self._kind.remark)
