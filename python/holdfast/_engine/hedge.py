"""Decides when a call gets another attempt in parallel to those in flight.

The second attempt is timed by the latency that the client has measured. So a frozen leader costs
little more than the election, and distant nodes and slow disks cause few extra attempts. Until a
call has been answered, the connect time serves as the latency. The Rust client follows the same
rule.

Invariants:
- Only the second attempt can be early, and no measurement delays an attempt.
- An early attempt cancels nothing: the first one continues, even if it is still connecting.
- An endpoint is marked as bad only after ``ATTEMPT_SECONDS`` of silence.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from holdfast._engine import clock

if TYPE_CHECKING:
    from holdfast._engine.deadline import Deadline
    from holdfast._engine.endpoint import Endpoint

ATTEMPT_SECONDS = 1.0
"""Longest wait before the second attempt. It is capped at a quarter of the call's time-out, and
grows with each further attempt."""
_EARLY_MIN = 0.35
"""Shortest wait before an early attempt, in seconds. A follower holds the attempt until there is a
new leader, which takes longer."""
_SMALL_BYTES_MAX = 64 << 10
"""Largest request that may get an early attempt. Larger ones take a while on a slow link."""
_MARGIN = 3
"""A call gets an early attempt after this multiple of the peak latency."""
_DECAY = 31 / 32
"""Each answer multiplies the peak by this. A given latency then causes an extra attempt at most
once in 35 calls. The peak does not decay with time, or an idle client would forget that its nodes
are far away."""
_ATTEMPTS_MAX = 4
"""Most attempts of one call in flight at once: enough to get around two hung nodes."""


class Latencies:
    """The latencies that a client has measured, by kind of call. Loop thread only."""

    def __init__(self) -> None:
        self._peaks: dict[object, float] = {}
        self._term: int | None = None

    def peak(self, kind: object) -> float | None:
        """The longest recent latency of this kind, or else of another one, in seconds."""
        peak = self._peaks.get(kind)
        return max(self._peaks.values(), default=None) if peak is None else peak

    def note(self, kind: object, seconds: float, term: int) -> None:
        """Records the latency of a call that was answered in ``term``."""
        before, self._term = self._term, term
        # The first answer of a term may have waited for the election.
        if before is None or term <= before:
            decayed = self._peaks.get(kind, 0.0) * _DECAY
            self._peaks[kind] = max(min(seconds, ATTEMPT_SECONDS), decayed)


class Hedge:
    """Tracks one call's attempts in flight, and when the next one is due.

    Args:
        latencies: the client's measurements.
        kind: calls of one kind take about equally long.
        size: the request's size in bytes; None if the response is streamed.
        deadline: the call's deadline.
        is_allowed: whether parallel attempts are allowed.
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
        self.attempts = 1
        """How many attempts may be in flight."""
        self._latencies = latencies
        self._kind = kind
        self._is_small = size is not None and size <= _SMALL_BYTES_MAX
        self._is_allowed = is_allowed
        self._wait = min(ATTEMPT_SECONDS, deadline.remaining() / 4)
        self._since = clock.monotonic()
        # The endpoint and start time of each attempt, oldest first.
        self._in_flight: dict[Endpoint, float] = {}

    @property
    def may_add(self) -> bool:
        """Whether another attempt can become due."""
        return self._is_allowed and self.attempts < _ATTEMPTS_MAX and bool(self._in_flight)

    def note_sent(self, endpoint: Endpoint) -> None:
        """Records the start of an attempt, which may still have to connect."""
        self._in_flight[endpoint] = self._since = clock.monotonic()

    def note_landed(self, endpoint: Endpoint, term: int | None) -> None:
        """Records the end of an attempt. ``term`` comes from its answer or refusal, if any."""
        # An attempt that overtakes an older one may have waited for an election.
        if self._is_small and term is not None and next(iter(self._in_flight)) is endpoint:
            self._latencies.note(self._kind, clock.monotonic() - self._left(endpoint), term)
        del self._in_flight[endpoint]

    def remaining(self) -> float:
        """Seconds until the next attempt is due, while :attr:`may_add`."""
        due = self._since + self._wait
        if self._is_small and self.attempts == 1:
            (endpoint,) = self._in_flight
            peak = self._latencies.peak(self._kind)
            latency = endpoint.connect_took if peak is None else peak
            due = min(due, self._left(endpoint) + max(_MARGIN * latency, _EARLY_MIN))
        return max(0.0, due - clock.monotonic())

    def is_due(self) -> bool:
        """Whether it is time for :meth:`add_attempt`."""
        return self.may_add and self.remaining() == 0.0

    def add_attempt(self) -> None:
        """Allows one more attempt in flight."""
        silent, since = next(reversed(self._in_flight.items()))
        silent.note_silence(since, ATTEMPT_SECONDS)
        self.attempts += 1
        self._wait *= 1.5
        self._since = clock.monotonic()

    def _left(self, endpoint: Endpoint) -> float:
        """When this endpoint's attempt was started or its connection made, whichever is later."""
        return max(self._in_flight[endpoint], endpoint.connected_at)
