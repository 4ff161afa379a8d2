"""Locks: names that one program, or a few, may hold at a time.

A lease serves one request for a lock at a time. When the lease ends, so does the grant or the place
in the queue. The holder learns of a loss in time; see ``holdfast.lease``.
"""

from __future__ import annotations

import contextlib
import math
import weakref
from concurrent.futures import CancelledError
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, TypeVar

from holdfast._engine import arguments, boottime, paging, task
from holdfast._engine.session import before_sending
from holdfast._lease import lock_advice as _lock_advice
from holdfast._lease import spares as _spares
from holdfast._lease.lock_request import UNLIMITED, Request, Slots
from holdfast._lease.named_lock import NamedLock
from holdfast._lease.queue import wait_in_queue
from holdfast._lease.spares import LockLease
from holdfast._wire import calls, locks_pb2
from holdfast.changesources import LockFence
from holdfast.errors import (
    Header,
    HoldfastError,
    LeaseLost,
    LockTaken,
    NotApplied,
    OutcomeUnknown,
    Refused,
    Unavailable,
)
from holdfast.lease import LeaseHolder
from holdfast.masters import Lease, malformed
from holdfast.watch import LockChanged, LockFilter

if TYPE_CHECKING:
    from collections.abc import Coroutine
    from typing import Any, Callable

    from holdfast._engine.context import Context
    from holdfast.watch import Event

__all__ = [
    "UNLIMITED",
    "HeldLock",
    "Lock",
    "LockFence",
    "LockHolder",
    "LockWaiter",
    "Locks",
    "Request",
    "Requester",
    "Slots",
]

T = TypeVar("T")


@dataclass(frozen=True)
class Requester:
    """The program that asked for a lock, as it describes itself. The cluster does not verify it."""

    host: str
    pid: int
    label: str


@dataclass(frozen=True)
class LockHolder:
    """The holder of one slot of a lock."""

    slot: int
    """Counted from 0."""
    token: int
    lease_id: int
    lease_remaining: float
    """Seconds until the lease expires by the cluster's clock, unless it is renewed."""
    weight: int | None = None
    """Its units, all of them if it is exclusive; None if the lock has no capacity."""
    requester: Requester | None = None
    """None if the holder did not say who it is."""
    since_unix_ms: int | None = None
    """When it got the lock, by the leader's wall clock; None if unknown. For display only."""


@dataclass(frozen=True)
class LockWaiter:
    """A waiter for a lock. The fields are those of :class:`LockHolder`."""

    lease_id: int
    weight: int | None = None
    requester: Requester | None = None
    since_unix_ms: int | None = None


@dataclass(frozen=True)
class Lock:
    """A lock that is held or waited for."""

    name: str
    slots: int
    """How many holders it can have at once."""
    slot_names: tuple[str, ...]
    """The names of the slots; empty if they have none."""
    holders: tuple[LockHolder, ...]
    waiting: tuple[int, ...]
    """The leases that wait for it, in the order in which they will get it."""
    capacity: int | None = None
    """Its units, if a holder or waiter gave a capacity; ``UNLIMITED`` for a shared lock."""
    waiters: tuple[LockWaiter, ...] = ()
    """One for each lease in :attr:`waiting`."""


_holders: weakref.WeakValueDictionary[tuple[int, str, str, int], LeaseHolder]
_holders = weakref.WeakValueDictionary()
"""The leases of held locks, by client and fence."""


def _key(context: Context, fence: LockFence) -> tuple[int, str, str, int]:
    return id(context.engine), context.namespace, fence.lock, fence.token


class HeldLock:
    """A lock that this program holds. A thread of this package renews it.

    The operations are coroutines. A lock that is not released is kept until its client is closed
    or the program exits.
    """

    def __init__(self, fence: LockFence, slot: int, lease: LockLease, request: Request) -> None:
        self.fence = fence
        """Proof that the lock is held, for writes: ``fence=lock.fence``."""
        self.slot = slot
        """The slot, counted from 0."""
        self.lease = lease
        self._request = request
        lease.subject = f"lock {fence.lock!r}"
        lease.fence = fence
        _holders[_key(lease.context, fence)] = lease

    def release(self) -> Coroutine[Any, Any, None]:
        """Frees the lock at once. Stop everything that depends on it first.

        Raises:
            LeaseLost: it was already lost.
            OutcomeUnknown: no node answered; the lock is free when its ttl has passed.
        """
        closing = self.lease.close()

        async def released() -> None:
            await closing

        return released()

    def give_up(self) -> None:
        """As :meth:`release`, in the background."""
        self.lease.give_up()

    async def relabel(self, label: str) -> None:
        """Changes the label that others see.

        Raises:
            LeaseLost: the lock is lost before or during the call.
        """
        self.lease.purpose = None  # This request may arrive after the release.
        request = replace(self._request, label=label, wait=None)
        granted = await self.lease.guard(_ask(self.lease, request, 0, only_free=True))
        if granted is None or granted.token != self.fence.token:
            self.lease.note_released()
            if granted is not None:
                # The lock was free, so the request has taken it again.
                await self.lease.freed()
            self.lease.check()


