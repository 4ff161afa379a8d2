"""The errors of calls, grouped by outcome.

A call was *applied* (it returned), *definitely not applied*, or its *outcome is unknown*;
:attr:`HoldfastError.applied` tells the last two apart.

``HoldfastError``
    ``Unavailable``     no node answered the read in time
    ``NotApplied``      the write reached no node, or no node carried it out: safe to repeat
    ``OutcomeUnknown``  the write was sent and may have been applied, or may still be applied
    ``Refused``         the cluster refused the call; subclasses are for common reasons
"""

from __future__ import annotations

import enum
from dataclasses import dataclass
from typing import TYPE_CHECKING

from holdfast._wire.reasons import Reason

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from holdfast._wire.common_pb2 import ResponseHeader

__all__ = [
    "AccessDenied",
    "AlreadyClaimed",
    "Applied",
    "Attempt",
    "BadRequest",
    "ClaimEnded",
    "Claimant",
    "Compacted",
    "CreationLost",
    "Header",
    "HeldBy",
    "HoldfastError",
    "LeaseHeld",
    "LeaseLost",
    "LimitReached",
    "LockLost",
    "LockTaken",
    "NotApplied",
    "NotFound",
    "OtherCluster",
    "OutcomeUnknown",
    "Reason",
    "Refused",
    "SessionExpired",
    "SourceRemoved",
    "StaleFence",
    "Unavailable",
]


class Applied(enum.Enum):
    """Whether a failed call may have changed something."""

    NO = "no"
    """It definitely did not change anything, and never will."""
    UNKNOWN = "unknown"
    """It may have changed something, or may still do so."""


@dataclass(frozen=True)
class Header:
    """The header of every response: the node that answered, and its view of the cluster."""

    cluster_id: str = ""
    """The cluster, a UUID in text form; empty if the node did not say."""
    node_id: int = 0
    """The node that answered."""
    revision: int = 0
    """The revision of the state that the answer describes."""
    term: int = 0
    """The Raft term that the node is in."""
    leader_id: int = 0
    """The leader known to the node; 0 if there is none."""
    leader_endpoint: str = ""
    """The client endpoint of that leader, as ``host:port``; empty if there is none."""

    @classmethod
    def of(cls, header: ResponseHeader) -> Header:
        """The header of a response."""
        return cls(
            header.cluster_id,
            header.node_id,
            header.revision,
            header.term,
            header.leader_id,
            header.leader_endpoint,
        )


@dataclass(frozen=True)
class Attempt:
    """The outcome of a call's last attempt at one endpoint."""

    endpoint: str
    """The address of the endpoint, as ``host:port``."""
    reason: str | None
    """The reason given by the node, such as ``NO_LEADER``; None if it did not answer."""
    message: str
    """A human-readable message."""


@dataclass(frozen=True)
class Claimant:
    """The owner of a change source."""

    master_id: int
    master_name: str
    token: int
    """The revision that granted the claim."""
    lease_id: int | None
    """The lease that the claim depends on; None for a claim without a lease."""
    lease_remaining: float
    """Seconds until that lease expires by the cluster's clock; 0.0 without a lease."""


@dataclass(frozen=True)
class HeldBy:
    """The current holder of the lease for a master's name."""

    master_id: int
    name: str
    lease_id: int
    remaining: float
    """Seconds until it expires by the cluster's clock, unless it is renewed."""


class HoldfastError(Exception):
    """The base class of all errors of this package."""

    applied: Applied = Applied.NO
    """Whether the call may have changed something. Failed reads change nothing."""
    reason: str | None = None
    """The name of a refusal's ``Reason``, such as ``STALE_FENCE``; None for other errors."""
    attempts: Sequence[Attempt] = ()
    """What happened at each endpoint, for errors about reaching the cluster."""
    header: Header | None = None
    """The header of the last answer about this call."""

    @property
    def has_answer(self) -> bool:
        """Whether any node answered, even if only that it could not carry out the call."""
        return self.reason is not None or any(a.reason is not None for a in self.attempts)

    @property
    def is_session_gone(self) -> bool:
        """Whether the cluster reported the session as unknown or expired."""
        return self.reason in (Reason.SESSION_EXPIRED, Reason.UNKNOWN_SESSION)


