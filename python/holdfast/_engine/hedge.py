"""When a call gets another copy beside those in flight.

The second copy follows the latency that the client has measured. A frozen leader then costs little
more than the election, and far nodes and slow disks get few copies. Until a call has been answered,
the time that connecting took stands for the latency. The Rust client follows the same rule.

Invariants:
- Only the second copy can be early, and no measurement makes a copy later.
- An early copy ends nothing: the first copy, or its attempt to connect, goes on.
- An endpoint is marked as bad only after ``ATTEMPT_SECONDS`` of silence.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from holdfast._engine.deadline import Deadline
    from holdfast._engine.endpoint import Endpoint

ATTEMPT_SECONDS = 1.0
"""Longest wait before the second copy. Never more than a quarter of the call's own time, and
growing from copy to copy."""
_EARLY_MIN = 0.35
"""Shortest wait before an early copy, in seconds. A follower holds the copy until there is a new
leader, which takes longer."""
_SMALL_BYTES_MAX = 64 << 10
"""Longest request that may get an early copy. Longer ones take their time on a slow link."""
_MARGIN = 3
"""How many times the peak latency a call may take before it gets an early copy."""
_DECAY = 31 / 32
"""Share of the peak that each answer leaves. A latency then causes a copy at most once in 35 calls.
Time does not lower the peak, or an idle client would forget that its nodes are far."""
_COPIES_MAX = 4
"""Most copies of one call in flight together: enough to get around two nodes that hang."""


class Latencies:
    """The latencies that a client has measured, by kind of call. For the loop's thread."""

    def __init__(self) -> None:
        self._peaks: dict[object, float] = {}
        self._term: int | None = None

    def peak(self, kind: object) -> float | None:
        """The longest recent latency of this kind, or else of another one, in seconds."""
        peak = self._peaks.get(kind)
        return max(self._peaks.values(), default=None) if peak is None else peak

    def note(self, kind: object, seconds: float, term: int) -> None:
        """A call was answered after so long, in this term."""
        before, self._term = self._term, term
        # The first answer of a term may have waited for the election.
        if before is None or term <= before:
            decayed = self._peaks.get(kind, 0.0) * _DECAY
            self._peaks[kind] = max(min(seconds, ATTEMPT_SECONDS), decayed)


class Hedge:
    """The copies of one call that are in flight, and when the next one is due.

    Args:
        latencies: of the client.
        kind: calls of one kind take about equally long.
        size: of the request, in bytes; None if the answer comes in parts.
        deadline: of the call.
        is_allowed: whether copies may be in flight together at all.
    """

    def __init__(
        self,
        latencies: Latencies,
        kind: object,
        size: int | None,
        deadline: Deadline,
        *,
        is_allowed: bool,
    ) -> None:
        self.copies = 1
        """How many may be in flight."""
        self._latencies = latencies
        self._kind = kind
        self._is_small = size is not None and size <= _SMALL_BYTES_MAX
        self._is_allowed = is_allowed
        self._wait = min(ATTEMPT_SECONDS, deadline.remaining() / 4)
        self._since = time.monotonic()
        # Where each copy went and when, the oldest first.
        self._in_flight: dict[Endpoint, float] = {}

    @property
    def may_add(self) -> bool:
        """Whether another copy can become due."""
        return self._is_allowed and self.copies < _COPIES_MAX and bool(self._in_flight)

    def note_sent(self, endpoint: Endpoint) -> None:
        """A copy is on its way, perhaps still without a connection."""
        self._in_flight[endpoint] = self._since = time.monotonic()

    def note_landed(self, endpoint: Endpoint, term: int | None) -> None:
        """A copy has ended; ``term`` is that of its answer or refusal, if it got one."""
        # A copy that overtakes an older one may have waited for an election.
        if self._is_small and term is not None and next(iter(self._in_flight)) is endpoint:
            self._latencies.note(self._kind, time.monotonic() - self._left(endpoint), term)
        del self._in_flight[endpoint]

    def remaining(self) -> float:
        """Seconds until the next copy is due, while :attr:`may_add`."""
        due = self._since + self._wait
        if self._is_small and self.copies == 1:
            (endpoint,) = self._in_flight
            peak = self._latencies.peak(self._kind)
            latency = endpoint.connect_took if peak is None else peak
            due = min(due, self._left(endpoint) + max(_MARGIN * latency, _EARLY_MIN))
        return max(0.0, due - time.monotonic())

    def is_due(self) -> bool:
        """Whether it is time for :meth:`add_copy`."""
        return self.may_add and self.remaining() == 0.0

    def add_copy(self) -> None:
        """Makes room for another copy."""
        silent, since = next(reversed(self._in_flight.items()))
        silent.note_silence(since, ATTEMPT_SECONDS)
        self.copies += 1
        self._wait *= 1.5
        self._since = time.monotonic()

    def _left(self, endpoint: Endpoint) -> float:
        """When the copy for this endpoint was sent, or its connection made, whichever is later."""
        return max(self._in_flight[endpoint], endpoint.connected_at)