@arguments.explained
class Locks:
    """The locks of one namespace.

    Reads are linearizable and raise ``Unavailable`` if no node answered in time. Writes are applied
    at most once, and raise ``NotApplied`` or ``OutcomeUnknown``.

    Args:
        context: the client.
        ends_with_client: whether closing the client and the exit of the program free the locks.
        thread: the id of the thread that :meth:`hold` blocks.
    """

    _keeps_spares = True
    """Whether a request may use the lease of an earlier one, and so skip :meth:`open_lease`."""

    def __init__(
        self, context: Context, *, ends_with_client: bool = False, thread: int | None = None
    ) -> None:
        self._context = context
        self._ends_with_client = ends_with_client
        self._thread = thread

    @property
    def namespace(self) -> str:
        """The namespace of the locks."""
        return self._context.namespace

    def for_thread(self, thread: int) -> Locks:
        """Returns the same locks for a call that blocks this thread."""
        return Locks(self._context, ends_with_client=self._ends_with_client, thread=thread)

    async def hold(
        self,
        name: str,
        *,
        slots: Slots = 1,
        capacity: int | None = None,
        weight: int | None = None,
        shared: bool = False,
        exclusive: bool = False,
        label: str | None = None,
        ttl: float = 10.0,
        grace: float = 0.0,
        wait: float | None = None,
    ) -> HeldLock:
        """Waits until the lock is free, first come, first served, and holds it once.

        Without options the lock is exclusive: it waits for all holders, including shared ones.

        Args:
            name: the name of the lock, 1 to 1,024 bytes.
            slots: the number of simultaneous holders, up to 1,024, or a name for each slot. All
                users of the lock must give the same value. Cannot be combined with the next four
                options.
            capacity: how many units the lock has, up to 2**63. All users that give a capacity must
                give the same one. With ``shared`` or ``weight``, the default is ``UNLIMITED``.
            weight: how many units to take; 1 by default.
            shared: hold it together with other shared holders, up to 1,024.
            exclusive: take all units.
            label: what others see beside this host and process, up to 256 bytes; by default the
                name of the program.
            ttl: how long the lock stays taken after its holder has died, in seconds.
            grace: how long it stays taken after a node has seen its holder's connection break; 0.0
                is the whole ttl. A holder that reaches no leader for that long loses the lock.
            wait: how long to wait for other holders, in seconds; 0.0 asks once, None waits as
                long as it takes. A positive time also bounds reaching the cluster, with an
                allowance of 2 seconds. Otherwise that may take the client's deadline.

        Raises:
            LockTaken: it was not free within this time.
            BadRequest: the name begins or ends with a control character or a byte order mark.
            NotApplied: no node answered in time.
            OutcomeUnknown: the same, after a request was sent. A late grant is given back.
            Refused: as ``OTHER_SLOTS`` while the lock is in use with other slots or another
                capacity.
            LimitReached: the queue is full.
            LeaseLost: the client was closed meanwhile.
            ValueError: the options contradict each other.
        """
        options = (slots, capacity, weight, shared, exclusive, label, ttl, grace, wait)
        request = Request(name, *options, began=boottime.now(), thread=self._thread)
        return await self.hold_as(request)

    def lock(
        self,
        name: str,
        *,
        slots: Slots = 1,
        capacity: int | None = None,
        weight: int | None = None,
        shared: bool = False,
        exclusive: bool = False,
        label: str | None = None,
        ttl: float = 10.0,
        grace: float = 0.0,
        wait: float | None = None,
    ) -> NamedLock:
        """Returns a reusable lock object, without connecting.

        The options are those of :meth:`hold`. Threads or tasks that share the object take turns,
        even if the lock allows several holders. Each concurrent holder needs its own object.
        """
        request = Request(name, slots, capacity, weight, shared, exclusive, label, ttl, grace, wait)
        return NamedLock(self, request)

    async def hold_as(self, request: Request) -> HeldLock:
        """As :meth:`hold`."""
        return await self.unless_closed(request.name, self._hold(request.begun()), HeldLock.give_up)

    async def unless_closed(
        self, name: str, waiting: Coroutine[Any, Any, T], undo: Callable[[T], object]
    ) -> T:
        """Waits for a grant, and cancels the wait if the client is closed or the program exits.

        Raises:
            LeaseLost: the client was closed.
        """
        if not self._ends_with_client:
            return await waiting
        ended = task.Signal[bool]()

        async def end(is_exit: bool) -> None:
            ended.tell(is_exit)
            running.cancel()

        # Register this first, so that the wait ends before its lease and opens no new one.
        forget = self._context.engine.at_close(end, self._context.namespace)
        try:
            running = task.start(waiting, undo)
            return await task.wait(running)
        except CancelledError:
            if ended.told is None:
                raise
        finally:
            forget()
        if ended.told:
            await task.sleep(math.inf)  # A daemon thread keeps waiting and prints no traceback.
        raise LeaseLost(message=f"stopped waiting for lock {name!r}: its client was closed")

    async def get(self, name: str) -> Lock | None:
        """Returns a lock, or None if it has no holders or waiters."""
        request = locks_pb2.GetLockRequest(namespace=self._context.namespace, name=name)
        got = await self._context.read(calls.GET_LOCK, request)
        return _lock(got.lock) if got.HasField("lock") else None

    async def list_locks(self) -> list[Lock]:
        """Lists the locks that are held or waited for, by name."""

        async def read(after: str) -> locks_pb2.ListLocksResponse:
            namespace = self._context.namespace
            request = locks_pb2.ListLocksRequest(namespace=namespace, after_name=after)
            return await self._context.read(calls.LIST_LOCKS, request)

        pages = paging.pages(await read(""), lambda page: page.locks, lambda last: read(last.name))
        return [_lock(lock) async for page in pages for lock in page.locks]

    async def release(self, fence: LockFence) -> bool:
        """Frees the slot that is held under this token; returns whether there was one.

        The holder learns of it by its next renewal, or at the end of its block. A block of
        this same client ends without an error, but :meth:`HeldLock.release` is the better way.
        """
        own = _holders.get(_key(self._context, fence))
        if own is not None:
            own.is_loss_seen = own.is_released_here = own.is_let_go = True
        request = locks_pb2.ReleaseLockRequest(
            namespace=self._context.namespace,
            name=fence.lock,
            token=fence.token,
            by_holder=own is not None,
        )
        released = (await self._context.write(calls.RELEASE_LOCK, request)).released
        if own is not None and released:
            own.is_freed = True
        return released

    async def check_reachable(self, request: Request) -> None:
        """Raises ``NotApplied`` unless the cluster answers in time for this request."""
        try:
            await Locks(self._context.at_most(request.time_left())).get(request.name)
        except Unavailable as error:
            raise before_sending(error) from None

    async def open_lease(self, request: Request) -> LockLease:
        """Opens the lease under which one request waits and holds."""
        ttl_ms, grace_ms = round(request.ttl * 1000), round(request.grace * 1000)

        async def ask(context: Context) -> Lease:
            opening = locks_pb2.OpenLockLeaseRequest(
                namespace=context.namespace, ttl_ms=ttl_ms, grace_ms=grace_ms
            )
            opened = await context.write(calls.OPEN_LOCK_LEASE, opening)
            return Lease(opened.lease_id, 0, ttl_ms / 1000)

        lease = await LockLease.open_with(
            self._context,
            ask,
            request.ttl,
            request.grace,
            ends_with_client=self._ends_with_client,
            within=request.time_left(),
        )
        lease.subject = f"the place in line for lock {request.name!r}"
        return lease

    async def _hold(self, request: Request) -> HeldLock:
        await self._context.check_name("lock", request.name)
        spares, purpose = _spares.here(), (self._context, request.ttl, request.grace)
        may_keep = self._keeps_spares and self._ends_with_client
        leaves_spare = may_keep and spares.is_in_demand(self._context.engine)
        spare = spares.take(purpose) if leaves_spare else None
        if spare is not None and (held := await _hold_if_free(spare, request)):
            return held
        has_lost_a_lease, first = False, 0
        while True:
            try:
                lease = await self.open_lease(request)
                lease.purpose = purpose if leaves_spare else None
                earlier, first = first, first or lease.lease.id
                return await _hold_under(lease, request, earlier)
            except (LeaseLost, NotApplied, OutcomeUnknown) as error:
                # Cut off or suspended for too long: rejoin the queue once a node answers.
                has_lost_a_lease |= isinstance(error, LeaseLost)
                if not has_lost_a_lease or request.wait_left() <= 0:
                    raise