class _Unreached(HoldfastError):
    """An error about reaching the cluster."""

    _label: str

    def __init__(
        self, summary: str, attempts: Sequence[Attempt] = (), header: Header | None = None
    ) -> None:
        self.summary = summary
        self.attempts = tuple(attempts)
        self.header = header
        super().__init__(summary, self.attempts, header)

    def __str__(self) -> str:
        text = f"{self._label}: {self.summary}"
        if not self.attempts:
            return text
        met = "; ".join(f"{attempt.endpoint}: {attempt.message}" for attempt in self.attempts)
        return f"{text} ({met})"


class Unavailable(_Unreached):
    """No node answered the read in time."""

    _label = "unavailable"


class NotApplied(_Unreached):
    """The write was definitely not applied, although no node refused it.

    It reached no node, or every node that received it answered that it did not carry it out. Safe
    to repeat.
    """

    _label = "not applied"


class OutcomeUnknown(_Unreached):
    """The write was sent and may have been applied, or may still be applied.

    Repeating it is a new write, which is safe only if the operation is idempotent.
    """

    _label = "outcome unknown"
    applied = Applied.UNKNOWN


class Refused(HoldfastError):
    """The cluster refused the call: it was definitely not applied.

    The same call will be refused again. Only ``delete_prefix``, which is not atomic, may have
    applied a part; ``applied`` then says so.
    """

    reason: str
    fields: Mapping[str, str]
    """The details of the message by name: values, limits, the current holder."""

    def __init__(
        self,
        reason: str,
        message: str,
        fields: Mapping[str, str] | None = None,
        header: Header | None = None,
    ) -> None:
        self.reason = str(reason)
        self.message = message
        self.fields = dict(fields or {})
        self.header = header
        super().__init__(self.reason, message, self.fields, header)

    def __str__(self) -> str:
        return self.message


class AccessDenied(Refused):
    """The client and the cluster do not accept each other, or the call is not allowed.

    The same client works again when the cause is fixed. ``reason`` is one of:

    - ``BAD_CREDENTIAL``: the file is missing or malformed;
    - ``UNTRUSTED``: the nodes use a different CA than the file, or are not secured;
    - ``TLS_REQUIRED``: the cluster is secured, and the client has no credential;
    - ``UNAUTHENTICATED``: the cluster does not know the credential, or has removed it;
    - ``FORBIDDEN``: the credential does not allow this call, namespace, lease or upload;
    - ``FOREIGN_USER``: a plain node on loopback does not serve this user of its machine.
    """


class NotFound(Refused):
    """The object, master, change source, upload or member does not exist."""


class BadRequest(Refused):
    """The request is invalid: a name, a value or a number is out of bounds."""


class LimitReached(Refused):
    """A limit of the cluster is reached."""


class StaleFence(Refused):
    """The claim or the lock in the fence of the write has ended."""


class SourceRemoved(StaleFence, NotFound):
    """The change source in the fence of the write does not exist, so its claim has ended."""


class CreationLost(Refused):
    """The right to create a value was lost before the value was written."""


class Compacted(Refused):
    """No node still has the changes for this watch: read the state and watch from its revision.

    Also raised when another cluster has replaced the watched one.
    """

    @property
    def oldest(self) -> int:
        """The first revision from which the node has all changes."""
        return int(self.fields.get("oldest", "0"))


class SessionExpired(Refused):
    """The session of the write had expired; the write was definitely not applied.

    The library never moves a write to another session; the next write opens a new one.
    """


class OtherCluster(Refused):
    """The call belongs to a cluster other than the client's; nothing was done.

    Usually a new cluster has replaced the old one at the same addresses, and the call contains an
    id or a lease of the old one. Look up the ids by name again, and continue with the same client.

    Ids are plain numbers, and every cluster counts from 1. So the client does not notice an old id
    if the new cluster has already returned the same number for something else.
    """


class LeaseLost(Refused):
    """The lease has ended, so the operation that needs it did not continue.

    ``applied`` tells whether the call may have been applied before the loss was noticed.
    """

    def __init__(
        self,
        reason: str = Reason.LEASE_LOST,
        message: str = "the lease is lost; open a new one",
        fields: Mapping[str, str] | None = None,
        header: Header | None = None,
        *,
        applied: Applied = Applied.NO,
    ) -> None:
        super().__init__(reason, message, fields, header)
        self.applied = applied


