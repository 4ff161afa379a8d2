"""Shares workers and locks between a draining master and its heir.

Buildbot enters a lock without a chance to ask the database. So the two masters take *turns*. Only
the one with the turn enters locks, and it counts what the other one held when the turn passed. The
draining master has the turn, and lends it for a moment when the heir asks. So a build waits only
for a lock that is really held, and the heir's queue cannot prolong the drain.

Invariant: a master stops entering locks before it reads what it holds, and publishes that in the
write that passes the turn.
"""

from __future__ import annotations

import secrets
import time
from typing import TYPE_CHECKING, Any

import sqlalchemy as sa
from buildbot.schedulers.triggerable import Triggerable

from holdfast.buildbot import adapter
from holdfast.buildbot.core.loops import wait_until
from holdfast.buildbot.core.timers import steady
from holdfast.buildbot.gates.builds import running_builds
from holdfast.buildbot.shared.database.role import DRAIN, HEIR, Share
from holdfast.buildbot.shared.standby import needs

if TYPE_CHECKING:
    from buildbot.master import BuildMaster

    from holdfast.buildbot.gates.builds import Builds
    from holdfast.buildbot.gates.locks import Locks
    from holdfast.buildbot.gates.workers import Workers
    from holdfast.buildbot.shared.database.role import RoleRows, View

TURN_S = 20.0
"""How long a master keeps the turn for requests that it is still looking at, in seconds."""
ENTRY_S = 30.0
"""How long a master keeps the turn for started builds that are about to take locks, in seconds."""
BUSY_S = 5.0
"""How long rounds stay frequent after a share has changed, in seconds."""
BUILDS_SHOWN_MAX = 20
ASKED = ("holdfast", "turn", "asked")
"""The message announcing that the heir has asked for the turn."""


class Drain:
    """This master's side of a drain, if there is one."""

    def __init__(
        self, master: BuildMaster, rows: RoleRows, workers: Workers, builds: Builds, locks: Locks
    ) -> None:
        self._master = master
        self._rows = rows
        self._workers = workers
        self._builds = builds
        self._locks = locks
        self._lent: str | None = None
        self._asked: str | None = None
        self._is_woken = False
        """Whether waiters have been woken, and have yet to use the turn."""
        self._since = 0
        self.needed: frozenset[int] = frozenset()
        """The requests that the draining master's builds wait for."""
        self._clock = steady(master.reactor)
        self._shares: tuple[Share | None, Share | None] = (None, None)
        self._changed_at = 0.0

    @property
    def is_busy(self) -> bool:
        """Whether there is a drain, and a build may be waiting for its next round."""
        drain, heir = self._shares
        is_turning = self._locks.wants_turn or (heir is not None and heir.turn is not None)
        return drain is not None and (
            is_turning or self._clock.seconds() < self._changed_at + BUSY_S
        )

    async def begin(self) -> None:
        """Frees the role. This master must have stopped starting instances."""
        self._since, self._lent = int(time.time()), None
        await self._master.db.pool.do_with_transaction(self._rows.begin_drain, self._kept())

    def follow(self, view: View) -> None:
        """Tells the locks and machines what others hold, and who has the turn."""
        if (view.drain, view.heir) != self._shares:
            self._shares, self._changed_at = (view.drain, view.heir), self._clock.seconds()
        other, has_turn = view.drain, True
        if view.drain is None:
            self._asked = None
        elif view.drain.epoch == self._rows.epoch:
            other = view.heir
            if other is None or other.turn != self._lent:
                self._lent = None
            has_turn = self._lent is None
        else:
            has_turn = self._asked is not None and view.drain.turn == self._asked
        self._workers.foreign_siblings = other.siblings if other else ()
        foreign = [one.locks for one in view.leftovers.values()] + ([other.locks] if other else [])
        self._is_woken = self._locks.update(foreign, has_turn=has_turn)
        if self._is_woken:
            self._builds.wake()

    async def as_draining(self, view: View) -> None:
        """Lets idle workers go, lends the turn, and publishes what is left."""
        master = self._master
        self.needed = await needs.needed_requests(master, view.heir)
        if view.active is not None:
            kept = await self._needed_for_children(view.active.masterid)
            await self._builds.between_starts()
            if master.running:
                self._workers.release_idle(kept)
        if view.heir and view.heir.turn and self._locks.has_turn and not self._is_woken:
            await self._stop_entering()
            self._lent = view.heir.turn
        await self._publish(DRAIN, self._kept(), view.drain)

    async def as_heir(self, view: View) -> None:
        """Asks for the turn or gives it back, and publishes what this master holds."""
        if self._locks.has_turn and not self._is_woken:
            await self._stop_entering()
            self._asked = None
        elif self._locks.wants_turn and self._asked is None:
            self._asked = secrets.token_hex(8)
        share = Share(
            self._rows.epoch,
            self._locks.held(),
            self._asked,
            [],
            self._workers.siblings(),
            *needs.lock_names(self._master),
        )
        await self._publish(HEIR, share, view.heir)
        if share.turn is not None and share != view.heir:
            self._master.mq.produce(ASKED, {})

    def status(self) -> dict[str, Any]:
        """Returns what this master's drain waits for, for operators."""
        builds = [one for one in running_builds(self._master) if one.number is not None]
        names = [f"{one.builder.name} #{one.number} on {one.workername}" for one in builds]
        return {"since": self._since, "count": len(names), "builds": names[:BUILDS_SHOWN_MAX]}

    def _kept(self) -> Share:
        return Share(
            self._rows.epoch,
            # Otherwise the heir's counting accesses could overlap for ever.
            {**self._locks.held(), **self._locks.next_exclusive()},
            self._lent,
            [one.workerid for one in self._workers.kept()],
            self._workers.siblings(),
        )

    async def _publish(self, name: str, share: Share, stored: Share | None) -> None:
        if share != stored:
            await self._master.db.pool.do_with_transaction(self._rows.publish, name, share)

    async def _stop_entering(self) -> None:
        """Gives up the turn, after waiting for the starting builds to take their locks.

        Buildbot would retry a build whose worker's lock is refused after its start.
        """
        master = self._master
        await wait_until(master.reactor, lambda: not self._builds.is_choosing, TURN_S)

        def is_settled() -> bool:
            return not (self._builds.is_starting or any(map(_is_entering, running_builds(master))))

        await wait_until(master.reactor, is_settled, ENTRY_S)
        self._locks.has_turn = False

    async def _needed_for_children(self, heirid: int) -> set[str]:
        """Returns the workers of the builders that can be triggered, and that the heir lacks."""
        master, builders = self._master, self._master.botmaster.builders
        lists = (
            one.builderNames for one in master.scheduler_manager if isinstance(one, Triggerable)
        )
        names = {
            name
            for one in lists
            if isinstance(one, (list, tuple))
            for name in one
            if isinstance(name, str)
        }
        if not (names and running_builds(master)):
            return set()
        links = master.db.model.builder_masters
        query = (
            sa.select(master.db.model.builders.c.name).join(links).where(links.c.masterid == heirid)
        )
        lacking = names - await master.db.pool.do(lambda conn: set(conn.scalars(query)))
        configs = (one.config for name, one in builders.items() if name in lacking and one.config)
        return {worker for one in configs for worker in one.workernames}


def _is_entering(build: Any) -> bool:
    """Whether a build has started, and will ask for its locks in a moment."""
    is_waiting = adapter.builds.waits_for_instance(build) or adapter.builds.waits_for_lock(build)
    if build.finished or build.executedSteps or is_waiting:
        return False
    return bool(build.locks or getattr(build.workerforbuilder.worker, "locks", None))