async def _hold_if_free(spare: LockLease, request: Request) -> HeldLock | None:
    """Asks once under a spare lease, and ends that unless it gets the lock."""
    granted = None
    try:
        # The spare itself may be the cause of a refusal. Otherwise a new lease is refused as well.
        with contextlib.suppress(Refused):
            granted = await spare.guard(_ask(spare, request, 0, only_free=True))
    finally:
        if granted is None:
            spare.give_up()
    return None if granted is None else _held(spare, request, granted)


async def _hold_under(lease: LockLease, request: Request, earlier: int) -> HeldLock:
    """Waits at the place of lease ``earlier``, if not 0. Ends the lease unless it gets the lock."""
    try:
        is_late = request.wait_left() <= 0
        granted = await lease.guard(_ask(lease, request, earlier, only_free=is_late))
        if granted is None and not is_late:
            lease.purpose = None
            _lock_advice.check_wait(lease, request)
            waiting = task.start(_await_grant(lease, request, earlier))
            with contextlib.suppress(TimeoutError):
                granted = await task.within(request.wait_left(), waiting)
    except BaseException:
        lease.give_up()
        raise
    if granted is None:
        # Closing goes on after the time is up. The lease logs a failure, and then expires.
        with contextlib.suppress(HoldfastError, TimeoutError):
            await task.within(request.time_left(), task.start(lease.close()))
        raise LockTaken(request.name)
    return _held(lease, request, granted)


