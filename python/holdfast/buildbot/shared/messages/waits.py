"""Reads the results that builds wait for from the database. A message only says when to look."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Callable

from buildbot.schedulers.triggerable import Triggerable
from buildbot.util import tuplematch
from twisted.internet import defer

from holdfast.buildbot import adapter
from holdfast.buildbot.core.loops import SWEEP_S, Loop
from holdfast.buildbot.core.timers import steady
from holdfast.buildbot.shared.database.feed import completed

if TYPE_CHECKING:
    from buildbot.master import BuildMaster

RECHECK_MAX_S = 30.0
"""The longest pause between two checks of one waiter, in seconds."""


class Waits:
    """The waits of this master's builds for other builds."""

    def __init__(self, master: BuildMaster) -> None:
        self._master = master
        self.loop = Loop(master.reactor, "looking for ended buildsets", self._finish_triggers)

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
                    got = await arrived.get().addTimeout(pause, steady(self._master.reactor))
                except defer.TimeoutError:
                    pause = min(pause * 1.5, RECHECK_MAX_S)
                    continue
                if await self._is_confirmed(got[0]):
                    return got
            return None
        finally:
            consumer.stopConsuming()

    def confirming(self, callback: Any) -> Any:
        """Returns the consumer to subscribe. A ``Triggerable`` gets the result in the database."""
        owner = getattr(callback, "__self__", None)
        if isinstance(owner, Triggerable) and callback == adapter.schedulers.consumer_of(owner):
            return lambda *got: defer.Deferred.fromCoroutine(self._finish_trigger(owner, *got))
        return callback

    async def _finish_trigger(self, scheduler: Any, key: Any, message: Any) -> None:
        if message["bsid"] in adapter.schedulers.awaited_by(scheduler):
            for bsid, results in (await completed(self._master, [message["bsid"]])).items():
                adapter.schedulers.consumer_of(scheduler)(key, {"bsid": bsid, "results": results})

    async def _is_confirmed(self, key: Any) -> bool:
        """False for a message about a request's end that the database does not confirm."""
        if not tuplematch.matchTuple(key, ("buildrequests", None, "complete")):
            return True
        request = await self._master.db.buildrequests.getBuildRequest(int(key[1]))
        return request is not None and bool(request.complete)

    async def _finish_triggers(self) -> None:
        waiting = {
            bsid: scheduler
            for scheduler in self._master.scheduler_manager
            if isinstance(scheduler, Triggerable)
            for bsid in adapter.schedulers.awaited_by(scheduler)
        }
        for bsid, results in (await completed(self._master, waiting)).items():
            key = ("buildsets", str(bsid), "complete")
            adapter.schedulers.consumer_of(waiting[bsid])(key, {"bsid": bsid, "results": results})
