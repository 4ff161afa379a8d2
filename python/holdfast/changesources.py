"""Change sources: each is owned by at most one live master.

Every claim has a *token*, the revision that granted it, which rises with every claim and is never
reused. A write that carries the token as its :class:`Fence` is refused once the claim has ended.

All change sources of a *group* have the same owner: operations on one of them apply to all, in one
step and under one token.
"""

from __future__ import annotations

import contextlib
from dataclasses import dataclass
from typing import TYPE_CHECKING, Callable, TypeVar, Union

from holdfast._engine import arguments
from holdfast._engine.pasted import trimmed
from holdfast._wire import calls, changesources_pb2, common_pb2
from holdfast.errors import AlreadyClaimed, Claimant, Header, Reason, StaleFence
from holdfast.masters import malformed

if TYPE_CHECKING:
    from holdfast._engine.context import Context
    from holdfast._engine.runtime import Runtime
    from holdfast._lease.claims import Claims
    from holdfast._wire.call import Call, Req

Answer = TypeVar(
    "Answer",
    changesources_pb2.ClaimResponse,
    changesources_pb2.AwaitClaimResponse,
    changesources_pb2.SetChangeSourceMasterResponse,
)
"""The response of a write that may grant a change source."""

_leases: dict[tuple[Runtime, str], set[Claims]] = {}
"""The claims of the masters' leases, by client and namespace."""


@dataclass(frozen=True)
class ChangeSource:
    """A change source."""

    id: int
    """Positive and never reused."""
    name: str
    """Unique within the namespace."""
    claimant: Claimant | None
    """Its owner; None if it is free."""
    group: str | None
    """Its group. All change sources of a group have the same owner and token."""


@dataclass(frozen=True)
class Fence:
    """Proof of ownership of a change source, checked when a write is applied."""

    changesource_id: int
    token: int
    """The token of the claim."""

    def to_wire(self) -> common_pb2.Fence:
        """The message that is sent with a write."""
        return common_pb2.Fence(changesource_id=self.changesource_id, token=self.token)


@dataclass(frozen=True)
class LockFence:
    """Proof that a lock is held, checked when a write is applied."""

    lock: str
    """The name of the lock."""
    token: int
    """The token of the grant; it rises with every grant of the lock."""

    @classmethod
    def parse(cls, text: str) -> LockFence:
        """Parses ``NAME:TOKEN``, as in ``HOLDFAST_LOCK_FENCE``; raises ValueError otherwise."""
        return cls(*_name_and_token(text))

    def to_wire(self) -> common_pb2.Fence:
        """The message that is sent with a write."""
        return common_pb2.Fence(lock=self.lock, token=self.token)


AnyFence = Union[Fence, LockFence]
"""Any fence that a write can carry."""


@dataclass(frozen=True)
class Waiting:
    """The change source is owned; the lease waits in the queue for it."""

    ahead: int
    """The number of leases ahead of this one."""