def _held(lease: LockLease, request: Request, granted: locks_pb2.LockGranted) -> HeldLock:
    _lock_advice.note_grant(lease, request)
    return HeldLock(LockFence(request.name, granted.token), granted.slot, lease, request)


async def _ask(
    lease: LeaseHolder, request: Request, earlier: int, *, only_free: bool = False
) -> locks_pb2.LockGranted | None:
    """Asks for the lock; None if it is taken."""
    context = lease.context.at_most(request.time_left())
    acquire = request.acquire(
        context.namespace, lease.lease.id, first_lease_id=earlier, only_free=only_free
    )
    asked = await context.write(calls.ACQUIRE, acquire)
    outcome = asked.WhichOneof("outcome")
    if outcome is None:
        raise malformed("Acquire", Header.of(asked.header))
    if asked.withheld_ms:
        _lock_advice.note_withheld(context.namespace, request, asked.withheld_ms / 1000)
    return asked.granted if outcome == "granted" else None


async def _await_grant(lease: LeaseHolder, request: Request, earlier: int) -> locks_pb2.LockGranted:
    """Waits for the turn of a lease that is in the queue."""
    own = lease.lease.id

    async def grant_in(event: Event) -> locks_pb2.LockGranted | None:
        # The filter should let no other grant through, but taking one would break the lock.
        if not isinstance(event, LockChanged) or event.lease_id != own or event.token is None:
            return None
        return locks_pb2.LockGranted(token=event.token, slot=event.slot)

    # The id of a lease is the revision that opened it.
    what = LockFilter(request.name, own)
    return await wait_in_queue(
        lease, what, lambda: _ask(lease, request, earlier), grant_in, asked_after=own
    )


def _lock(lock: locks_pb2.Lock) -> Lock:
    holders = (
        LockHolder(one.slot, one.token, one.lease_id, one.lease_remaining_ms / 1000, *_who(one))
        for one in lock.holders
    )
    waiters = tuple(LockWaiter(one.lease_id, *_who(one)) for one in lock.waiters)
    return Lock(
        lock.name,
        lock.slots,
        tuple(lock.slot_names),
        tuple(holders),
        tuple(lock.waiting_lease_ids),
        lock.capacity or None,
        waiters,
    )


def _who(
    one: locks_pb2.LockHolder | locks_pb2.LockWaiter,
) -> tuple[int | None, Requester | None, int | None]:
    said = one.requester
    requester = Requester(said.host, said.pid, said.label) if one.HasField("requester") else None
    return one.weight or None, requester, one.since_unix_ms or None
