"""Timers that ignore the wall clock.

Twisted's timers follow the wall clock. Setting the clock forward would end every timeout at once,
and setting it back would halt the plugin's loops, and with them each takeover.
"""

from __future__ import annotations

import functools
import threading
import time
from typing import Any, Callable

from twisted.internet.base import ReactorBase

STEP_S = 0.5
"""A smaller step of the wall clock is ignored, in seconds."""
LOOK_S = 1.0
"""How soon a backward step of the wall clock is noticed, in seconds."""


def steady(reactor: Any) -> Any:
    """Returns a clock for ``deferLater`` and ``addTimeout``.

    A simulated clock is returned unchanged.
    """
    return _of(reactor) if isinstance(reactor, ReactorBase) else reactor


class SteadyClock:
    """Corrects the timers of a reactor by the monotonic clock."""

    def __init__(self, reactor: Any) -> None:
        self.reactor = reactor
        self.pending: dict[_Timer, Any] = {}
        """The pending timers, each with the reactor's timer that implements it."""
        self._offset = reactor.seconds() - self.seconds()

    def seconds(self) -> float:
        """Returns a monotonic time, which is only meaningful in differences."""
        return time.monotonic()

    def callLater(self, delay: float, function: Callable[..., Any], *args: Any) -> _Timer:  # noqa: N802
        """As the reactor's method."""
        return _Timer(self, self.seconds() + delay, functools.partial(function, *args))

    def look(self) -> None:
        """Notices a step of the wall clock. Runs in a thread, because the reactor may sleep."""
        offset = self.reactor.seconds() - self.seconds()
        if abs(offset - self._offset) > STEP_S:
            self._offset = offset
            self.reactor.callFromThread(self._correct)

    def _correct(self) -> None:
        for timer, call in self.pending.items():
            call.reset(timer.left_s())


class _Timer:
    def __init__(self, clock: SteadyClock, due: float, function: Callable[[], Any]) -> None:
        self._clock, self._due, self._function = clock, due, function
        self._arm()

    def active(self) -> bool:
        return self in self._clock.pending

    def cancel(self) -> None:
        self._clock.pending.pop(self).cancel()

    def left_s(self) -> float:
        return max(0.0, self._due - self._clock.seconds())

    def _arm(self) -> None:
        self._clock.pending[self] = self._clock.reactor.callLater(self.left_s(), self._fire)

    def _fire(self) -> None:
        if self.left_s() > STEP_S:
            self._arm()
        else:
            del self._clock.pending[self]
            self._function()


@functools.cache
def _of(reactor: Any) -> SteadyClock:
    clock = SteadyClock(reactor)

    def keep_looking() -> None:
        while True:
            time.sleep(LOOK_S)
            clock.look()

    threading.Thread(target=keep_looking, name="holdfast-clock", daemon=True).start()
    return clock
