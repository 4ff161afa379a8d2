"""Ends the lease of a master whose reactor has stopped responding.

A thread renews the lease, so that a busy reactor does not lose it. But a reactor that hangs, in a
blocking call or a deadlock, would keep its change sources although it never polls. So another
thread raises a counter regularly, and asks the reactor to reset it.
"""

from __future__ import annotations

import sys
import threading
import time
import traceback
from typing import Any, Callable

from holdfast.buildbot.core.notes import note

LOOKS = 10
"""The reactor counts as dead after this many checks without a response."""


class Watchdog:
    """Watches one reactor. It is made on the reactor's thread.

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
        self._is_over = False
        self._reactor = reactor
        self._thread = threading.get_ident()

    @property
    def is_biting(self) -> bool:
        """Whether the reactor counts as dead."""
        return self._looks > LOOKS

    def start(self) -> None:
        """Starts to watch, unless the limit is 0."""
        if self._period > 0:
            threading.Thread(target=self._watch, name="holdfast-watchdog", daemon=True).start()

    def stop(self) -> None:
        """Stops watching."""
        self._is_over = True

    def _show(self) -> None:
        self._looks = 0

    def _watch(self) -> None:
        # Count checks instead of seconds, so that time spent suspended does not count.
        while not self._is_over:
            self._looks += 1
            if self.is_biting:
                self._bite()
            if self._looks == LOOKS + 1:
                self._explain()
            self._reactor.callFromThread(self._show)
            time.sleep(self._period)

    def _explain(self) -> None:
        frame = sys._current_frames().get(self._thread)
        stack = "".join(traceback.format_stack(frame)) if frame else "its thread has ended"
        note(
            f"the watchdog gives this master up: its reactor has been blocked for "
            f"{self._period * LOOKS:g} s. If it only needs longer, raise the setting watchdog. "
            f"It is here:\n{stack.rstrip()}"
        )
