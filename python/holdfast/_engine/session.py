"""Sessions, which ensure that each write is carried out at most once.

A session numbers its writes. The cluster keeps the outcome of every seq from ``first_incomplete``
on, so it can answer a repeated attempt of a write that it has already carried out.

Invariants:
- A seq is allocated once. ``first_incomplete`` is the lowest seq whose write is still in progress:
  neither answered to its caller (an unknown outcome is an answer) nor abandoned. Once a later write
  reports it to the cluster, delayed attempts with lower seqs are refused. Only a write that goes
  through the log reports it. So after a write that may have left attempts in flight, later writes
  are marked as resent until one of them is answered.
- A write that begins after another was abandoned waits until ``first_incomplete`` has passed that
  one, so the abandoned write cannot be applied after it. Renewals are exempt, because a delay could
  cost a lease. Nothing orders the writes of different sessions.
- At most 256 seqs lie between ``first_incomplete`` and the next seq.
- A write begins only if its session will outlive the longest possible write. The session's age is
  measured on CLOCK_BOOTTIME, from just before the last open or keep-alive call was first sent.
  Writes do not count as use, because their answers may bypass the log. The cluster's clock is never
  faster than ours by more than the margin.
- A session's writes go only to the cluster that opened it. After the client switches clusters,
  writes begin in a new session.
- A numbered write is never moved to another session, and a session never crosses a fork.
- Only the loop's thread uses a session.
"""

from __future__ import annotations

import heapq
import logging
import weakref
from collections import deque
from concurrent.futures import Future
from typing import TYPE_CHECKING

from holdfast._engine import arguments, boottime, task
from holdfast._engine.deadline import Deadline
from holdfast._engine.task import wait
from holdfast._wire import calls
from holdfast._wire.cluster_pb2 import KeepSessionRequest, OpenSessionRequest
from holdfast._wire.common_pb2 import WriteContext
from holdfast.errors import (
    Header,
    HoldfastError,
    NotApplied,
    OtherCluster,
    Reason,
    Refused,
    Unavailable,
)

if TYPE_CHECKING:
    from typing import Protocol

    from google.protobuf.message import Message

    from holdfast._wire.call import Call, Req, Res

    class Reader(Protocol):
        """Makes calls that are safe to repeat."""

        async def read(
            self,
            call: Call[Req, Res],
            request: Req,
            deadline: Deadline,
            cluster: str | None = None,
        ) -> Res: ...

        def is_other_cluster(self, cluster: str | None) -> bool:
            """Whether the client uses a different cluster."""


log = logging.getLogger("holdfast")

UNDECIDED_MAX = 256
"""Most undecided writes in one session. The cluster refuses more."""
_ID_MIN = 1 << 40
"""A cluster that issues lower session ids may have a node that ignores the fence of a commit."""


class Sessions:
    """The session that an engine's writes share; opened when first needed."""

    def __init__(self, reader: Reader, idle: float) -> None:
        self._reader = reader
        self._idle = idle
        self._current: Session | None = None
        self._opening: Future[Session] | None = None

    async def current(self, deadline: Deadline) -> Session:
        """A session that outlives any write that begins now.

        Raises:
            NotApplied: no session could be opened by the deadline.
            Refused: the cluster refuses to open more sessions, or is too old (``OLD_RELEASE``).
        """
        while True:
            session = self._usable()
            if session is not None:
                return session
            opening = self._opening
            is_mine = opening is None
            if opening is None:
                opening = self._opening = Future()
            if is_mine:
                self._start_opening(opening, deadline)
            own = task.follow(opening)
            try:
                if is_mine:
                    return await wait(own)  # It has the same deadline and a more precise error.
                return await task.within(deadline.remaining(), own)
            except TimeoutError:
                raise NotApplied("not sent: cannot open a session in time") from None
            except HoldfastError as error:
                # The call that opened it may have had an earlier deadline.
                if is_mine or deadline.has_passed():
                    raise before_sending(error) from None

    @property
    def is_in_order(self) -> bool:
        """See :attr:`Session.is_in_order`."""
        return self._current is None or self._current.is_in_order

    def take(self) -> Session | None:
        """Removes and returns the current session, so that the caller can close it."""
        session, self._current = self._current, None
        return session

    def leave(self, session: Session) -> None:
        """Stops using this session, if it is the current one, and lets it expire."""
        if self._current is session:
            self._current = None
        session.mark_gone()

    def _usable(self) -> Session | None:
        session = self._current
        if session is None or not session.is_good_for_a_write():
            return None
        if self._reader.is_other_cluster(session.cluster):
            return None
        if session.is_due_to_be_kept():
            # The keep-alive has its own deadline. Do not wait for it: the session is still good.
            task.spawn(session.keep(self._reader))
        return session

    def _start_opening(self, opening: Future[Session], deadline: Deadline) -> None:
        def note(done: Future[Session]) -> None:
            error = done.exception()
            self._opening = None
            if error is None:
                self._current = done.result()
            if error is None:
                task.settle(opening, done.result())
            else:
                task.fail(opening, error)

        task.start(_open(self._reader, self._idle, deadline)).add_done_callback(note)


