"""Writes this master's beats to the database, and reports when they fail.

A thread keeps the time, so that a master whose reactor is busy does not look dead.
"""

from __future__ import annotations

import math
import threading
import time
from typing import TYPE_CHECKING, Any, Callable, Protocol

from holdfast.buildbot.core.notes import note
from holdfast.buildbot.core.outage import cause_of

if TYPE_CHECKING:
    from holdfast.buildbot.core.cluster import ClusterSettings
    from holdfast.buildbot.shared.database.members import HeldLease, Membership, Sighting

BEATS_PER_LEASE = 6
PERIOD_MAX_S = 2.0
STANDBY_PERIOD_MAX_S = 0.5
"""With a standby, a master may count as dead after 2 s without a beat."""
BEATS_MAX = 10
"""The maximum number of beats in flight. Each takes a thread and a connection."""


class Listener(Protocol):
    """Is notified of the results of beats, on the reactor's thread."""

    def lease(self) -> HeldLease | None:
        """Returns this master's lease, if it is live. Called from any thread."""

    def is_hung(self) -> bool:
        """Whether the watchdog considers the reactor hung. Called from any thread."""

    def sighted(self, others: list[Sighting] | None, seconds: float) -> None:
        """Receives the other members and the time since the last call; None after an outage."""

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
        self._clock = threading.Thread(target=self._run, name="holdfast-beats", daemon=True)
        self._stopped = threading.Event()
        self._counting = threading.Lock()
        self._period = PERIOD_MAX_S
        self._lease_s = 0.0
        self._outage_s = math.inf
        """An answer that is this late ends an outage, which other masters may have had, too."""
        self._beats = 0
        self._latest: threading.Thread | None = None
        """The newest beat, until it is answered."""
        self._waited_s = 0.0
        self._unanswered_s = 0.0
        self._is_answering = True
        self._has_failed = False

    def start(self, settings: ClusterSettings) -> None:
        """Starts beating, or adapts to new settings."""
        self._lease_s = max(settings.lease, 1.0)
        longest = STANDBY_PERIOD_MAX_S if settings.standby else PERIOD_MAX_S
        self._period = min(self._lease_s / BEATS_PER_LEASE, longest)
        # TCP doubles its pauses, so another master may need twice as long to get through.
        self._outage_s = self._lease_s / 2 if settings.standby else math.inf
        if self._clock.ident is None:
            self._clock.start()

    def stop(self) -> None:
        """Stops beating."""
        self._stopped.set()

    def _run(self) -> None:
        while not self._stopped.is_set():
            if not self._listener.is_hung():
                with self._counting:
                    self._tick()
            # Before Python 3.11, the wait for an event follows the wall clock.
            time.sleep(self._period)

    def _tick(self) -> None:
        if self._latest is None and self._membership.is_at_rest(self._listener.lease()):
            return
        if self._is_answering and self._unanswered_s >= self._lease_s:
            self._is_answering = False
            self._tell(self._listener.database_changed, False)
        self._unanswered_s += self._period
        self._waited_s += self._period
        # A connection may hang for minutes after the network is back. A new one would not.
        is_overdue = self._waited_s >= self._lease_s and self._beats < BEATS_MAX
        if self._latest is None or is_overdue:
            self._beats += 1
            self._waited_s = 0.0
            self._latest = threading.Thread(target=self._beat, name="holdfast-beat", daemon=True)
            try:
                self._latest.start()
            except RuntimeError as error:
                self._beaten(self._latest, error)

    def _beat(self) -> None:
        result: list[Sighting] | Exception
        try:
            result = self._membership.beat(self._listener.lease())
        except Exception as error:
            result = error
            # The connection may lead to a former primary.
            self._membership.close()
        with self._counting:
            self._beaten(threading.current_thread(), result)

    def _beaten(self, beat: threading.Thread, result: list[Sighting] | Exception) -> None:
        self._beats -= 1
        if beat is not self._latest:
            return
        self._latest = None
        if isinstance(result, Exception):
            if not self._has_failed:
                self._tell(note, f"cannot write its heartbeat, retrying: {cause_of(result)}")
            self._has_failed = True
            self._tell(self._listener.sighted, None, 0.0)
            return
        if not self._is_answering or self._unanswered_s > self._outage_s:
            self._tell(self._listener.sighted, None, 0.0)
        if not self._is_answering:
            self._tell(self._listener.database_changed, True)
        self._has_failed, self._is_answering, self._unanswered_s = False, True, 0.0
        self._tell(self._listener.sighted, result, self._period)

    def _tell(self, function: Callable[..., object], *arguments: Any) -> None:
        self._reactor.callFromThread(lambda: self._stopped.is_set() or function(*arguments))
