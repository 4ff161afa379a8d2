"""Lets only a few standbys of a client start at once. On the loop's thread only.

Hundreds that start together, as after an outage, would delay each other's renewals until their
leases expire, and then all start again.
"""

from __future__ import annotations

import weakref
from collections import deque
from concurrent.futures import Future
from typing import TYPE_CHECKING

from holdfast._engine import loop, task

if TYPE_CHECKING:
    from holdfast._engine.runtime import Runtime

SLOTS = 16
"""Enough for their writes to share log entries, and few enough to delay a renewal only briefly."""


class Gate:
    """A semaphore that serves its waiters in order."""

    def __init__(self) -> None:
        self._free = SLOTS
        self._waiters: deque[Future[None]] = deque()

    async def enter(self) -> None:
        """Waits for a slot. A cancelled call takes none."""
        if self._free:
            self._free -= 1
            return
        self._waiters.append(Future())
        await task.wait(self._waiters[-1])

    def leave(self) -> None:
        """Frees a slot in the next round, so that no waiter runs on the stack of another."""
        loop.here().call_soon(self._pass_on)

    def _pass_on(self) -> None:
        while self._waiters:
            waiter = self._waiters.popleft()
            if not waiter.cancelled():
                task.settle(waiter, None)
                return
        self._free += 1


_gates: weakref.WeakKeyDictionary[Runtime, Gate] = weakref.WeakKeyDictionary()


def of(runtime: Runtime) -> Gate:
    """The gate of a client in this process."""
    return _gates.setdefault(runtime, Gate())
