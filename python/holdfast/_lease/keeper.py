"""One timer that checks the clock for all leases of a process.

Timers stop while the machine is suspended, so the clock is checked every 100 ms. With one timer per
lease, 1,000 waiters for a lock would wake the package's thread 10,000 times a second.
"""

from __future__ import annotations

import os
from typing import Callable, Optional

from holdfast._engine import loop

LOOK = 0.1
"""Longest time between two checks of the clock, in seconds."""

Look = Callable[[], Optional[float]]
"""Checks a lease; returns how long it lasts without a renewal, or None if it has ended."""


def keep(look: Look) -> None:
    """Checks a lease regularly until it ends. On the package's thread only."""
    pid = os.getpid()
    if pid not in _keepers:
        _keepers[pid] = _Keeper()
    _keepers[pid].add(look)


class _Keeper:
    def __init__(self) -> None:
        self._looks: set[Look] = set()
        self._is_due = False

    def add(self, look: Look) -> None:
        self._looks.add(look)
        self._look_in(LOOK)

    def _look_in(self, seconds: float) -> None:
        if self._looks and not self._is_due:
            self._is_due = True
            loop.here().call_later(seconds, self._look)

    def _look(self) -> None:
        soonest = LOOK
        try:
            # Iterate over a copy: a waiter that learns of its loss may open another lease.
            for look in list(self._looks):
                remaining = look()
                if remaining is None:
                    self._looks.remove(look)
                elif remaining < soonest:
                    soonest = remaining
        finally:
            self._is_due = False
            self._look_in(soonest)


# By process id: a forked child leaves its parent's leases alone.
_keepers: dict[int, _Keeper] = {}
