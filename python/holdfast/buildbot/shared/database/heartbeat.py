"""Writes this master's beats to the database, and reports when they fail."""

from __future__ import annotations

import threading
from typing import TYPE_CHECKING, Any, Callable, Protocol, TypeVar

import sqlalchemy as sa
from twisted.internet import defer
from twisted.python.failure import Failure

from holdfast.buildbot.core.loops import Loop
from holdfast.buildbot.core.notes import note
from holdfast.buildbot.core.outage import cause_of

if TYPE_CHECKING:
    from holdfast.buildbot.shared.database.members import Membership, Sighting

T = TypeVar("T")

BEATS_PER_LEASE = 6
PERIOD_MAX_S = 2.0
BEATS_MAX = 10
"""The maximum number of beats in flight. Each takes a thread and a connection."""


class Listener(Protocol):
    """Is notified of the results of beats."""

    def lease_id(self) -> int | None:
        """Returns the id of this master's lease, if it is live."""

    def sighted(self, others: list[Sighting] | None, seconds: float) -> None:
        """Receives the other members and the time since the last call; None if the beat failed."""

    def database_changed(self, is_answering: bool) -> None:
        """The database has been silent for a full lease period, or is answering again."""


class Heartbeat:
    """Writes beats periodically.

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
        self._beats = 0
        self._latest: defer.Deferred[Any] | None = None
        """The newest beat, until it is answered."""
        self._waited_s = 0.0
        self._is_stopped = False
        self._unanswered_s = 0.0
        self._is_answering = True
        self._has_failed = False

    def start(self, lease_s: float) -> None:
        """Starts beating, or adapts to a new lease duration."""
        self._lease_s = max(lease_s, 1.0)
        self._period = self._loop.period = min(self._lease_s / BEATS_PER_LEASE, PERIOD_MAX_S)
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
        self._waited_s += self._period
        # A connection may hang for minutes after the network is back. A new one would not.
        is_overdue = self._waited_s >= self._lease_s and self._beats < BEATS_MAX
        if self._latest is None or is_overdue:
            self._beats += 1
            self._waited_s = 0.0
            lease_id = self._listener.lease_id()
            self._latest = _in_thread(self._reactor, lambda: self._beat(lease_id))
            self._latest.addBoth(self._beaten, self._latest)

    def _beat(self, lease_id: int | None) -> list[Sighting]:
        try:
            return self._membership.beat(lease_id)
        except sa.exc.DBAPIError:
            # The connection may lead to a former primary.
            self._membership.close()
            raise

    def _beaten(self, result: list[Sighting] | Failure, beat: defer.Deferred[Any]) -> None:
        self._beats -= 1
        if self._is_stopped or beat is not self._latest:
            return
        self._latest = None
        if isinstance(result, Failure):
            if not self._has_failed and result.value is not None:
                note(f"no beat in the database, retrying: {cause_of(result.value)}")
            self._has_failed = True
            self._listener.sighted(None, 0.0)
            return
        self._has_failed = False
        self._unanswered_s = 0.0
        if not self._is_answering:
            self._is_answering = True
            # The other masters may have had the same problem.
            self._listener.sighted(None, 0.0)
            self._listener.database_changed(True)
        self._listener.sighted(result, self._period)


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
