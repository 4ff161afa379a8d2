"""The lifetime of a lease, as its holder measures it.

Two countdowns run on CLOCK_BOOTTIME, and the lease is lost when either ends:
- The ttl, from just before the last renewal was first sent. A renewal for only the grace shortens
  this countdown, starting just before it is sent.
- The grace, from just before the last message that the attached node answered. It runs only while a
  node can shrink the lease.

Each countdown is shorter than the cluster's by a margin of 1 % plus 10 ms.

Invariant: the clock is checked before anything else, and a loss is final.

There is no lock, so that a signal handler can check a lease too. Only the loop's thread changes the
deadlines. Any thread may detect or declare the loss.
"""

from __future__ import annotations

import enum
import os
from typing import Callable

from holdfast._engine import boottime, task

_TICK = 0.1
"""Longest sleep between two checks of the clock, in seconds."""
_MARGIN = 0.01
"""Allowed difference between the client's and the cluster's clock, plus 1 % of the ttl."""


class Loss(enum.Enum):
    """How a lease, a lock or a claim ended."""

    EXPIRED = "expired"
    """It was not renewed in time, as far as its holder can tell."""
    ENDED = "ended"
    """The cluster said that it has ended: the master was made inactive, or its installation opened
    another lease. Or the cluster itself was replaced, or a program released the lock by its
    fence, or the change source was moved or released."""
    CLOSED = "closed"
    """Its holder closed it, or this is a forked child and the lease belongs to the parent."""


RENEWAL_MIN = 0.001
"""A lease with less time left than this, in seconds, is not renewed, so that no renewal is sent
after it ends."""
_PAUSE_MAX = 0.5
"""Longest pause after a renewal that failed early, in seconds."""


def pause(ttl: float) -> float:
    """How long to wait after a lease call failed, in seconds.

    The pause is short enough for several retries in the last two thirds of the ttl.
    """
    return min(ttl / 20, _PAUSE_MAX)


def counted(ttl: float) -> float:
    """The part of a ttl that the holder relies on, in seconds."""
    return max(0.0, ttl - ttl / 100 - _MARGIN)


class Life:
    """Tracks how long a lease lasts by its holder's clock, and whether it is lost.

    Args:
        until: when it ends, on CLOCK_BOOTTIME.
        clock: returns the current time on CLOCK_BOOTTIME.
    """

    def __init__(self, until: float, clock: Callable[[], float] = boottime.now) -> None:
        self._clock = clock
        # The ttl deadline and the optional grace deadline. They are replaced together.
        self._ends: tuple[float, float | None] = (until, None)
        # How and when it was lost. One entry at most: `setdefault` keeps the first.
        self._over: dict[None, tuple[Loss, float]] = {}
        self._pid = os.getpid()
        self.lost: task.Signal[Loss] = task.Signal()
        """Fires once the loss is known. ``holdfast._lease.keeper`` checks the clock regularly."""

    def loss(self) -> Loss | None:
        """Checks the clock and returns how the lease was lost, or None if it is live."""
        if os.getpid() != self._pid:
            return Loss.CLOSED
        # Read the clock first: a deadline read before a long pause may be stale.
        now, until = self._clock(), self.until
        if now >= until:
            self._over.setdefault(None, (Loss.EXPIRED, until))
        if not self._over:
            return None
        loss = self._over[None][0]
        self.lost.tell(loss)
        return loss

    @property
    def until(self) -> float:
        """When the lease will be lost without further answers, or when it was lost."""
        if self._over:
            return self._over[None][1]
        until, graced = self._ends
        return until if graced is None else min(graced, until)

    def remaining(self) -> float:
        """Seconds until the lease is lost without further answers."""
        return max(0.0, self.until - self._clock())

    def extend(self, until: float) -> bool:
        """Extends the ttl deadline unless the lease is lost. Returns whether it is live."""
        return self._move(max(self._ends[0], until), self._ends[1])

    def shorten(self, until: float) -> bool:
        """Caps the ttl deadline unless the lease is lost. Returns whether it is live."""
        return self._move(min(self._ends[0], until), self._ends[1])

    def attach(self, until: float) -> None:
        """Starts the grace countdown, unless it is running: a node can now shrink the lease."""
        if self._ends[1] is None:
            self._ends = (self._ends[0], until)

    def prove(self, until: float) -> None:
        """Extends the grace deadline unless the lease is lost."""
        own, graced = self._ends
        self._move(own, None if graced is None else max(graced, until))

    def detach(self) -> None:
        """Stops the grace countdown unless the lease is lost: no node can shrink it now."""
        self._move(self._ends[0], None)

    def end(self, how: Loss) -> None:
        """Marks the lease as lost, unless it already is."""
        if self.loss() is None:
            self.lost.tell(self._over.setdefault(None, (how, self._clock()))[0])

    async def sleep_until(self, moment: float) -> Loss | None:
        """Waits until a moment on CLOCK_BOOTTIME, or until the lease is lost."""
        while True:
            loss = self.loss()
            left = moment - self._clock()
            if loss is not None or left <= 0:
                return loss
            await self.lost.wait(min(left, _TICK))

    def _move(self, until: float, graced: float | None) -> bool:
        """Sets both deadlines unless the lease is lost. Returns whether it is live."""
        if self.loss() is None:
            self._ends = (until, graced)
        return not self._over and os.getpid() == self._pid
