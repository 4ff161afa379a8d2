"""The fences of a write: its *explicit* ones, and those of all grants that it runs under.

A write is any request with the field ``fences``. But a commit that only compares is a read, and
inherits nothing. Beside its explicit fences, a write carries:

1. the grants of the environment and of its ``scope``, unless they are dropped;
2. one grant of ``lapses``, if it has no explicit fence and no grant of its scope.

It omits an inherited grant that has ended, if it carries a newer one of the same name. It also
omits those of unrelated clusters, and below feature level 8 those of other namespaces.

Invariants:
- The list is chosen when the write is numbered, because only the session tells the cluster. All
  attempts under that number have the same list.
- A fence that is both explicit and inherited counts as explicit, so it is never omitted.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Generic, NamedTuple, Union, cast

from holdfast._engine.grants import WAY_OUT, Held
from holdfast._wire.call import Req
from holdfast._wire.common_pb2 import Fence
from holdfast._wire.state_pb2 import CommitStateRequest
from holdfast._wire.stm_pb2 import CommitRequest
from holdfast.errors import Reason, StaleFence, stale_kind

if TYPE_CHECKING:
    from collections.abc import Sequence

    from holdfast._engine.grants import Grant
    from holdfast._engine.pool import Pool
    from holdfast.changesources import AnyFence
    from holdfast.errors import Refused

    Explicit = Union[AnyFence, tuple[AnyFence, ...], None]
    """The fences that a program has named: one, several or none."""


class Around(NamedTuple):
    """The grants that a write may get, in any cluster and namespace."""

    inherited: Sequence[Grant]
    lapsed: Sequence[Grant]


class Target(NamedTuple):
    """The cluster that a write goes to."""

    cluster: str
    pool: Pool
    takes_foreign: bool
    """Whether it checks the fences of other namespaces, and of the clusters that it succeeds."""


class Fenced(Generic[Req]):
    """A request with the fences that it inherits. The caller's request is not changed."""

    __slots__ = ("_choice", "_given", "request")

    def __init__(self, given: Req, choice: Choice | None = None) -> None:
        self._given = self.request = given
        self._choice = choice
        if choice is not None and choice.carried:
            self.request = _copy(given)
            cast("Any", self.request).fences.extend(choice.carried.values())

    def refused(self, refusal: Refused) -> tuple[Fence, Grant | None] | None:
        """The fence that a refusal is about, if any, with its grant unless it is explicit."""
        fences, fields = _listed(self.request), refusal.fields
        if isinstance(refusal, StaleFence) and "nth" in fields:
            fences = [fences[int(fields["nth"])]]
        elif refusal.reason == Reason.UNKNOWN_CHANGE_SOURCE:
            # This refusal has no position, only the id.
            source = fields["changesource_id"]
            fences = [it for it in fences if str(it.changesource_id) == source and not it.namespace]
        else:
            return None
        if not fences:
            return None
        carried = {} if self._choice is None else self._choice.carried
        return fences[0], next((one for one in carried if carried[one] == fences[0]), None)

    def without(self, grant: Grant) -> Fenced[Req] | None:
        """Returns the request for another number; None if that would carry this grant again."""
        choice = cast("Choice", self._choice).again()
        return None if grant in choice.carried else Fenced(self._given, choice)

    def explained(self, refusal: Refused, fence: Fence, grant: Grant | None) -> StaleFence:
        """The error for the refusal of a fence."""
        if self._choice is None:
            return _error(refusal, is_open=False)
        if grant is not None:
            return self._choice.explained(refusal, grant)
        around = self._choice.around
        is_open = any(
            it.fence == fence and it.is_open for it in (*around.inherited, *around.lapsed)
        )
        return _error(refusal, is_open=is_open)