class ClaimEnded(StaleFence, LeaseLost):
    """The change source of a ``HeldClaim`` was moved or released. Its lease may still be live.

    It is also a ``LeaseLost``, which a ``HeldLock`` raises in the same places. A write raises it if
    it is refused for the fence of a claim's block or a turn that is not over.
    """


class LockLost(StaleFence, LeaseLost):
    """A write was refused for the fence of a lock that this program has lost, and not yet released.

    It is also a ``LeaseLost``, which the end of the lock's block raises.
    """


class _OwnSourceRemoved(SourceRemoved, ClaimEnded):
    """The change source of a block or a turn that is not over does not exist."""


class AlreadyClaimed(Refused):
    """The change source is already owned; nothing changed."""

    def __init__(self, claimant: Claimant, header: Header | None = None) -> None:
        message = (
            f"already claimed by master {claimant.master_name!r} (id {claimant.master_id}) "
            f"under token {claimant.token}"
        )
        super().__init__(Reason.ALREADY_CLAIMED, message, None, header)
        self.claimant = claimant
        self.args = (claimant, header)


class LeaseHeld(Refused):
    """Another instance holds a live lease for that master's name; nothing changed."""

    def __init__(self, held_by: HeldBy, header: Header | None = None) -> None:
        message = (
            f"master {held_by.name!r} is run by another instance, whose lease {held_by.lease_id} "
            f"expires in {held_by.remaining:.1f} s; stop it, or give this one another name"
        )
        super().__init__(Reason.LEASE_HELD, message, None, header)
        self.held_by = held_by
        self.args = (held_by, header)


class LockTaken(Refused):
    """The lock was not free within the time that the caller wanted to wait."""

    def __init__(self, lock: str, header: Header | None = None) -> None:
        super().__init__(
            Reason.LOCK_TAKEN, f"lock {lock!r} is held by others", {"lock": lock}, header
        )
        self.args = (lock, header)


_BY_REASON: dict[str, type[Refused]] = {
    Reason.SESSION_EXPIRED: SessionExpired,
    Reason.UNKNOWN_SESSION: SessionExpired,
    Reason.STALE_FENCE: StaleFence,
    Reason.LOCK_LOST: StaleFence,
    Reason.CREATION_LOST: CreationLost,
    Reason.COMPACTED: Compacted,
    Reason.LEASE_LOST: LeaseLost,
    Reason.OTHER_CLUSTER: OtherCluster,
    Reason.TLS_REQUIRED: AccessDenied,
    Reason.UNAUTHENTICATED: AccessDenied,
    Reason.FORBIDDEN: AccessDenied,
    Reason.FOREIGN_USER: AccessDenied,
}
_BY_CODE: dict[int, type[Refused]] = {
    3: BadRequest,  # INVALID_ARGUMENT
    5: NotFound,  # NOT_FOUND
    8: LimitReached,  # RESOURCE_EXHAUSTED
}


def refused(
    reason: str,
    code: int,
    message: str,
    fields: Mapping[str, str],
    header: Header | None,
) -> Refused:
    """The error of a refusal, by its reason or else by its gRPC status code."""
    kind = _BY_REASON.get(reason) or _BY_CODE.get(code) or Refused
    return kind(reason, message, fields, header)


def stale_kind(reason: str, *, is_open: bool) -> type[StaleFence]:
    """The error of a refused fence. With ``is_open``, the program still has that grant."""
    if reason == Reason.UNKNOWN_CHANGE_SOURCE:
        return _OwnSourceRemoved if is_open else SourceRemoved
    if not is_open:
        return StaleFence
    return LockLost if reason == Reason.LOCK_LOST else ClaimEnded


def other_cluster(meant: str, present: str) -> OtherCluster:
    """The error of a call for cluster ``meant`` when the client uses cluster ``present``."""
    message = (
        f"call is for cluster {meant}, but this client uses cluster {present}; "
        "look up ids again by name"
    )
    return OtherCluster(Reason.OTHER_CLUSTER, message, {"meant": meant, "present": present})
