"""Locks: names that one program, or a few, may hold at a time.

The model: a lock that is held has a lease of its own, so that whatever ends the lease ends the
lock, and the place in line. The holder learns of a loss in time; see ``holdfast.lease``.
"""

from __future__ import annotations

import logging
from dataclasses import dataclass
from typing import TYPE_CHECKING, Union

from holdfast._engine import boottime, task
from holdfast._wire import calls, locks_pb2
from holdfast.changesources import LockFence
from holdfast.errors import Header, HoldfastError, LeaseLost, LockTaken, NotApplied, OutcomeUnknown
from holdfast.lease import LeaseHolder
from holdfast.masters import Lease, malformed
from holdfast.watch import LockChanged, LockFilter

if TYPE_CHECKING:
    from collections.abc import Sequence

    from holdfast._engine.context import Context
    from holdfast.watch import Event

__all__ = ["HeldLock", "Lock", "LockFence", "LockHolder", "Locks", "Slots"]

log = logging.getLogger("holdfast")

Slots = Union[int, "Sequence[str]"]
"""How many can hold a lock at a time: a number, or a name for each slot."""


@dataclass(frozen=True)
class LockHolder:
    """Who holds a slot of a lock."""

    slot: int
    """From 0 on."""
    token: int
    lease_id: int
    lease_remaining: float
    """Seconds until the lease expires by the cluster's clock, unless it is renewed."""


@dataclass(frozen=True)
class Lock:
    """A lock that is held or waited for."""

    name: str
    slots: int
    """How many can hold it at a time."""
    slot_names: tuple[str, ...]
    """The names of the slots; empty if they have none."""
    holders: tuple[LockHolder, ...]
    waiting: tuple[int, ...]
    """The leases that wait for it, in the order in which they will get it."""


class HeldLock:
    """A lock that this program holds. A thread of this package keeps it.

    The operations are coroutines. A lock that is not released is kept until the process ends.
    """

    def __init__(self, fence: LockFence, slot: int, lease: LeaseHolder) -> None:
        self.fence = fence
        """Proof that the lock is held, for writes: ``fence=lock.fence``."""
        self.slot = slot
        """The slot, from 0 on."""
        self.lease = lease

    async def release(self) -> None:
        """Frees the lock at once. Stop everything that depends on it first.

        Raises:
            LeaseLost: it was already lost.
            OutcomeUnknown: no node answered; the lock is free when its ttl has passed.
        """
        await self.lease.close()

    def give_up(self) -> None:
        """As :meth:`release`, in the background."""
        _give_up(self.lease)


