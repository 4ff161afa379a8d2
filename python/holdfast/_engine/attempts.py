"""One call: brings it to an answer, on whichever node, by its deadline.

A call is sent as one or more *copies*. A copy goes to one endpoint and ends with an answer, or is
lost (the connection broke, or the node itself does not know). When a copy has not been answered for
a while another one goes to another endpoint beside it, so that a node that hangs costs at most a
second and not the deadline (``hedge``). A node without a leader holds a call until there is one, so
a copy that is not answered at once is nothing unusual.

Invariants:
- All copies of a write carry the same seq, and only the first is not marked as resent.
- The answer to an unmarked copy may have come without a log entry, and then it says nothing about
  marked ones: one of them that arrives later would still be carried out. It is the call's result
  only if no other copy can be on its way; else a marked copy has to be answered.
- *Definitely not applied* is reported only if every copy that was handed to a connection got a
  definite answer, or if the refusal of one holds for all of them (``Reach``). A copy counts as sent
  from the moment it is handed over, whether or not a byte of it left.
- Nothing is sent after the deadline, nor after a refusal while copies are still in the air. Shortly
  before the deadline, a write is sent only if a copy of it was lost.
- A call that belongs to one cluster ends when the client changes over to another one: refused if it
  certainly changed nothing, else with an unknown outcome.
"""

from __future__ import annotations

import enum
import logging
import random
import time
from concurrent.futures import CancelledError
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Callable, Generic, TypeVar

from holdfast._engine import answer, rpc, task
from holdfast._engine.answer import Answer, Fate, Reach
from holdfast._engine.deadline import TICK, Deadline
from holdfast._engine.endpoint import ConnectError, Endpoint, Link
from holdfast._engine.hedge import Hedge
from holdfast._engine.pool import ForeignClusterError
from holdfast._engine.task import Mailbox, wait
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
    from concurrent.futures import Future

    from holdfast._engine.pool import Pool
    from holdfast._wire.common_pb2 import ResponseHeader

log = logging.getLogger("holdfast")

_PAUSE_FIRST = 0.02
"""Pause after all endpoints have failed once, in seconds; doubles from round to round."""
_PAUSE_MAX = 0.4
"""Longest pause between rounds: about an election, after which a leader can be found."""
_FIRST_SHARE = 0.8
"""In how much of a first run's time nodes may carry copies out. They hold a copy until nearly the
end of that while there is no leader, and the rest is for their word that it was not carried out:
too late, that leaves the outcome unknown."""
_CLOSING_SHARE = 0.1
"""The end of a run in which a node's no to a copy might not come back any more, which would turn
*definitely not applied* into *unknown*: this share of the run."""
_CLOSING_MAX = 0.1
"""Longest such end, in seconds."""
_STRAY = "answered, but another copy of the write may still be on its way"

R = TypeVar("R")


class Kind(enum.Enum):
    """What a lost copy means for a call."""

    READ = enum.auto()
    """Nothing: repeating it does no harm, and nobody asks whether it was carried out."""
    WRITE = enum.auto()
    """It may have been applied; further copies under the same seq get its outcome."""


class Run(enum.Enum):
    """What came before a run that brings a call to an answer, and whether others may follow."""

    ONLY = enum.auto()
    """The only one: it does all it can by its deadline."""
    FIRST = enum.auto()
    """The first of several, and a short one: it does not send copies beside each other, since a
    later run can do that in peace, and waits longer than nodes hold them."""
    FURTHER = enum.auto()
    """Copies of an earlier run may be on their way, or may have been carried out. They count as one
    copy that was lost, so that all copies are marked as resent and none is reported as definitely
    not applied."""


@dataclass(frozen=True)
class Plan(Generic[R]):
    """How a call is sent."""

    name: str
    """For messages: ``State.GetState``."""
    kind: Kind
    cluster: str | None
    """The only cluster that it may go to; None: whichever the client talks to; empty: any."""
    send: Callable[[Link, bool, float], Future[Any]]
    """Sends a copy on a connection, marked as resent or not, of use for so many seconds."""
    read: Callable[[Any], R]
    """The response in what comes of that."""
    header: Callable[[R], ResponseHeader]
    """The header of a response."""
    size: int | None = None
    """Of the request, in bytes; None if the answer comes in parts."""


async def run(
    pool: Pool,
    plan: Plan[R],
    deadline: Deadline,
    nth: Run = Run.ONLY,
    reach_by: Deadline | None = None,
) -> R:
    """Sends copies of a call until it is answered or the deadline passes.

    Gives up after ``reach_by`` if every endpoint has failed by then and no node has answered.

    Raises:
        HoldfastError: as the outcome is.
    """
    return await _Copies(pool, plan, deadline, nth, reach_by).run()


async def run_at(pool: Pool, plan: Plan[R], endpoint: Endpoint, deadline: Deadline) -> R:
    """Sends one copy to this one endpoint, whichever cluster it belongs to.

    Raises:
        HoldfastError: as the outcome is.
    """
    return await _Copies(pool, plan, deadline, Run.ONLY).run_at(endpoint)


