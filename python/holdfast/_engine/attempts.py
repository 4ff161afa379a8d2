"""Tries one call on any node until it is answered or its deadline passes.

A call is sent as one or more *attempts*. An attempt goes to one endpoint, and is either answered or
lost (the connection broke, or the node does not know the outcome). If it stays unanswered for a
while, another attempt goes to another endpoint in parallel (``hedge``). So a hung node costs at
most a second, not the whole deadline. A node without a leader holds a call until there is one, so
slow answers are normal.

Nearly every call is settled by the response to its first attempt. So if the best endpoint is
connected, :func:`run` sends that attempt *directly*, and keeps none of the records that a retry
needs. It decides nothing else: after any other outcome, or before a second attempt can be due,
``_Attempts`` adopts the attempt as if it had sent it.

Invariants:
- All attempts of a write carry the same seq. All but the first are marked as resent.
- An unmarked attempt may be answered without a log entry, so a marked attempt that arrives later
  could still be applied. The unmarked attempt's answer is therefore the result only if no other
  attempt can be in flight. Otherwise a marked attempt must be answered.
- *Definitely not applied* is reported only if every sent attempt got a definite answer, or if one
  refusal applies to all of them (``Reach``). An attempt counts as sent once it is handed to a
  connection, even if no byte was written.
- Nothing is sent after the deadline, or after a refusal while attempts are still in flight. Shortly
  before the deadline, a write is sent only if one of its attempts was lost.
- A call that is bound to one cluster ends when the client switches to another. It is refused if it
  certainly changed nothing. Otherwise its outcome is unknown.
- A bug in the client ends the call at once with its exception. If a write may have been applied,
  that exception is the cause of an unknown outcome.
"""

from __future__ import annotations

import enum
import logging
import math
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from google.protobuf.message import DecodeError

from holdfast._engine import answer, clock, discovery, hedge, jitter, rpc, task
from holdfast._engine.answer import Answer, Fate, Reach
from holdfast._engine.deadline import TICK, Deadline
from holdfast._engine.endpoint import ConnectError, Endpoint, Link
from holdfast._engine.hedge import Hedge, Kind
from holdfast._engine.pool import ForeignClusterError
from holdfast._engine.promise import Promise
from holdfast._engine.task import Mailbox
from holdfast.errors import (
    AccessDenied,
    Attempt,
    Header,
    HoldfastError,
    NotApplied,
    OutcomeUnknown,
    Unavailable,
    other_cluster,
)

if TYPE_CHECKING:
    from collections.abc import Iterable
    from concurrent.futures import Future

    from holdfast._engine.http2 import Transfer
    from holdfast._engine.plans import Plan
    from holdfast._engine.pool import Pool

log = logging.getLogger("holdfast")

_PAUSE_FIRST = 0.02
"""Pause after all endpoints have failed once, in seconds. Doubles each round."""
_PAUSE_MAX = 0.4
"""Longest pause between rounds: about an election, after which a leader can be found."""
_FIRST_SHARE = 0.8
"""Share of a first run's time in which nodes may carry out attempts. Without a leader, a node holds
an attempt for nearly that long. The rest is for its answer that the attempt was not carried out. If
that answer is late, the outcome is unknown."""
_CLOSING_SHARE = 0.1
"""Share of a run, at its end, in which a node's refusal might not arrive in time. That would turn
*definitely not applied* into *unknown*."""
_CLOSING_MAX = 0.1
"""Upper limit of that closing period, in seconds."""
_STRAY = "answered, but another copy of the write may still be on its way"

R = TypeVar("R")


class Run(enum.Enum):
    """The position of a run among the runs of one call. A run is a series of attempts."""

    ONLY = enum.auto()
    """The only run. It keeps trying until its deadline."""
    FIRST = enum.auto()
    """A short first run. It sends no parallel attempts, because a later run has time for those, and
    it waits longer than nodes hold an attempt."""
    FURTHER = enum.auto()
    """A later run. Earlier attempts may be in flight or applied. They count as one lost attempt, so
    all new attempts are marked as resent and *definitely not applied* is never reported."""