@arguments.explained
class ChangeSources:
    """The change sources of one namespace.

    Reads are linearizable and raise ``Unavailable`` if no node answered in time. Writes are applied
    at most once, and raise ``NotApplied`` or ``OutcomeUnknown``. All writes except ``find_id``
    raise ``NotFound`` if the change source does not exist.
    """

    def __init__(self, context: Context) -> None:
        self._context = context

    async def find_id(self, name: str) -> int:
        """Returns the id of a change source; creates it, unowned, if it does not exist.

        Raises:
            BadRequest: a new name begins or ends with a control character or a byte order mark.
        """
        await self._context.check_name("change source", name, self.list_changesources)
        request = changesources_pb2.FindChangeSourceIdRequest(
            namespace=self._context.namespace, name=name
        )
        found = await self._context.write(calls.FIND_CHANGE_SOURCE_ID, request)
        return found.changesource_id

    async def parse_fence(self, text: str) -> Fence:
        """Parses ``NAME:TOKEN``, as in ``HOLDFAST_CLAIM_FENCE``, and looks the name up.

        Raises:
            ValueError: the text has another form.
            StaleFence: the change source does not exist.
        """
        name, token = _name_and_token(text)
        ids = {source.name: source.id for source in await self.list_changesources()}
        # A name may itself begin with a blank.
        if found := ids.get(text.rpartition(":")[0], ids.get(name)):
            return Fence(found, token)
        raise StaleFence(Reason.STALE_FENCE, f"change source {name} does not exist")

    async def set_master(self, changesource_id: int, master_id: int | None) -> int:
        """Gives a change source to a master, which needs no lease (Buildbot's own claim).

        None unsets the current owner. Returns the token, or 0 after an unset.

        Raises:
            AlreadyClaimed: it is already owned, possibly by the same master; nothing changed.
            NotFound: the master does not exist.
        """
        request = changesources_pb2.SetChangeSourceMasterRequest(
            namespace=self._context.namespace,
            changesource_id=changesource_id,
            master_id=master_id,
        )
        leases = _enrolled(self._context)
        own = next((one for one in leases if one.holder.lease.master_id == master_id), None)
        done = await self._ask(own, changesource_id, calls.SET_CHANGE_SOURCE_MASTER, request)
        if done.WhichOneof("outcome") == "already_claimed":
            raise AlreadyClaimed(_claimant(done.already_claimed), Header.of(done.header))
        return done.token

    async def get(self, changesource_id: int) -> ChangeSource | None:
        """Returns a change source, or None if it does not exist."""
        request = changesources_pb2.GetChangeSourceRequest(
            namespace=self._context.namespace, changesource_id=changesource_id
        )
        got = await self._context.read(calls.GET_CHANGE_SOURCE, request)
        return _change_source(got.changesource) if got.HasField("changesource") else None

    async def list_changesources(
        self, *, active: bool | None = None, master_id: int | None = None
    ) -> list[ChangeSource]:
        """Lists the change sources of the namespace by id.

        Args:
            active: list only owned (true) or only free change sources (false).
            master_id: list only change sources of this owner.
        """
        request = changesources_pb2.ListChangeSourcesRequest(
            namespace=self._context.namespace, master_id=master_id
        )
        if active is not None:
            request.active = active
        got = await self._context.read(calls.LIST_CHANGE_SOURCES, request)
        return [_change_source(source) for source in got.changesources]

    async def claim(self, lease_id: int, changesource_id: int) -> Fence:
        """Claims a change source under a lease, and returns the token.

        Repeating the claim under the same lease returns the same token. ``LeaseHolder.claim`` also
        checks that the lease is live.

        Raises:
            AlreadyClaimed: another lease or master owns it; nothing changed.
            LeaseLost: the lease has ended.
            LimitReached: the master has too many claims.
        """
        request = changesources_pb2.ClaimRequest(
            namespace=self._context.namespace, changesource_id=changesource_id, lease_id=lease_id
        )
        claimed = await self._ask(self._own(lease_id), changesource_id, calls.CLAIM, request)
        header = Header.of(claimed.header)
        outcome = claimed.WhichOneof("outcome")
        if outcome == "token":
            return Fence(changesource_id, claimed.token)
        if outcome == "already_claimed":
            raise AlreadyClaimed(_claimant(claimed.already_claimed), header)
        raise malformed("Claim", header)

    async def release(self, fence: Fence) -> bool:
        """Releases a claim if it is still held under this token; returns whether it was."""
        request = changesources_pb2.ReleaseRequest(
            namespace=self._context.namespace,
            changesource_id=fence.changesource_id,
            token=fence.token,
        )
        with contextlib.ExitStack() as releasing:
            for own in _enrolled(self._context):
                releasing.enter_context(own.released_directly(fence))
            return (await self._context.write(calls.RELEASE, request)).released

    async def await_claim(self, lease_id: int, changesource_id: int) -> Fence | Waiting:
        """Claims a change source under a lease, or puts the lease in the queue for it.

        Repeating the call keeps the place. Returns at once: a later grant appears in a watch.
        ``LeaseHolder.await_claim`` does both.

        Raises:
            LeaseLost: the lease has ended.
            LimitReached: the queue is full, or the lease waits in too many queues.
        """
        request = changesources_pb2.AwaitClaimRequest(
            namespace=self._context.namespace, changesource_id=changesource_id, lease_id=lease_id
        )
        asked = await self._ask(self._own(lease_id), changesource_id, calls.AWAIT_CLAIM, request)
        outcome = asked.WhichOneof("outcome")
        if outcome == "token":
            return Fence(changesource_id, asked.token)
        if outcome == "waiting":
            return Waiting(asked.waiting.ahead)
        raise malformed("AwaitClaim", Header.of(asked.header))

    async def stop_awaiting(self, lease_id: int, changesource_id: int) -> bool:
        """Leaves the queue; returns whether the lease was in it. An existing claim stays."""
        request = changesources_pb2.StopAwaitingRequest(
            namespace=self._context.namespace, changesource_id=changesource_id, lease_id=lease_id
        )
        own = self._own(lease_id)
        with own.stopped_directly(changesource_id) if own else contextlib.nullcontext():
            return (await self._context.write(calls.STOP_AWAITING, request)).waited

    async def set_group(self, changesource_id: int, group: str | None) -> bool:
        """Puts a change source into a group; None removes it from its group.

        Returns whether anything changed. A group is created with its first member, and has at most
        256.

        Raises:
            Refused: as ``CHANGE_SOURCE_IN_USE`` unless the change source and the group are free.
            LimitReached: the group is full.
        """
        request = changesources_pb2.SetGroupRequest(
            namespace=self._context.namespace, changesource_id=changesource_id, group=group
        )
        return (await self._context.write(calls.SET_GROUP, request)).changed

    def _own(self, lease_id: int) -> Claims | None:
        """The claims of a lease, if this client keeps it alive."""
        leases = _enrolled(self._context)
        return next((one for one in leases if one.holder.lease.id == lease_id), None)

    async def _ask(
        self, own: Claims | None, source: int, call: Call[Req, Answer], request: Req
    ) -> Answer:
        if own is None:
            return await self._context.write(call, request)
        return await own.ask_directly(self._context, source, call, request)