class Session:
    """One session and the seqs of its writes.

    Args:
        id_: the revision of the entry that opened it.
        idle: how long the cluster keeps it without use, in seconds.
        used: a time on CLOCK_BOOTTIME just before it was opened.
        cluster: the cluster that opened it; empty if the node did not say.
    """

    def __init__(self, id_: int, idle: float, used: float, cluster: str = "") -> None:
        self.id = id_
        self.idle = idle
        self.cluster = cluster
        self._used = used
        self._is_being_kept = False
        self._is_gone = False
        self._next = 1
        self._open: list[int] = []  # a heap of allocated seqs; those in `_closed` are answered
        self._closed: set[int] = set()
        # Seqs below this may have attempts in flight that the cluster does not know are abandoned.
        self._strays_below = 0
        self._waiting: deque[Future[None]] = deque()
        self._waiting_renewals: deque[Future[None]] = deque()
        self._is_letting_in = False
        # Appended to by the garbage collector, which may run on any thread at any moment.
        self._forgotten: deque[_Owner] = deque()
        self._owners: dict[int, _Owner] = {}

    @property
    def call_seconds_max(self) -> float:
        """Longest time that a write in this session may take: half of its idle time."""
        return self.idle / 2

    @property
    def is_in_order(self) -> bool:
        """Whether a write that is sent now makes the cluster refuse all abandoned ones."""
        return self._first_incomplete() >= self._strays_below

    def is_good_for_a_write(self) -> bool:
        """Whether the session will outlive a write that begins now.

        Its age must be below the idle time, minus the longest write, minus a margin of 1 % and 10
        ms for clock drift.
        """
        age_max = self.idle - self.call_seconds_max - self.idle / 100 - 0.01
        return not self._is_gone and boottime.now() - self._used < age_max

    def is_due_to_be_kept(self) -> bool:
        """Whether a keep-alive is due. Returns True only once per keep-alive."""
        if self._is_being_kept or boottime.now() - self._used < self.idle / 3:
            return False
        self._is_being_kept = True
        return True

    async def keep(self, reader: Reader) -> None:
        """Sends a keep-alive."""
        began = boottime.now()
        request = KeepSessionRequest(context=WriteContext(session_id=self.id))
        try:
            await reader.read(calls.KEEP_SESSION, request, Deadline(self.idle / 8), self.cluster)
            self._used = began
        except OtherCluster:
            self.mark_gone()
        except HoldfastError as error:
            if error.is_session_gone:
                self.mark_gone()
            else:
                # Unless a later keep-alive succeeds, the session expires and a new one is opened.
                log.debug("cannot keep session %d alive: %s", self.id, error)
        finally:
            self._is_being_kept = False

    def mark_gone(self) -> None:
        """No further write begins in this session. Wakes the writes that wait for a seq."""
        self._is_gone = True
        for waiting in (self._waiting_renewals, self._waiting):
            while waiting:
                task.settle(waiting.popleft(), None)

    async def allot(self, deadline: Deadline, *, is_renewal: bool = False) -> Seq | None:
        """Allocates the seq of a new write. None means that the write needs another session.

        Waits while too many writes are undecided and, except for a renewal, until the session
        :attr:`is_in_order`.

        Raises:
            NotApplied: it was still waiting at the deadline.
        """
        while not self._has_room(is_renewal=is_renewal):
            if self._is_gone:
                return None
            moved: Future[None] = Future()
            (self._waiting_renewals if is_renewal else self._waiting).append(moved)
            try:
                await task.within(deadline.remaining(), moved)
            except TimeoutError:
                why = f"{UNDECIDED_MAX} earlier writes of this session are undecided"
                if self._has_room(is_renewal=True):
                    why = "an abandoned write could still follow it, as an older one is undecided"
                raise NotApplied(f"not sent: {why}") from None
        return self._allot()

    def stamp(self, context: WriteContext, seq: Seq, *, is_resent: bool) -> None:
        """Fills in the context of an attempt that is sent now."""
        context.session_id, context.seq = self.id, seq.number
        context.first_incomplete = self._first_incomplete()
        context.resent = is_resent or seq.told is not None

    def finish(self, seq: Seq, *, is_decided: bool, was_carried_out: bool) -> None:
        """Finishes a write; see :class:`Seq`."""
        self._close(seq, is_decided=is_decided, was_carried_out=was_carried_out)
        if self._waiting or self._waiting_renewals:
            self._let_in()

    def give_up_with(self, owner: object, seq: Seq) -> None:
        """Abandons the write when its owner is garbage-collected and so cannot resend it."""
        # The callback is not Python code, in which a KeyboardInterrupt would be lost.
        self._owners[seq.number] = reference = _Owner(owner, self._forgotten.append)
        reference.seq = seq

    def _has_room(self, *, is_renewal: bool) -> bool:
        first = self._first_incomplete()
        return self._next - first < UNDECIDED_MAX and (is_renewal or first >= self._strays_below)

    def _let_in(self) -> None:
        """Wakes the waiters that have room. Each takes its seq at once, unless it has given up."""
        # A woken write may end at once, and must not wake the next one from deeper in the stack.
        if self._is_letting_in:
            return
        self._is_letting_in = True
        try:
            while self._waiting_renewals and self._has_room(is_renewal=True):
                task.settle(self._waiting_renewals.popleft(), None)
            while self._waiting and self._has_room(is_renewal=False):
                task.settle(self._waiting.popleft(), None)
        finally:
            self._is_letting_in = False

    def _close(self, seq: Seq, *, is_decided: bool, was_carried_out: bool) -> None:
        self._closed.add(seq.number)
        self._owners.pop(seq.number, None)
        if not is_decided:
            self._strays_below = max(self._strays_below, seq.number + 1)
        # A node may have refused it locally, without a log entry.
        elif was_carried_out and seq.told is not None and seq.told >= self._strays_below:
            self._strays_below = 0

    def _first_incomplete(self) -> int:
        while self._forgotten:
            seq = self._forgotten.popleft().seq
            if not seq.is_over:
                seq.is_over = True
                self._close(seq, is_decided=False, was_carried_out=False)
        while self._open and self._open[0] in self._closed:
            self._closed.remove(heapq.heappop(self._open))
        return self._open[0] if self._open else self._next

    def _allot(self) -> Seq:
        number = self._next
        self._next += 1
        heapq.heappush(self._open, number)
        told = self._first_incomplete() if self._strays_below > 0 else None
        return Seq(self, number, told)