class Locks:
    """The locks of one namespace.

    Reads are linearizable and raise ``Unavailable`` if no node answered in time. Writes are applied
    at most once, and raise ``NotApplied`` or ``OutcomeUnknown``.
    """

    def __init__(self, context: Context) -> None:
        self._context = context

    async def hold(
        self,
        name: str,
        *,
        slots: Slots = 1,
        ttl: float = 10.0,
        grace: float = 0.0,
        wait: float | None = None,
    ) -> HeldLock:
        """Waits until the lock is free, first come, first served, and holds it.

        Args:
            name: the name of the lock, 1 to 1,024 bytes.
            slots: how many can hold it at a time, up to 1,024, or a name for each slot. All who use
                the lock must give the same.
            ttl: how long the lock stays taken after its holder has died, in seconds.
            grace: how long it stays taken after a node has seen its holder's connection break;
                0.0 is the whole ttl. A holder that reaches no leader for so long loses the lock.
            wait: how long to wait, in seconds; 0.0 does not wait, None waits as long as it takes.

        Raises:
            LockTaken: it was not free within this time.
            Refused: as ``OTHER_SLOTS`` while the lock is in use with other slots.
            LimitReached: too many wait for it.
        """
        if isinstance(slots, str):
            raise TypeError(f"slots is the text {slots!r}; give a number or a list of names")

        async def open_lease(context: Context) -> Lease:
            ttl_ms = round(ttl * 1000)
            request = locks_pb2.OpenLockLeaseRequest(
                namespace=context.namespace, ttl_ms=ttl_ms, grace_ms=round(grace * 1000)
            )
            opened = await context.write(calls.OPEN_LOCK_LEASE, request)
            return Lease(opened.lease_id, 0, ttl_ms / 1000)

        until = None if wait is None else boottime.now() + wait
        has_lost_a_lease, first = False, 0
        while True:
            try:
                lease = await LeaseHolder.open_with(self._context, open_lease, ttl, grace)
                earlier, first = first, first or lease.lease.id
                return await self._hold_under(lease, earlier, name, slots, until)
            except (LeaseLost, NotApplied, OutcomeUnknown) as error:
                # Cut off or suspended for too long: back to its place in line, once a node answers.
                has_lost_a_lease |= isinstance(error, LeaseLost)
                if not has_lost_a_lease or (until is not None and boottime.now() >= until):
                    raise

    async def get(self, name: str) -> Lock | None:
        """Returns a lock, or None if nobody holds it or waits for it."""
        request = locks_pb2.GetLockRequest(namespace=self._context.namespace, name=name)
        got = await self._context.read(calls.GET_LOCK, request)
        return _lock(got.lock) if got.HasField("lock") else None

    async def list_locks(self) -> list[Lock]:
        """Lists the locks that are held or waited for, by name."""
        found: list[Lock] = []
        while True:
            after = found[-1].name if found else ""
            request = locks_pb2.ListLocksRequest(
                namespace=self._context.namespace, after_name=after
            )
            page = await self._context.read(calls.LIST_LOCKS, request)
            found.extend(_lock(lock) for lock in page.locks)
            if not page.more:
                return found

    async def release(self, fence: LockFence) -> bool:
        """Frees the slot that is held under this token; returns whether there was one.

        The holder learns of it when a write under the token is refused. To release one's own lock,
        use :meth:`HeldLock.release`.
        """
        request = locks_pb2.ReleaseLockRequest(
            namespace=self._context.namespace, name=fence.lock, token=fence.token
        )
        return (await self._context.write(calls.RELEASE_LOCK, request)).released

    async def _hold_under(
        self, lease: LeaseHolder, earlier: int, name: str, slots: Slots, until: float | None
    ) -> HeldLock:
        """Ends the lease unless it gets the lock."""
        left = None if until is None else max(until - boottime.now(), 0.0)
        try:
            held = await self._acquire(lease, earlier, name, slots, left)
        except BaseException:
            _give_up(lease)
            raise
        if held is None:
            await _close(lease)
            raise LockTaken(name)
        return held

    async def _acquire(
        self, lease: LeaseHolder, earlier: int, name: str, slots: Slots, seconds: float | None
    ) -> HeldLock | None:
        """Waits for a slot, for so many seconds at most, at the place of an earlier lease or 0."""

        async def ask(context: Context, *, only_free: bool = False) -> HeldLock | None:
            request = locks_pb2.AcquireRequest(
                namespace=context.namespace,
                name=name,
                lease_id=lease.lease.id,
                slots=slots if isinstance(slots, int) else len(slots),
                slot_names=() if isinstance(slots, int) else slots,
                only_free=only_free,
                first_lease_id=earlier,
            )
            asked = await context.write(calls.ACQUIRE, request)
            outcome = asked.WhichOneof("outcome")
            if outcome is None:
                raise malformed("Acquire", Header.of(asked.header))
            if outcome != "granted":
                return None
            return HeldLock(LockFence(name, asked.granted.token), asked.granted.slot, lease)

        def is_grant(event: Event) -> bool:
            return isinstance(event, LockChanged) and event.lease_id == lease.lease.id

        # A free lock is granted however short the wait is, and needs no watch.
        held = await lease.guard(ask(lease.context, only_free=True))
        if held is not None or seconds == 0.0:
            return held
        waiting = task.start(lease.stand_in_line(LockFilter(name), is_grant, ask))
        try:
            return await task.within(seconds, waiting)
        except TimeoutError:
            return None


def _give_up(lease: LeaseHolder) -> None:
    """As :func:`_close`, in the background."""
    if lease.is_live:
        task.spawn(_close(lease))


async def _close(lease: LeaseHolder) -> None:
    """Ends a lease, and with it the place in line; else both end when its ttl has passed."""
    try:
        await lease.close()
    except HoldfastError as error:
        log.debug("lease %d ends by itself: %s", lease.lease.id, error)


def _lock(lock: locks_pb2.Lock) -> Lock:
    holders = (
        LockHolder(one.slot, one.token, one.lease_id, one.lease_remaining_ms / 1000)
        for one in lock.holders
    )
    return Lock(
        lock.name,
        lock.slots,
        tuple(lock.slot_names),
        tuple(holders),
        tuple(lock.waiting_lease_ids),
    )