async def run(
    pool: Pool,
    plan: Plan[R],
    deadline: Deadline,
    nth: Run = Run.ONLY,
    reach_by: Deadline | None = None,
) -> R:
    """Sends attempts until the call is answered or the deadline passes.

    Gives up after ``reach_by`` if every endpoint has failed by then and no node has answered.

    Raises:
        HoldfastError: the call failed; the subclass gives the outcome.
    """
    began, seconds = clock.monotonic(), deadline.remaining()
    endpoint = pool.first()
    link = None if endpoint is None else endpoint.link
    is_direct = seconds > 0.0 and nth is not Run.FURTHER and not pool.is_other_cluster(plan.cluster)
    if endpoint is None or link is None or not is_direct:
        return await _Attempts(pool, plan, deadline, nth, began, seconds, reach_by).run()
    allowed = seconds * _FIRST_SHARE if nth is Run.FIRST else seconds
    sending = _send(pool, plan, link, allowed, is_resent=False)
    transfer = link.connection.outgoing
    await task.until_done(sending, min(hedge.quiet_seconds(seconds), TICK))
    response = _plain_response(pool, plan, endpoint, sending, began)
    if response is not None:
        return response
    rest = _Attempts(pool, plan, deadline, nth, began, seconds, reach_by)
    rest.adopt(endpoint, link, sending, transfer)
    return await rest.run()


async def run_at(pool: Pool, plan: Plan[R], endpoint: Endpoint, deadline: Deadline) -> R:
    """Sends one attempt to this endpoint, whichever cluster it belongs to.

    Raises:
        HoldfastError: the call failed; the subclass gives the outcome.
    """
    only = _Attempts(pool, plan, deadline, Run.ONLY, clock.monotonic(), deadline.remaining())
    return await only.run_at(endpoint)


def _send(pool: Pool, plan: Plan[R], link: Link, seconds: float, *, is_resent: bool) -> Future[Any]:
    """Hands an attempt to a connection. The future has its result, or any exception."""
    cluster = pool.cluster if plan.cluster is None else plan.cluster
    try:
        return plan.send(link, cluster, seconds, is_resent=is_resent)
    except Exception as error:
        failed: Promise[Any] = Promise(pool.loop)
        failed.set_exception(error)
        return failed


def _plain_response(
    pool: Pool, plan: Plan[R], endpoint: Endpoint, sending: Future[Any], began: float
) -> R | None:
    """Records and returns a direct attempt's response, if it is one of the expected cluster."""
    try:
        if not sending.done() or sending.exception() is not None:
            return None
        response = plan.read(sending.result())
    except Exception:
        return None  # `_Attempts` meets this error again, and handles it.
    header = plan.header(response)
    if header.cluster_id != pool.cluster or pool.is_other_cluster(plan.cluster):
        return None
    if hedge.is_small(plan.size):
        pool.latencies.note(plan.kind, clock.monotonic() - began, header.term)
    pool.observe(endpoint, header, has_answered=True)
    pool.levels.note(header)
    endpoint.mark_good()
    return response


class _Flight(Generic[R]):
    """One attempt. It lands with a response, an answer or a bug."""

    awaited: Future[Any] | None = None
    """The connection, and then the result of ``Plan.send``."""
    link: Link | None = None
    """The connection that it was handed to; None if it was not sent."""
    was_resent = False
    response: R | None = None
    answer: Answer | None = None
    bug: BaseException | None = None

    def __init__(self, endpoint: Endpoint) -> None:
        self.endpoint = endpoint


