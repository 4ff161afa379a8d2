"""Twisted's lock and semaphore, for any number of waiters.

Twisted's own run the next waiter inside ``release`` (Twisted issue 9304). When some dozens of
waiters finish without waiting, the stack overflows and the lock stays taken, often without a line
in the log. Here the outermost ``release`` runs the waiters in a loop.

Waiters enter in order. The code *after* a holder's block may run later than the next holders do, so
whatever must keep its order belongs inside the block.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.internet import defer

if TYPE_CHECKING:
    from collections.abc import Callable


class Lock(defer.DeferredLock):
    """A ``DeferredLock`` whose stack does not grow with its queue."""

    releases_due = 0

    @classmethod
    def of(cls, lock: defer.DeferredLock) -> defer.DeferredLock:
        """Converts one of Buildbot's locks in place, before the plugin adds waiters to it."""
        if type(lock) is defer.DeferredLock:
            lock.__class__ = cls
        return lock

    def release(self) -> None:
        """See ``DeferredLock.release``."""
        _release(self, super().release)


class Semaphore(defer.DeferredSemaphore):
    """A ``DeferredSemaphore`` whose stack does not grow with its queue."""

    releases_due = 0

    def release(self) -> None:
        """See ``DeferredSemaphore.release``."""
        _release(self, super().release)


def _release(lock: Lock | Semaphore, pass_on: Callable[[], None]) -> None:
    if not lock.waiting:
        pass_on()
        return
    lock.releases_due += 1
    if lock.releases_due > 1:
        return
    try:
        while lock.releases_due:
            pass_on()
            lock.releases_due -= 1
    finally:
        lock.releases_due = 0
