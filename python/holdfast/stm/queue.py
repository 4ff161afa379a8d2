"""Runs transactions of one store that touch the same variables one after the other.

The transactions wait in one queue, so that no two of them wait for each other. A transaction gets
its *permit* when no transaction ahead of it conflicts with it: readers of a variable run together,
a writer runs alone. The variables of a run are known only at its end. But if a queued transaction
writes the first variable that a run reads, the run queues as a writer of that variable before
reading it.

This only makes transactions faster. The cluster decides whether a transaction is applied, so one
that has waited for a second continues without a permit.

There is no lock, and the queue holds permits weakly: a signal handler may run a transaction at any
moment, or raise so that a permit is never given back.
"""

from __future__ import annotations

import enum
import math
import os
import queue
import weakref
from collections.abc import Mapping

from holdfast._engine import green

WAIT_SECONDS_MAX = 1.0
"""Longest wait for a permit, in seconds: enough for some transactions ahead.

A transaction inside another one would otherwise wait for it forever.
"""


class Touch(enum.IntEnum):
    """How a transaction touches a variable."""

    READS = 0
    WRITES = 1


class Permit:
    """The place of a transaction in the queue."""

    def __init__(self, footprint: Mapping[bytes, Touch]) -> None:
        self._footprint = dict(footprint)
        self.has_waited = False
        """Whether the transaction had to wait."""
        self.may_go: queue.SimpleQueue[None] = green.simple_queue()
        """Gets an item when its wait is over."""

    def covers(self, footprint: Mapping[bytes, Touch]) -> bool:
        """Whether the permit is for all of these variables."""
        return all(self._footprint.get(key, -1) >= touch for key, touch in footprint.items())

    def writes(self, key: bytes) -> bool:
        """Whether the permit is for writing this variable."""
        return self._footprint.get(key) is Touch.WRITES

    def conflicts_with(self, other: Permit) -> bool:
        """Whether one of the two writes a variable that the other touches."""
        common = self._footprint.keys() & other._footprint.keys()
        return any(self.writes(key) or other.writes(key) for key in common)


class Queue:
    """The queue of a store. Threads can share it; a forked child and a pickled copy begin empty."""

    def __init__(self) -> None:
        self._begin()

    def __reduce__(self) -> tuple[type[Queue], tuple[()]]:
        return Queue, ()

    def _begin(self) -> None:
        # Used as an ordered set, in order of arrival.
        self._places: dict[weakref.ref[Permit], None] = {}
        self._pid = os.getpid()

    def take(self, footprint: Mapping[bytes, Touch], seconds: float = math.inf) -> Permit | None:
        """Waits for a permit, which must be given back; None after :data:`WAIT_SECONDS_MAX`.

        ``seconds`` is a shorter limit.
        """
        self._forget_parent()
        permit = Permit(footprint)
        may_go = False
        try:
            self._places[weakref.ref(permit)] = None
            permit.has_waited = not _is_first(permit, self._permits())
            if permit.has_waited:
                permit.may_go.get(timeout=min(seconds, WAIT_SECONDS_MAX))
            may_go = True
        except queue.Empty:
            pass
        finally:
            # This also runs after Ctrl-C.
            if not may_go:
                self.give_back(permit)
        return permit if may_go else None

    def join(self, key: bytes, seconds: float = math.inf) -> Permit | None:
        """Waits for a permit to write a variable, if another transaction writes it or will."""
        self._forget_parent()
        if not any(permit.writes(key) for permit in self._permits()):
            return None
        return self.take({key: Touch.WRITES}, seconds)

    def give_back(self, permit: Permit) -> None:
        """Ends a permit, and starts those that waited for it."""
        self._places.pop(weakref.ref(permit), None)
        permits = self._permits()
        for other in permits:
            if other.conflicts_with(permit) and _is_first(other, permits):
                other.may_go.put(None)

    def _permits(self) -> list[Permit]:
        permits = []
        for place in self._places.copy():
            permit = place()
            if permit is None:
                self._places.pop(place, None)
            else:
                permits.append(permit)
        return permits

    def _forget_parent(self) -> None:
        """Empties the queue in a forked child, which does not have the waiting threads."""
        if os.getpid() != self._pid:
            self._begin()


def _is_first(permit: Permit, permits: list[Permit]) -> bool:
    for other in permits:
        if other is permit:
            break
        if other.conflicts_with(permit):
            return False
    return True
