"""This master's beats in the database, and the alarm when they no longer arrive."""

from __future__ import annotations

import threading
from typing import TYPE_CHECKING, Any, Callable, Protocol, TypeVar

import sqlalchemy as sa
from twisted.internet import defer
from twisted.python.failure import Failure

from holdfast.buildbot.notes import note
from holdfast.buildbot.shared.loops import Loop

if TYPE_CHECKING:
    from holdfast.buildbot.shared.members import Membership, Sighting

T = TypeVar("T")

BEATS_PER_LEASE = 6
PERIOD_MAX_S = 2.0


class Listener(Protocol):
    """Is told what the beats find."""

    def lease_id(self) -> int | None:
        """Returns the id of this master's lease, if it is live."""

    def sighted(self, others: list[Sighting] | None, seconds: float) -> None:
        """Gets the other members and the time since the last call, or None after a failed beat."""

    def database_changed(self, is_answering: bool) -> None:
        """The database has not answered for as long as a lease, or it answers again."""


class Pulse:
    """Beats regularly.

    Time is counted in periods, not read from a clock: a master that was suspended must not conclude
    that the database or another master was silent meanwhile.
    """

    def __init__(self, reactor: Any, membership: Membership, listener: Listener) -> None:
        self._reactor = reactor
        self._membership = membership
        self._listener = listener
        self._loop = Loop(reactor, "beating", self._tick)
        self._period = PERIOD_MAX_S
        self._lease_s = 0.0
        self._is_beating = False
        self._is_stopped = False
        self._unanswered_s = 0.0
        self._is_answering = True
        self._has_failed = False

    def start(self, lease_s: float) -> None:
        """Starts to beat, or adapts to another lease."""
        self._lease_s = max(lease_s, 1.0)
        self._period = self._loop.period = period_of(lease_s)
        self._loop.start()

    def stop(self) -> None:
        """Stops beating."""
        self._is_stopped = True
        self._loop.stop()

    async def _tick(self) -> None:
        if self._is_answering and self._unanswered_s >= self._lease_s:
            self._is_answering = False
            self._listener.database_changed(False)
        self._unanswered_s += self._period
        if not self._is_beating:
            self._is_beating = True
            lease_id = self._listener.lease_id()
            _in_thread(self._reactor, lambda: self._membership.beat(lease_id)).addBoth(self._beaten)

    def _beaten(self, result: list[Sighting] | Failure) -> None:
        self._is_beating = False
        if self._is_stopped:
            return
        if isinstance(result, Failure):
            if not self._has_failed:
                error = result.value
                cause = error.orig if isinstance(error, sa.exc.DBAPIError) else repr(error)
                note(f"no beat in the database, retrying: {' '.join(str(cause).split())}")
            self._has_failed = True
            self._listener.sighted(None, 0.0)
            return
        self._has_failed = False
        self._unanswered_s = 0.0
        if not self._is_answering:
            self._is_answering = True
            # The others may have had the same trouble.
            self._listener.sighted(None, 0.0)
            self._listener.database_changed(True)
        self._listener.sighted(result, self._period)


def period_of(lease_s: float) -> float:
    """The time between two beats of a master with this lease, in seconds."""
    return min(max(lease_s, 1.0) / BEATS_PER_LEASE, PERIOD_MAX_S)


def _in_thread(reactor: Any, function: Callable[[], T]) -> defer.Deferred[T]:
    """Calls a function in a thread that does not keep the process alive if the call hangs."""
    done: defer.Deferred[T] = defer.Deferred()

    def run() -> None:
        try:
            reactor.callFromThread(done.callback, function())
        except Exception as error:
            reactor.callFromThread(done.errback, error)

    threading.Thread(target=run, name="holdfast-beat", daemon=True).start()
    return done