class _Attempts(Generic[R]):
    """The attempts of one run, which has started at ``began`` with ``seconds`` to its deadline."""

    def __init__(
        self,
        pool: Pool,
        plan: Plan[R],
        deadline: Deadline,
        nth: Run,
        began: float,
        seconds: float,
        reach_by: Deadline | None = None,
    ) -> None:
        self._pool = pool
        self._plan = plan
        self._deadline = deadline
        # None once a node has answered.
        self._reach_by = reach_by
        self._began = began
        allowed = seconds * _FIRST_SHARE if nth == Run.FIRST else seconds
        # The deadline for nodes to carry out attempts.
        self._carried_out_by = deadline.sooner_by(seconds - allowed)
        self._closing = min(allowed * _CLOSING_SHARE, _CLOSING_MAX)
        self._progress = _Progress(pool, plan, began, is_further=nth == Run.FURTHER)
        self._round = _Round(pool)
        self._hedge = Hedge(
            pool.latencies, plan.kind, plan.size, seconds, is_allowed=nth != Run.FIRST
        )
        self._landed: Mailbox[_Flight[R]] = Mailbox(pool.loop)
        self._flights: dict[str, _Flight[R]] = {}
        self._asking: list[Future[None]] = []

    def adopt(
        self, endpoint: Endpoint, link: Link, sending: Future[Any], transfer: Transfer | None
    ) -> None:
        """Takes over the direct attempt, which may have landed."""
        flight = self._flights[endpoint.address] = _Flight(endpoint)
        self._round.tried.add(endpoint.address)
        self._hedge.note_sent(endpoint, self._began)
        self._note_handed(flight, link, sending, transfer)

    async def run(self) -> R:
        faults = None if self._flights else self._pool.faults()
        if faults is not None:
            for address, message in faults.items():
                self._progress.note(address, None, message)
            raise self._progress.give_up()
        try:
            while True:
                response = self._progress.verdict()
                if response is not None:
                    return response
                pause = self._send_copies()
                if pause is not None and not self._flights:
                    self._progress.raise_if_denied()
                if pause is not None and self._reach_remaining() <= 0:
                    raise self._progress.give_up()
                flight = await self._landed.get(self._time_to_wait(pause))
                if flight is not None:
                    del self._flights[flight.endpoint.address]
                    self._hedge.note_landed(flight.endpoint, self._term_of(flight))
                    if flight.answer is None or flight.answer.reason is not None:
                        self._reach_by = None
                    response = self._progress.take_in(flight)
                    if response is not None:
                        return response
                elif self._deadline.has_passed():
                    self._progress.note_silent(self._flights)
                    raise self._progress.give_up()
                elif self._hedge.is_due():
                    self._hedge.add_attempt()
                elif pause is not None and pause.is_over():
                    self._round.begin_again()
                    self._ask_for_other_nodes()
        finally:
            self._abandon()

    async def run_at(self, endpoint: Endpoint) -> R:
        # No later attempt could use the answer of a slow lookup.
        await endpoint.await_name(self._deadline.remaining())
        self._launch(endpoint)
        try:
            flight = await self._landed.get(self._deadline.remaining())
            if flight is None:
                self._progress.note_silent(self._flights)
            elif flight.response is not None:
                return flight.response
            else:
                self._progress.take_in(flight)
                self._progress.verdict()
                self._progress.raise_if_denied()
            raise self._progress.give_up()
        finally:
            self._abandon()

    def _abandon(self) -> None:
        """Tells the nodes that the remaining attempts are abandoned."""
        for flight in self._flights.values():
            if flight.awaited is not None:
                flight.awaited.cancel()
        for asking in self._asking:
            asking.cancel()

    def _send_copies(self) -> _Pause | None:
        """Sends as many attempts as allowed. Returns a pause if no endpoint is left to try."""
        while len(self._flights) < self._hedge.attempts and self._progress.may_send:
            kept = self._closing if self._progress.may_end_not_applied else 0.0
            if self._carried_out_by.remaining() <= kept:
                return None
            endpoint = self._round.next(self._flights)
            if endpoint is None:
                return self._round.pause()
            self._hedge.note_sent(endpoint, clock.monotonic())
            self._launch(endpoint)
        return None

    def _ask_for_other_nodes(self) -> None:
        """Starts discovery if all endpoints were tried, and no answer has started it."""
        if not self._pool.is_discovering and all(one.done() for one in self._asking):
            self._asking = [task.spawn(discovery.start_at(self._pool, at)) for at in self._flights]

    def _reach_remaining(self) -> float:
        """Seconds until the call gives up on endpoints that have all failed."""
        if self._reach_by is None or self._flights:
            return math.inf
        looks_up = any(endpoint.is_new_name for endpoint in self._pool.in_order())
        return math.inf if looks_up else self._reach_by.remaining()

    def _term_of(self, flight: _Flight[R]) -> int | None:
        """The term of the node that carried out or refused an attempt."""
        if flight.response is not None:
            return self._plan.header(flight.response).term
        said = flight.answer
        return said.header.term if said and said.header and said.fate == Fate.REFUSED else None

    def _time_to_wait(self, pause: _Pause | None) -> float:
        seconds = min(self._deadline.remaining(), TICK)
        if self._hedge.may_add:
            seconds = min(seconds, self._hedge.remaining())
        if pause is not None:
            seconds = min(seconds, pause.remaining(), self._reach_remaining())
        return seconds

    # The steps of one attempt. Unless it is abandoned, they put its flight into `_landed` once.

    def _launch(self, endpoint: Endpoint) -> None:
        flight: _Flight[R] = _Flight(endpoint)
        self._flights[endpoint.address] = flight
        link = endpoint.link
        if link is not None:
            self._send(flight, link)
        else:
            self._await(flight, task.start(endpoint.connect()))

    def _send(self, flight: _Flight[R], link: Link) -> None:
        seconds = self._carried_out_by.remaining()
        if seconds == 0.0:
            self._fail(flight, ConnectError("connected too late to send"))
            return
        sending = _send(self._pool, self._plan, link, seconds, is_resent=self._progress.sent > 0)
        self._note_handed(flight, link, sending, link.connection.outgoing)

    def _note_handed(
        self, flight: _Flight[R], link: Link, sending: Future[Any], transfer: Transfer | None
    ) -> None:
        flight.link, flight.was_resent = link, self._progress.sent > 0
        self._progress.sent += 1
        self._hedge.note_queued(flight.endpoint, transfer)
        self._await(flight, sending)

    def _receive(self, flight: _Flight[R], result: object) -> None:
        try:
            flight.response = self._plan.read(result)
        except Exception as error:
            self._fail(flight, error)
        else:
            self._landed.put(flight)

    def _await(self, flight: _Flight[R], future: Future[Any]) -> None:
        flight.awaited = future
        future.add_done_callback(self._go_on)

    def _go_on(self, done: Future[Any]) -> None:
        """Takes the next step of the attempt that has waited for this future."""
        if done.cancelled():
            return
        flight = next(one for one in self._flights.values() if one.awaited is done)
        error = done.exception()
        if error is not None:
            self._fail(flight, error)
        elif flight.link is None:
            self._send(flight, done.result())
        else:
            self._receive(flight, done.result())

    def _fail(self, flight: _Flight[R], error: BaseException) -> None:
        if isinstance(error, ConnectError):
            flight.answer = Answer(Fate.NOT_SENT, str(error), denial=error.denial)
        elif isinstance(error, rpc.Status) and flight.link is not None:
            flight.link.note_failure(error)
            flight.answer, flight.bug = answer.read(error), error.bug
        elif isinstance(error, DecodeError):
            log.error("a copy of %s failed", self._plan.name, exc_info=error)
            flight.answer = Answer(Fate.UNKNOWN, repr(error))
        else:
            flight.bug = error
        self._landed.put(flight)


