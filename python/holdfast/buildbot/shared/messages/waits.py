"""Polls the database for the events that builds wait for, in case a message was lost."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Callable

import sqlalchemy as sa
from buildbot.schedulers.triggerable import Triggerable
from twisted.internet import defer

from holdfast.buildbot.core.loops import SWEEP_S, Loop
from holdfast.buildbot.shared.database.feed import completed

if TYPE_CHECKING:
    from buildbot.master import BuildMaster

THOROUGH = 5
"""Every nth sweep also checks old build requests and unfinished buildsets."""
RECHECK_MAX_S = 30.0
"""The longest pause between two checks of one waiter, in seconds."""
BUILDSET_AGE_MAX_S = 7 * 86_400
"""Older buildsets are left alone, because a site may have many from before the plug-in."""


class Waits:
    """Sweeps for build requests, triggered builds and buildsets."""

    def __init__(self, master: BuildMaster) -> None:
        self._master = master
        self._sweeps = 0
        self._queues: dict[int, Any] = {}
        self.loop = Loop(master.reactor, "looking for work whose message was lost", self._sweep)

    async def until_event(self, filter: Any, check_callback: Callable[[], Any]) -> Any:  # noqa: A002
        """Replaces ``mq.waitUntilEvent``, which checks only once and fails on a repeated message.

        Returns the key and the message, or None if ``check_callback`` has returned true.
        """
        arrived: defer.DeferredQueue[Any] = defer.DeferredQueue()
        consumer = await self._master.mq.startConsuming(lambda *got: arrived.put(got), filter)
        pause = SWEEP_S
        try:
            while not await defer.maybeDeferred(check_callback):
                try:
                    return await arrived.get().addTimeout(pause, self._master.reactor)
                except defer.TimeoutError:
                    pause = min(pause * 1.5, RECHECK_MAX_S)
            return None
        finally:
            consumer.stopConsuming()

    async def _sweep(self) -> None:
        self._sweeps += 1
        is_thorough = self._sweeps % THOROUGH == 0
        await self._finish_triggers()
        # Buildbot checks all requests itself after it applies a configuration.
        if self._master.botmaster.builders and not self._master.initLock.locked:
            await self._start_requests(is_thorough)
        if is_thorough:
            await self._complete_buildsets()

    async def _finish_triggers(self) -> None:
        waiting = {
            bsid: scheduler
            for scheduler in self._master.scheduler_manager
            if isinstance(scheduler, Triggerable)
            for bsid in scheduler._waiters
        }
        for bsid, results in (await completed(self._master, waiting)).items():
            key = ("buildsets", str(bsid), "complete")
            waiting[bsid]._buildset_complete_cb(key, {"bsid": bsid, "results": results})

    async def _start_requests(self, is_thorough: bool) -> None:
        model, botmaster = self._master.db.model, self._master.botmaster
        requests, claims = model.buildrequests.c, model.buildrequest_claims.c
        query = (
            sa.select(requests.builderid, sa.func.count(), sa.func.sum(requests.id))
            .where(requests.complete == 0, ~sa.exists().where(claims.brid == requests.id))
            .group_by(requests.builderid)
        )
        rows = await self._master.db.pool.do(lambda conn: conn.execute(query).all())
        before, self._queues = self._queues, {builderid: queue for builderid, *queue in rows}
        names = []
        for builderid, queue in self._queues.items():
            builder = botmaster.getBuilderById(builderid)
            is_news = is_thorough or queue != before.get(builderid)
            if builder and is_news and any(worker.isAvailable() for worker in builder.workers):
                names.append(builder.name)
        if names:
            await botmaster.brd.maybeStartBuildsOn(names)

    async def _complete_buildsets(self) -> None:
        """Completes buildsets whose master died right after completing their last request."""
        model = self._master.db.model
        buildsets, requests = model.buildsets.c, model.buildrequests.c
        query = sa.select(buildsets.id).where(
            buildsets.complete == 0,
            buildsets.submitted_at > int(self._master.reactor.seconds()) - BUILDSET_AGE_MAX_S,
            ~sa.exists().where(requests.buildsetid == buildsets.id, requests.complete == 0),
        )
        for bsid in await self._master.db.pool.do(lambda conn: conn.scalars(query).all()):
            await self._master.data.updates.maybeBuildsetComplete(bsid)