@dataclass(frozen=True)
class _Flight(Generic[R]):
    """One copy that has landed."""

    endpoint: Endpoint
    was_sent: bool
    """Whether it was handed to a connection."""
    was_resent: bool
    response: R | None
    answer: Answer | None


class _Copies(Generic[R]):
    """The copies of one call."""

    def __init__(
        self,
        pool: Pool,
        plan: Plan[R],
        deadline: Deadline,
        nth: Run,
        reach_by: Deadline | None = None,
    ) -> None:
        self._pool = pool
        self._plan = plan
        self._deadline = deadline
        # None once a node has answered.
        self._reach_by = reach_by
        # Until when nodes may carry copies out.
        self._carried_out_by = deadline
        if nth == Run.FIRST:
            self._carried_out_by = deadline.at_most(deadline.remaining() * _FIRST_SHARE)
        self._closing = min(self._carried_out_by.remaining() * _CLOSING_SHARE, _CLOSING_MAX)
        self._progress = _Progress(pool, plan, is_further=nth == Run.FURTHER)
        self._round = _Round(pool)
        self._hedge = Hedge(
            pool.latencies, plan.kind, plan.size, deadline, is_allowed=nth != Run.FIRST
        )
        self._landed: Mailbox[_Flight[R]] = Mailbox()
        self._flights: dict[str, Future[None]] = {}

    async def run(self) -> R:
        faults = self._pool.faults()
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
                if self._is_out_of_reach(pause):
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
                    self._hedge.add_copy()
                elif pause is not None and pause.is_over():
                    self._round.begin_again()
        finally:
            # Nobody waits for them any more: the nodes are told.
            for flying in self._flights.values():
                flying.cancel()

    async def run_at(self, endpoint: Endpoint) -> R:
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
            for flying in self._flights.values():
                flying.cancel()

    def _send_copies(self) -> _Pause | None:
        """Sends as many copies as may be in the air; the pause to make if there is no endpoint."""
        while len(self._flights) < self._hedge.copies and self._progress.may_send:
            kept = self._closing if self._progress.may_end_not_applied else 0.0
            if self._carried_out_by.remaining() <= kept:
                return None
            endpoint = self._round.next(self._flights)
            if endpoint is None:
                return self._round.pause()
            self._hedge.note_sent(endpoint)
            self._launch(endpoint)
        return None

    def _is_out_of_reach(self, pause: _Pause | None) -> bool:
        """Whether it is time to give up, as every endpoint has failed."""
        has_failed = pause is not None and not self._flights
        return has_failed and self._reach_by is not None and self._reach_by.has_passed()

    def _term_of(self, flight: _Flight[R]) -> int | None:
        """The term of the node that carried a copy out or refused it."""
        if flight.response is not None:
            return self._plan.header(flight.response).term
        said = flight.answer
        return said.header.term if said and said.header and said.fate == Fate.REFUSED else None

    def _launch(self, endpoint: Endpoint) -> None:
        self._flights[endpoint.address] = task.start(self._transmit(endpoint))

    def _time_to_wait(self, pause: _Pause | None) -> float:
        seconds = min(self._deadline.remaining(), TICK)
        if self._hedge.may_add:
            seconds = min(seconds, self._hedge.remaining())
        if pause is not None:
            seconds = min(seconds, pause.remaining())
            if self._reach_by is not None and not self._flights:
                seconds = min(seconds, self._reach_by.remaining())
        return seconds

    async def _transmit(self, endpoint: Endpoint) -> None:
        was_sent = was_resent = False
        response: R | None = None
        said: Answer | None = None
        try:
            link = endpoint.link or await endpoint.connect()
            if self._carried_out_by.has_passed():
                raise ConnectError("connected too late to send")
            was_sent, was_resent = True, self._progress.sent > 0
            self._progress.sent += 1
            sending = self._plan.send(link, was_resent, self._carried_out_by.remaining())
            response = self._plan.read(await wait(sending))
        except ConnectError as error:
            said = Answer(Fate.NOT_SENT, str(error), denial=error.denial)
        except rpc.Status as status:
            link.note_failure(status)
            said = answer.read(status)
        except CancelledError:
            raise
        except Exception as error:
            # A response that cannot be read, or a fault of ours: nobody knows what became of it.
            log.exception("a copy of %s failed", self._plan.name)
            said = Answer(Fate.UNKNOWN, repr(error))
        self._landed.put(_Flight(endpoint, was_sent, was_resent, response, said))