class _Progress(Generic[R]):
    """What is known about a call that has no answer yet."""

    def __init__(self, pool: Pool, plan: Plan[R], began: float, *, is_further: bool) -> None:
        self._pool = pool
        self._kind = plan.kind
        self._plan = plan
        self._started = began
        self.sent = 1 if is_further else 0
        """Number of attempts handed to a connection."""
        self._definite = 0  # sent attempts that certainly changed nothing
        self._lost = self.sent  # sent attempts with an unknown outcome
        self._answered: R | None = None  # the unmarked attempt's, while others may be in flight
        self._refused: tuple[Answer, bool] | None = None  # and whether that attempt was resent
        self._attempts: dict[str, Attempt] = {}
        self._denials: dict[str, AccessDenied | None] = {}
        self._header: Header | None = None

    @property
    def _undecided(self) -> int:
        """Number of attempts that may have been applied: lost or still in flight."""
        return self.sent - self._definite

    @property
    def may_end_not_applied(self) -> bool:
        """Whether this is a write with no lost attempt."""
        return self._kind != Kind.READ and self._lost == 0

    @property
    def may_send(self) -> bool:
        """Whether to send more. After a refusal, attempts in flight must finish first."""
        is_clear = self._refused is None or self._undecided == self._lost
        return is_clear and not self._is_for_other_cluster

    @property
    def _is_for_other_cluster(self) -> bool:
        """Whether the client uses a different cluster than the call is bound to."""
        return self._pool.is_other_cluster(self._plan.cluster)

    def take_in(self, flight: _Flight[R]) -> R | None:
        """Records the outcome of one attempt. Returns the response if it settles the call."""
        if flight.bug is not None:
            if self._kind == Kind.READ or self._undecided == 0:
                raise flight.bug
            self.note(flight.endpoint.address, None, f"the client has failed: {flight.bug!r}")
            raise self._unknown() from flight.bug
        self._denials[flight.endpoint.address] = flight.answer.denial if flight.answer else None
        if flight.answer is None:
            assert flight.response is not None
            said = self._take_response(flight, flight.response)
            if said is None:
                if self._kind != Kind.WRITE or flight.was_resent or self._undecided == 1:
                    return flight.response
                # Keep the answer, but count the attempt as lost from now on.
                self._lost += 1
                self.note(flight.endpoint.address, None, _STRAY)
                self._answered = flight.response
                return None
        else:
            said = self._pool.hear(flight.endpoint, flight.answer)
            if self._is_for_other_cluster:
                said = said.in_foreign_cluster(said.message)
        self._take_answer(flight, said)
        self.note(flight.endpoint.address, said.reason, said.message)
        return None

    def _take_response(self, flight: _Flight[R], response: R) -> Answer | None:
        try:
            header = self._plan.header(response)
            self._pool.observe(flight.endpoint, header, has_answered=True)
        except ForeignClusterError as error:
            return Answer(Fate.UNKNOWN, str(error), answer.FOREIGN)
        if self._is_for_other_cluster:
            # The node should have refused the call. Its answer must not pass for that of ours.
            message = f"belongs to cluster {header.cluster_id}, which the call was not for"
            return Answer(Fate.UNKNOWN, message, answer.FOREIGN)
        self._pool.levels.note(header)
        flight.endpoint.mark_good()
        return None

    def _take_answer(self, flight: _Flight[R], said: Answer) -> None:
        self._header = said.header or self._header
        if said.fate == Fate.NOT_SENT:
            self._definite += flight.link is not None
            flight.endpoint.mark_bad()
        elif said.fate == Fate.ELSEWHERE:
            self._definite += 1
        elif said.fate == Fate.UNKNOWN:
            self._lost += 1
            flight.endpoint.mark_bad()
        else:
            self._definite += 1
            flight.endpoint.mark_good()
            self._refused = (said, flight.was_resent)

    def verdict(self) -> R | None:
        """Returns the call's response if the outcomes so far settle it.

        Raises:
            HoldfastError: the call has certainly failed.
        """
        if self._answered is not None:
            # An attempt can have no effect once its session or its whole cluster is gone.
            is_forgotten = self._refused is not None and self._refused[0].reach == Reach.FORGOTTEN
            if self._undecided == 1 or is_forgotten or self._is_for_other_cluster:
                return self._answered
        self._raise_if_other_cluster()
        self._raise_if_refused()
        return None

    def raise_if_denied(self) -> None:
        """Fails a call that changed nothing if the credential blocks every endpoint."""
        if self._kind == Kind.READ or self._undecided == 0:
            answer.raise_if_all_denied(self._denials)

    def _raise_if_other_cluster(self) -> None:
        if not self._is_for_other_cluster:
            return
        if self._kind == Kind.READ or self._undecided == 0:
            raise other_cluster(self._plan.cluster or "", self._pool.cluster)
        if self._undecided == self._lost:
            raise self._unknown()

    def _raise_if_refused(self) -> None:
        if self._refused is None:
            return
        said, was_resent = self._refused
        reach = said.reach
        holds_for_all = (
            self._kind == Kind.READ
            or reach == Reach.REQUEST
            or (reach == Reach.OUTCOME and was_resent)
        )
        if holds_for_all or self._undecided == 0:
            raise said.error()
        is_in_the_air = self._undecided > self._lost
        if reach == Reach.FORGOTTEN and not is_in_the_air:
            raise self._unknown()

    def note_silent(self, addresses: Iterable[str]) -> None:
        """Records that the endpoints with an attempt in flight have not answered."""
        for address in addresses:
            self.note(address, None, answer.SILENCE)

    def note(self, address: str, reason: str | None, message: str) -> None:
        """Records the outcome of the last attempt at an endpoint.

        Silence does not overwrite an earlier outcome.
        """
        before = self._attempts.get(address)
        if message == answer.SILENCE and before is not None:
            reason, message = before.reason, before.message
            if not message.startswith(answer.SILENCE):
                message = f"{answer.SILENCE}; before that: {message}"
        self._attempts[address] = Attempt(address, reason, message)

    def give_up(self) -> HoldfastError:
        """The error of a call whose deadline has passed."""
        if self._kind == Kind.READ:
            return Unavailable(self._summary("got no answer"), self._met(), self._header)
        if self._undecided > 0:
            return self._unknown()
        return NotApplied(self._summary("was not carried out"), self._met(), self._header)

    def _unknown(self) -> HoldfastError:
        what = "was sent and may have been carried out, but got no answer"
        return OutcomeUnknown(self._summary(what), self._met(), self._header)

    def _met(self) -> list[Attempt]:
        return [self._attempts[address] for address in sorted(self._attempts)]

    def _summary(self, what: str) -> str:
        seconds = clock.monotonic() - self._started
        summary = f"{self._plan.name} {what} within {seconds:.1f} s"
        if self._attempts:
            return summary
        if self._pool.in_order():
            return f"{summary}; the time ran out before the first attempt"
        return f"{summary}; there are no endpoints to try"


