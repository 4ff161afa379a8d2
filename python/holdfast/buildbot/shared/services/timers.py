"""Runs the timers of Buildbot's schedulers as units of work, after the newest changes."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from buildbot.process.properties import Properties
from buildbot.schedulers.timed import NightlyTriggerable

from holdfast.buildbot import adapter
from holdfast.buildbot.core.notes import note
from holdfast.buildbot.core.outage import Withheld
from holdfast.buildbot.shared.services.scheduling import LAST_TRIGGER

if TYPE_CHECKING:
    from holdfast.buildbot.shared.services.scheduler import Scheduler
    from holdfast.buildbot.shared.services.work import Call


class _Fired:
    """A timer that has fired and is waiting for its turn. Buildbot may still cancel it."""

    is_cancelled = False

    def active(self) -> bool:
        return not self.is_cancelled

    def cancel(self) -> None:
        self.is_cancelled = True


def _is_firing(timer: Any) -> bool:
    """Whether the timer itself makes this call.

    Otherwise the site's code does, perhaps from a unit of work that waits for the result.
    """
    return bool(getattr(timer, "called", False))


class Timers:
    """The timers of one scheduler."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._service = scheduler.service

    async def stable(self, fire: Call, timer_name: Any) -> Any:
        """``stableTimerFired``: the end of a ``treeStableTimer``."""
        timers = adapter.schedulers.stable_timers(self._service)
        if not _is_firing(timers.get(timer_name)):
            return await self._scheduler.in_a_unit(fire, timer_name)
        fired = timers[timer_name] = _Fired()
        return await self._run(fired, lambda: fire(timer_name))

    async def timed(self, actuate: Call) -> Any:
        """``_actuate``: a ``Nightly`` or ``Periodic`` is due."""

        async def build() -> Any:
            if isinstance(self._service, NightlyTriggerable):
                await self._read_trigger()
            return await actuate()

        if not _is_firing(self._service.actuateAtTimer):
            return await self._scheduler.in_a_unit(build)
        fired = self._service.actuateAtTimer = _Fired()
        return await self._run(fired, build)

    async def _run(self, fired: _Fired, function: Call) -> None:
        scheduler = self._scheduler
        async with scheduler.turn:
            try:
                await scheduler.catch_up()
                if scheduler.is_ready and not fired.is_cancelled:
                    await scheduler.work(None, function)
            except Withheld as error:
                note(f"the timer of {self._service.name!r} is left to the next owner: {error}")

    async def _read_trigger(self) -> None:
        """Buildbot reads the trigger only on activation, but any master's build may have set it."""
        stored = await self._service.getState(LAST_TRIGGER, None)
        if not stored:
            adapter.schedulers.set_trigger(self._service, None)
        elif isinstance(stored[0], list):
            trigger = (stored[0], Properties.fromDict(stored[1]), *stored[2:])
            adapter.schedulers.set_trigger(self._service, trigger)