class _Owner(weakref.ref):  # type: ignore[type-arg] # Python 3.9 cannot say of what
    """A weak reference to the owner of an undecided write."""

    __slots__ = ("seq",)

    seq: Seq


class Seq:
    """The number of one write, reserved until the write is answered or abandoned.

    Args:
        session: the session that allocated it.
        number: unique in the session.
        told: set if all its attempts go through the log. It is ``first_incomplete`` at allocation;
            the write reports at least this value to the cluster.
    """

    __slots__ = ("is_over", "number", "session", "told")

    def __init__(self, session: Session, number: int, told: int | None) -> None:
        self.session = session
        self.number = number
        self.told = told
        self.is_over = False

    def decide(self, *, was_carried_out: bool) -> None:
        """Finishes the write with a known outcome."""
        self._finish(is_decided=True, was_carried_out=was_carried_out)

    def give_up(self) -> None:
        """Abandons the write. Its attempts may still be in flight."""
        self._finish(is_decided=False, was_carried_out=False)

    def _finish(self, *, is_decided: bool, was_carried_out: bool) -> None:
        if not self.is_over:
            self.is_over = True
            self.session.finish(self, is_decided=is_decided, was_carried_out=was_carried_out)

    def stamp(self, request: Message, *, is_resent: bool) -> None:
        """Fills in the context of a write's request."""
        self.session.stamp(request.context, self, is_resent=is_resent)  # type: ignore[attr-defined]


def before_sending(error: HoldfastError) -> HoldfastError:
    """Converts the error of a preparatory call into the error of the unsent write."""
    if isinstance(error, Unavailable):
        return NotApplied(error.summary, error.attempts, error.header)
    return error


async def _open(reader: Reader, idle: float, deadline: Deadline) -> Session:
    """Opens a session. Safe to repeat, because an unused session expires."""
    began = boottime.now()
    request = OpenSessionRequest(idle_ms=arguments.milliseconds("session_idle", idle))
    opened = await reader.read(calls.OPEN_SESSION, request, deadline)
    if opened.session_id < _ID_MIN:
        message = "this node is too old; upgrade the nodes first"
        raise Refused(Reason.OLD_RELEASE, message, None, Header.of(opened.header))
    return Session(opened.session_id, opened.idle_ms / 1000, began, opened.header.cluster_id)
