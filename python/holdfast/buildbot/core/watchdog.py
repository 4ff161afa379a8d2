"""Ends the lease of a master whose reactor has stopped responding.

A thread renews the lease, so that a busy reactor does not lose it. But a reactor that hangs, in a
blocking call or a deadlock, would keep its change sources although it never polls. So the reactor
resets a counter regularly, and another thread checks the counter.
"""

from __future__ import annotations

import threading
from typing import TYPE_CHECKING, Any, Callable

from twisted.internet import task

if TYPE_CHECKING:
    from twisted.internet import defer

LOOKS = 10
"""The reactor counts as dead after this many checks without a response."""


class Watchdog:
    """Watches one reactor.

    Args:
        reactor: the reactor.
        limit: how long the reactor may be unresponsive before ``bite`` is called, in seconds. 0: no
            limit.
        bite: called on the watchdog's thread, repeatedly until the reactor responds.
    """

    def __init__(self, reactor: Any, limit: float, bite: Callable[[], None]) -> None:
        self._period = limit / LOOKS
        self._bite = bite
        self._looks = 0
        self._is_over = threading.Event()
        self._showing = task.LoopingCall(self._show)
        self._showing.clock = reactor

    @property
    def is_biting(self) -> bool:
        """Whether the reactor counts as dead."""
        return self._looks > LOOKS

    def start(self) -> None:
        """Starts to watch, unless the limit is 0."""
        if self._period > 0:
            self._showing.start(self._period)
            threading.Thread(target=self._watch, name="holdfast-watchdog", daemon=True).start()

    def stop(self) -> None:
        """Stops watching."""
        self._is_over.set()
        if self._showing.running:
            self._showing.stop()

    def _show(self) -> defer.Deferred[None] | None:
        self._looks = 0
        return None

    def _watch(self) -> None:
        # Count checks instead of seconds, so that time spent suspended does not count.
        while not self._is_over.wait(self._period):
            self._looks += 1
            if self.is_biting:
                self._bite()