class Choice:
    """The grants that a write carries, by what the process knows now.

    Raises:
        StaleFence: the cluster has replaced that of a grant.
    """

    def __init__(self, request: Any, around: Around, target: Target) -> None:
        self.around = around
        self._request = request
        self._target = target
        self._namespace: str = request.namespace or "default"
        explicit = _listed(request)
        found = [one for one in around.inherited if not one.is_dropped and self._concerns(one)]
        if around.lapsed and not explicit and not any(isinstance(one, Held) for one in found):
            lapsed = filter(self._concerns, around.lapsed)
            found += sorted(lapsed, key=lambda one: one.namespace != self._namespace)[:1]
        tokens = [((self._namespace, it.lock, it.changesource_id), it.token) for it in explicit]
        tokens += [(one.name, one.fence.token) for one in found if one.cluster == target.cluster]
        self.carried: dict[Grant, Fence] = {}
        for grant in found:
            if not self._is_replaced(grant, tokens):
                fence = self._fence_of(grant)
                if fence not in explicit and fence not in self.carried.values():
                    self.carried[grant] = fence

    def again(self) -> Choice:
        """Chooses anew for the same write."""
        return Choice(self._request, self.around, self._target)

    def explained(self, refusal: Refused, grant: Grant) -> StaleFence:
        """The error for the refusal of a grant, with its origin and the way out."""
        origin = grant.origin
        if grant.namespace != self._namespace:
            origin = f"{origin} in namespace {grant.namespace}"
        advice = grant.advice
        if isinstance(grant, Held) and grant not in self.around.inherited:
            advice = f"all threads carry that lost fence until {grant.open_until}; {WAY_OUT}"
        parts = (refusal.message, f"the fence was inherited from {origin}", advice)
        kind = stale_kind(refusal.reason, is_open=grant.is_open)
        fields = {**refusal.fields, "inherited_from": origin}
        return kind(refusal.reason, "; ".join(filter(None, parts)), fields, refusal.header)

    def _concerns(self, grant: Grant) -> bool:
        target = self._target
        if grant.namespace != self._namespace and not target.takes_foreign:
            return False
        if grant.cluster == target.cluster:
            return True
        # If the cluster cannot decide about a daemon, only its id shows whether it is related.
        may_be_related = target.takes_foreign or _are_kin(grant.cluster, target.cluster)
        is_unrelated = grant.is_detached and not may_be_related
        return not is_unrelated and self._common_endpoint(grant) is not None

    def _is_replaced(self, grant: Grant, tokens: list[tuple[tuple[str, str, int], int]]) -> bool:
        own = grant.fence.token
        others = [token for name, token in tokens if name == grant.name and token != own]
        if not others or grant.cluster != self._target.cluster:
            # A restore may lower the tokens, but all grants of the present cluster are newer.
            return bool(others)
        return max(others) > own and grant.has_ended

    def _fence_of(self, grant: Grant) -> Fence:
        cluster, fence = self._target.cluster, grant.fence
        if grant.cluster == cluster and grant.namespace == self._namespace:
            return fence
        fence = _copy(fence)
        if grant.namespace != self._namespace:
            fence.namespace = grant.namespace
        if grant.cluster != cluster:
            # Only a daemon could go on, if its lock was released or the cluster is unrelated.
            if not (grant.is_detached and self._target.takes_foreign):
                reason = Reason.LOCK_LOST if fence.lock else Reason.STALE_FENCE
                address = self._common_endpoint(grant)
                message = f"cluster {cluster} has replaced cluster {grant.cluster} at {address}"
                raise self.explained(StaleFence(reason, message), grant)
            fence.cluster_id = grant.cluster
        return fence

    def _common_endpoint(self, grant: Grant) -> str | None:
        theirs = set(map(_plain, grant.endpoints))
        addresses = (one.address for one in self._target.pool.in_order())
        return next((one for one in addresses if _plain(one) in theirs), None)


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


def is_write(request: Any) -> bool:
    """Whether a request inherits fences."""
    if isinstance(request, CommitRequest):
        return bool(request.writes)
    if isinstance(request, CommitStateRequest):
        return any(not step.HasField("expect_revision") for step in request.steps)
    return "fences" in request.DESCRIPTOR.fields_by_name


def has_foreign(request: Any, around: Around, cluster: str) -> bool:
    """Whether the fences of a write depend on ``Target.takes_foreign``."""
    place = (cluster, request.namespace or "default")
    return any((it.cluster, it.namespace) != place for it in (*around.inherited, *around.lapsed))


def _error(refusal: Refused, *, is_open: bool) -> StaleFence:
    kind = stale_kind(refusal.reason, is_open=is_open)
    return kind(refusal.reason, refusal.message, refusal.fields, refusal.header)


def _each(explicit: Explicit) -> tuple[AnyFence, ...]:
    return explicit if isinstance(explicit, tuple) else () if explicit is None else (explicit,)


def _listed(request: Any) -> list[Fence]:
    """The fences in both fields of a request, in the order in which a node counts them."""
    names = request.DESCRIPTOR.fields_by_name
    fences = list(request.fences) if "fences" in names else []
    return [*fences, request.fence] if "fence" in names and request.HasField("fence") else fences


def _are_kin(one: str, other: str) -> bool:
    """Whether two clusters stem from a recovery or a fork, which keep an id's last part."""
    return len(one) == len(other) == 36 and one[-8:] == other[-8:]


def _plain(address: str) -> str:
    host, _, port = address.lower().rpartition(":")
    return f"{'127.0.0.1' if host == 'localhost' else host}:{port}"


def _copy(request: Req) -> Req:
    copy = type(request)()
    copy.CopyFrom(request)
    return copy
