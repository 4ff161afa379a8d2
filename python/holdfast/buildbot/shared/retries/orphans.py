"""Cancels the triggered builds that a retried build had waited for. Its retry triggers new ones.

An *orphan* is an unfinished request that a build waited for, if that build was retried or
cancelled, or belongs to an orphan itself. Buildbot's tables show this, so nothing is recorded, and
any master with ``standby=True`` finishes what a dead one has begun.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import sqlalchemy as sa
from buildbot.process.results import CANCELLED, RETRY

from holdfast.buildbot.adapter.gate import Gate, Hold, Request
from holdfast.buildbot.core.loops import Loop
from holdfast.buildbot.core.notes import note, note_failure
from holdfast.buildbot.core.unfinished import unfinished
from holdfast.buildbot.shared.database.scope import patiently

if TYPE_CHECKING:
    from buildbot.master import BuildMaster

ORPHANED = ("holdfast", "requests", "orphaned")
"""The message that stops the builds of orphans. Buildbot's own message cannot be repeated, because
a second one interrupts the steps with ``alwaysRun``."""
PERIOD_S = 10.0
"""How often the database is read to make up for lost messages, in seconds."""
REASON = "the build that waited for it has ended"


def awaited(model: Any) -> Any:
    """Returns a query for the unfinished requests that were waited for, joined with the parents."""
    requests, buildsets, parents = model.buildrequests.c, model.buildsets.c, model.builds.c
    return sa.select(requests.id, parents.buildrequestid, parents.results).where(
        unfinished(model.buildrequests),
        requests.waited_for == 1,
        requests.buildsetid == buildsets.id,
        buildsets.parent_buildid == parents.id,
    )


class Orphans:
    """Cancels orphans. A master without a standby only stops those that another master names."""

    def __init__(self, master: BuildMaster, *, has_standby: bool) -> None:
        self._master = master
        self._has_standby = has_standby
        self.loop = Loop(master.reactor, "cancelling triggered builds", self._sweep, PERIOD_S)

    def install(self) -> None:
        """Keeps orphans from starting before they are cancelled."""
        if self._has_standby:
            Gate.of(self._master).add(self._hold)

    def stop_builds(self, _key: Any, message: Any) -> None:
        """Consumes :data:`ORPHANED`."""
        builders = self._master.botmaster.builders.values()
        running = [build for builder in builders for build in builder.building]
        if any(build.requests[0].id in message["requests"] for build in running):
            note_failure(patiently(self._stop, running), "stopping triggered builds")

    async def _stop(self, builds: list[Any]) -> None:
        orphans = await self._master.db.pool.do(self._read)
        for build in builds:
            if not build.stopped and all(request.id in orphans for request in build.requests):
                note_failure(build.stopBuild(REASON), "stopping a triggered build")

    async def _hold(self, _builder: Any, requests: list[Request]) -> Hold | None:
        if not any(one.is_awaited for one in requests):
            return None
        orphans = await self._master.db.pool.do(self._read)
        if any(one.id in orphans for one in requests):
            self.loop.wake()
        return Hold(request=lambda request: request.id in orphans)

    async def _sweep(self) -> None:
        if self._has_standby:
            orphans = sorted(await self._master.db.pool.do(self._read))
            claimed = [one for one in orphans if not await patiently(self._cancel, one)]
            if claimed:
                self._master.mq.produce(ORPHANED, {"requests": claimed})

    async def _cancel(self, request: int) -> bool:
        """Cancels a request, unless a master has claimed it."""
        data = self._master.data
        found = await self._master.db.buildrequests.getBuildRequest(request)
        if found.claimed or not await data.updates.claimBuildRequests([request]):
            return False
        await data.updates.completeBuildRequests([request], CANCELLED)
        await data.rtypes.buildrequest.generateEvent([request], "cancel")
        note(f"cancelled build request {request}: {REASON}")
        return True

    def _read(self, conn: sa.Connection) -> set[int]:
        orphans: set[int] = set()
        # A parent's request is older than those of its children.
        for request, parent, results in sorted(conn.execute(awaited(self._master.db.model))):
            if results in (RETRY, CANCELLED) or (results is None and parent in orphans):
                orphans.add(request)
        return orphans