def enrol(context: Context, claims: Claims) -> Callable[[], None]:
    """Lets the client's low-level calls find a lease. Returns a function that ends this."""
    key = context.engine.runtime, context.namespace
    _leases.setdefault(key, set()).add(claims)

    def forget() -> None:
        _leases[key].remove(claims)
        if not _leases[key]:
            del _leases[key]

    return forget


def _enrolled(context: Context) -> list[Claims]:
    """The claims of the client's live leases in its namespace."""
    found = list(_leases.get((context.engine.runtime, context.namespace), ()))
    return [claims for claims in found if claims.holder.is_live]


def _claimant(claimant: changesources_pb2.Claimant) -> Claimant:
    return Claimant(
        master_id=claimant.master_id,
        master_name=claimant.master_name,
        token=claimant.token,
        lease_id=claimant.lease_id or None,
        lease_remaining=claimant.lease_remaining_ms / 1000,
    )


def _change_source(source: changesources_pb2.ChangeSource) -> ChangeSource:
    claimant = _claimant(source.claimant) if source.HasField("claimant") else None
    return ChangeSource(source.changesource_id, source.name, claimant, source.group or None)


def _name_and_token(text: str) -> tuple[str, int]:
    arguments.check("text", text, "str")
    name, _, token = trimmed(text).rpartition(":")
    if not (name and token.isascii() and token.isdigit() and int(token) < 2**64):
        raise ValueError(f"{text!r} is not a fence; write one as git-main:12")
    return name, int(token)