class _Pause:
    """The time between two rounds."""

    def __init__(self, seconds: float) -> None:
        self._until = clock.monotonic() + seconds

    def remaining(self) -> float:
        return max(0.0, self._until - clock.monotonic())

    def is_over(self) -> bool:
        return clock.monotonic() >= self._until


class _Round:
    """One pass over the endpoints, with one attempt for each."""

    def __init__(self, pool: Pool) -> None:
        self._pool = pool
        self.tried: set[str] = set()
        self._number = 0

    def next(self, in_flight: dict[str, Any]) -> Endpoint | None:
        """The next endpoint that is untried in this round and has no attempt in flight.

        The order is recomputed each time, so that a leader hint takes effect at once.
        """
        for endpoint in self._pool.in_order():
            if endpoint.address not in self.tried and endpoint.address not in in_flight:
                self.tried.add(endpoint.address)
                return endpoint
        return None

    def pause(self) -> _Pause:
        """How long to wait before the next round.

        The pause has jitter, so that clients that failed together do not retry together.
        """
        longest = min(_PAUSE_FIRST * 2 ** min(self._number, 8), _PAUSE_MAX)
        return _Pause(longest * jitter.uniform(0.5, 1.0))

    def begin_again(self) -> None:
        self.tried.clear()
        self._number += 1
