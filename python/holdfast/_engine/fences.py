"""The fences of a write: its *explicit* ones, and those of all grants that it runs under.

A write is any request with the field ``fences``. But a commit that only compares is a read, and
inherits nothing.

Invariants:
- The list is chosen when the write is numbered, because only the session tells the cluster. All
  attempts under that number have the same list.
- A fence that is both explicit and inherited counts as explicit, so it is never dropped.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Generic, Union, cast

from holdfast._call import Req
from holdfast._wire.state_pb2 import CommitStateRequest
from holdfast._wire.stm_pb2 import CommitRequest
from holdfast.errors import Reason, SourceRemoved, StaleFence

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from holdfast._engine.grants import Grant
    from holdfast._engine.pool import Pool
    from holdfast._wire.common_pb2 import Fence
    from holdfast.changesources import AnyFence
    from holdfast.errors import Refused

    Explicit = Union[AnyFence, tuple[AnyFence, ...], None]
    """The fences that a program has named: one, several or none."""


class Fenced(Generic[Req]):
    """A request with the fences of these grants. The caller's request is not changed."""

    __slots__ = ("_given", "_grants", "request")

    def __init__(self, given: Req, inherited: Sequence[Grant] = ()) -> None:
        self._given = given
        self._grants = inherited
        self.request = given
        if inherited:
            self.request = _copy(given)
            cast("Any", self.request).fences.extend([one.fence for one in inherited])

    def without_dropped(self) -> Fenced[Req]:
        """Returns the request for another number."""
        return Fenced(self._given, [one for one in self._grants if not one.is_dropped])

    def refused(self, refusal: Refused) -> tuple[Fence, Grant | None] | None:
        """The fence that a refusal is about, if any, with its grant unless it is explicit."""
        fences, fields = _listed(self.request), refusal.fields
        if isinstance(refusal, StaleFence) and "nth" in fields:
            fences = [fences[int(fields["nth"])]]
        elif refusal.reason == Reason.UNKNOWN_CHANGE_SOURCE:
            # This refusal has no position, only the id.
            fences = [
                one for one in fences if str(one.changesource_id) == fields["changesource_id"]
            ]
        else:
            return None
        if not fences:
            return None
        return fences[0], next((one for one in self._grants if one.fence == fences[0]), None)


def joined(*parts: Explicit) -> Explicit:
    """Combines explicit fences, without duplicates."""
    found = tuple(dict.fromkeys(fence for part in parts for fence in _each(part)))
    return found if len(found) > 1 else next(iter(found), None)


def put(request: Any, explicit: Explicit) -> None:
    """Gives a write its explicit fences. A single one needs no twin, where it has a field."""
    wire = [fence.to_wire() for fence in _each(explicit)]
    if len(wire) == 1 and hasattr(request, "fence"):
        request.fence.CopyFrom(wire[0])
    else:
        request.fences.extend(wire)


def inherited(request: Any, around: Iterable[Grant], cluster: str, pool: Pool) -> list[Grant]:
    """The grants whose fences a request gets in this cluster.

    Raises:
        StaleFence: this cluster has replaced that of a grant.
    """
    if not _is_write(request):
        return []
    namespace, fences, found = request.namespace or "default", _listed(request), []
    for grant in around:
        if grant.namespace != namespace or grant.is_dropped:
            continue
        if grant.cluster != cluster:
            _check_not_replaced(grant, cluster, pool)
        elif grant.fence not in fences:
            fences.append(grant.fence)
            found.append(grant)
    return found


def explained(refusal: Refused, grant: Grant | None) -> StaleFence:
    """The error for the refusal of a fence, with its origin if it was inherited."""
    kind = StaleFence if isinstance(refusal, StaleFence) else SourceRemoved
    message, fields = refusal.message, refusal.fields
    if grant is not None:
        message = f"{message}; the fence was inherited from {grant.origin}"
        fields = {**fields, "inherited_from": grant.origin}
    return kind(refusal.reason, message, fields, refusal.header)


def _each(explicit: Explicit) -> tuple[AnyFence, ...]:
    return explicit if isinstance(explicit, tuple) else () if explicit is None else (explicit,)


def _listed(request: Any) -> list[Fence]:
    """The fences in both fields of a request, in the order in which a node counts them."""
    names = request.DESCRIPTOR.fields_by_name
    fences = list(request.fences) if "fences" in names else []
    return [*fences, request.fence] if "fence" in names and request.HasField("fence") else fences


def _is_write(request: Any) -> bool:
    if isinstance(request, CommitRequest):
        return bool(request.writes)
    if isinstance(request, CommitStateRequest):
        return any(not step.HasField("expect_revision") for step in request.steps)
    return "fences" in request.DESCRIPTOR.fields_by_name


def _check_not_replaced(grant: Grant, cluster: str, pool: Pool) -> None:
    theirs = set(map(_plain, grant.endpoints))
    common = [one.address for one in pool.in_order() if _plain(one.address) in theirs]
    if common and not grant.is_detached:
        reason = Reason.LOCK_LOST if grant.fence.lock else Reason.STALE_FENCE
        message = f"cluster {cluster} has replaced cluster {grant.cluster} at {common[0]}"
        raise explained(StaleFence(reason, message), grant)


def _plain(address: str) -> str:
    host, _, port = address.lower().rpartition(":")
    return f"{'127.0.0.1' if host == 'localhost' else host}:{port}"


def _copy(request: Req) -> Req:
    copy = type(request)()
    copy.CopyFrom(request)
    return copy