class _Progress(Generic[R]):
    """What is known about a call that has no answer yet."""

    def __init__(self, pool: Pool, plan: Plan[R], *, is_further: bool) -> None:
        self._pool = pool
        self._kind = plan.kind
        self._plan = plan
        self._started = time.monotonic()
        self.sent = 1 if is_further else 0
        """Copies handed to a connection."""
        self._definite = 0  # those of them that certainly changed nothing
        self._lost = self.sent  # those of them of which nobody knows what became
        self._answered: R | None = None  # to the unmarked copy, while others may be on their way
        self._refused: tuple[Answer, bool] | None = None  # and whether that copy was resent
        self._attempts: dict[str, Attempt] = {}
        self._denials: dict[str, AccessDenied | None] = {}
        self._header: Header | None = None

    @property
    def _undecided(self) -> int:
        """Copies that may have been applied: lost, or still in the air."""
        return self.sent - self._definite

    @property
    def may_end_not_applied(self) -> bool:
        """Whether it is a write of which no copy was lost."""
        return self._kind != Kind.READ and self._lost == 0

    @property
    def may_send(self) -> bool:
        """After a refusal the copies in the air come first."""
        return not self._is_astray and (self._refused is None or self._undecided == self._lost)

    @property
    def _is_astray(self) -> bool:
        """Whether the client does not talk to the call's cluster (any more)."""
        return self._pool.is_astray(self._plan.cluster)

    def take_in(self, flight: _Flight[R]) -> R | None:
        """Takes in what became of one copy; the call's response if this is it."""
        self._denials[flight.endpoint.address] = flight.answer.denial if flight.answer else None
        if flight.answer is None:
            assert flight.response is not None
            said = self._take_response(flight, flight.response)
            if said is None:
                if self._kind != Kind.WRITE or flight.was_resent:
                    return flight.response
                # It counts as lost from here: only its answer is left, and that is kept.
                self._lost += 1
                self.note(flight.endpoint.address, None, _STRAY)
                self._answered = flight.response
                return None
        else:
            said = self._pool.hear(flight.endpoint, flight.answer)
            if self._is_astray:
                said = said.in_foreign_cluster(said.message)
        self._take_answer(flight, said)
        self.note(flight.endpoint.address, said.reason, said.message)
        return None

    def _take_response(self, flight: _Flight[R], response: R) -> Answer | None:
        try:
            header = Header.of(self._plan.header(response))
            self._pool.observe(flight.endpoint, header, has_answered=True)
        except ForeignClusterError as error:
            return Answer(Fate.UNKNOWN, str(error), answer.FOREIGN)
        if self._is_astray:
            # A node of ea948bb or before does not look at whom a call is for.
            message = f"belongs to cluster {header.cluster_id}, which the call was not for"
            return Answer(Fate.UNKNOWN, message, answer.FOREIGN)
        flight.endpoint.mark_good()
        return None

    def _take_answer(self, flight: _Flight[R], said: Answer) -> None:
        self._header = said.header or self._header
        if said.fate == Fate.NOT_SENT:
            self._definite += flight.was_sent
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
        """The call's response, if what is known by now settles it.

        Raises:
            HoldfastError: it is certain that there is none.
        """
        # Nor can a copy do anything any more once the session is gone, or its whole cluster.
        is_forgotten = self._refused is not None and self._refused[0].reach == Reach.FORGOTTEN
        is_over = is_forgotten or self._is_astray
        if self._answered is not None and (self._undecided == 1 or is_over):
            return self._answered
        self._raise_if_astray()
        self._raise_if_refused()
        return None

    def raise_if_denied(self) -> None:
        """Ends a call that changed nothing, and that the credential keeps from all endpoints."""
        if self._kind == Kind.READ or self._undecided == 0:
            answer.raise_if_all_denied(self._denials)

    def _raise_if_astray(self) -> None:
        if not self._is_astray:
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

    def note_silent(self, addresses: dict[str, Future[None]]) -> None:
        """Says of the endpoints with a copy in the air that they have not answered it."""
        for address in addresses:
            self.note(address, None, answer.SILENCE)

    def note(self, address: str, reason: str | None, message: str) -> None:
        """Says what became of the last copy at an endpoint.

        Silence does not hide what became of one before.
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
        seconds = time.monotonic() - self._started
        summary = f"{self._plan.name} {what} within {seconds:.1f} s"
        return summary if self._attempts else f"{summary}; there are no endpoints to try"


class _Pause:
    """The time between two rounds."""

    def __init__(self, seconds: float) -> None:
        self._until = time.monotonic() + seconds

    def remaining(self) -> float:
        return max(0.0, self._until - time.monotonic())

    def is_over(self) -> bool:
        return time.monotonic() >= self._until


class _Round:
    """One pass over the endpoints, each of which gets one copy."""

    def __init__(self, pool: Pool) -> None:
        self._pool = pool
        self._tried: set[str] = set()
        self._number = 0

    def next(self, in_flight: dict[str, Any]) -> Endpoint | None:
        """The next endpoint that has not had a copy in this round and has none in the air.

        The order is looked at afresh each time, so that a hint is followed at once.
        """
        if not self._tried and not in_flight:
            best = self._pool.best()
            if best is not None:
                self._tried.add(best.address)
                return best
        for endpoint in self._pool.in_order():
            if endpoint.address not in self._tried and endpoint.address not in in_flight:
                self._tried.add(endpoint.address)
                return endpoint
        return None

    def pause(self) -> _Pause:
        """How long to wait before the next round.

        With jitter, so that clients that failed together do not come back together.
        """
        longest = min(_PAUSE_FIRST * 2 ** min(self._number, 8), _PAUSE_MAX)
        return _Pause(longest * random.uniform(0.5, 1.0))

    def begin_again(self) -> None:
        self._tried.clear()
        self._number += 1
