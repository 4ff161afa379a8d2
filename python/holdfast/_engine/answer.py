"""What one node said about one copy of a call, and how far that reaches.

This is the inverse of the node's map from refusals to gRPC statuses.

Invariants:
- Only a status that carries Holdfast's own ``ErrorInfo`` with ``applied = no`` is a definite answer
  (or UNIMPLEMENTED, with which a server says that it has no such method). Anything else, broken
  connections first of all, leaves the outcome of that copy unknown.
- Nothing is guessed from message texts.
"""

from __future__ import annotations

import enum
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from holdfast import errors
from holdfast._engine import details, rpc
from holdfast._engine.tls import UNTRUSTED
from holdfast.errors import AccessDenied, Header, Refused

if TYPE_CHECKING:
    from collections.abc import Mapping

    from holdfast._engine.rpc import Status

_DOMAIN = "holdfast"
"""The ``domain`` of every ``ErrorInfo`` that a Holdfast node attaches."""
SILENCE = "no answer"
"""What is reported of an endpoint that has a copy of the call and says nothing."""
FOREIGN = "FOREIGN_CLUSTER"
"""The reason reported of an endpoint that belongs to another cluster."""

_HEADER_FIELDS = {"applied", "reach", *Header.__dataclass_fields__}


class Fate(enum.Enum):
    """What became of one copy."""

    REFUSED = enum.auto()
    """This copy changed nothing, and the node says why."""
    ELSEWHERE = enum.auto()
    """The node cannot carry calls out at present; this copy changed nothing."""
    UNKNOWN = enum.auto()
    """Nobody knows."""
    NOT_SENT = enum.auto()
    """This copy never left, or certainly never reached a node's code."""


class Reach(enum.Enum):
    """How far a refusal reaches, as the node says."""

    REQUEST = enum.auto()
    """Follows from the request alone: every copy of it is refused."""
    OUTCOME = enum.auto()
    """Decided when the write was applied and remembered under its seq, if it went through the
    log, as every resent copy does: every copy gets the same answer."""
    FORGOTTEN = enum.auto()
    """The session or the seq is gone from the cluster's memory: no copy will be answered again."""
    COPY = enum.auto()
    """About this copy alone: another one may fare differently."""


_FORGOTTEN = frozenset({"SESSION_EXPIRED", "UNKNOWN_SESSION", "STALE_SEQ"})
_REACHES = {reach.name.lower(): reach for reach in Reach}


@dataclass(frozen=True)
class Answer:
    """What one node said about one copy of a call that it did not carry out."""

    fate: Fate
    message: str
    reason: str | None = None
    """None if the node did not answer."""
    code: int = rpc.UNKNOWN
    fields: dict[str, str] = field(default_factory=dict)
    header: Header | None = None
    reach: Reach = Reach.COPY
    denial: AccessDenied | None = None
    """Why the copy was not sent, if only another credential can change that."""

    def in_foreign_cluster(self, message: str) -> Answer:
        """What it is worth from a node of another cluster, which did nothing in ours."""
        if self.fate == Fate.NOT_SENT:
            return replace(self, message=message, header=None)
        fate = Fate.ELSEWHERE if self.fate == Fate.REFUSED else self.fate
        return Answer(fate, message, FOREIGN)

    def error(self) -> Refused:
        """The error of a call that was refused with this."""
        reason = self.reason or ""
        return errors.refused(reason, self.code, self.message, self.fields, self.header)


def tells_of_lost_session(error: errors.HoldfastError) -> bool:
    """Whether a node does not know the session any more, of a write that may have been applied."""
    return any(attempt.reason in _FORGOTTEN for attempt in error.attempts)


def raise_if_all_denied(denials: Mapping[str, AccessDenied | None]) -> None:
    """Raises AccessDenied if the credential prevented a connection to each of these endpoints."""
    found = {address: denial for address, denial in sorted(denials.items()) if denial is not None}
    if not found or len(found) < len(denials):
        return
    address, first = next(iter(found.items()))
    message = f"{address} is not trusted: {first}" if first.reason == UNTRUSTED else str(first)
    error = AccessDenied(first.reason, message, first.fields)
    error.attempts = tuple(errors.Attempt(one, None, str(why)) for one, why in found.items())
    raise error


def read(status: Status) -> Answer:
    """Reads a status, from a node or from the connection on this side."""
    if not status.is_sent:
        return Answer(Fate.NOT_SENT, status.message)
    info = details.error_info(status.details) if status.details else None
    if info is None or info.domain != _DOMAIN:
        return _read_bare(status)
    header = _header(info.metadata)
    if info.metadata.get("applied") != "no":
        return Answer(Fate.UNKNOWN, status.message, info.reason, status.code, header=header)
    said = info.metadata.get("reach", _unsaid_reach(info.reason, status.code))
    if said == "node":
        return Answer(Fate.ELSEWHERE, status.message, info.reason, status.code, header=header)
    fields = {name: text for name, text in info.metadata.items() if name not in _HEADER_FIELDS}
    reach = _REACHES.get(said, Reach.COPY)
    return Answer(Fate.REFUSED, status.message, info.reason, status.code, fields, header, reach)


def _unsaid_reach(reason: str, code: int) -> str:
    """The reach that is safe to assume for a node of an older release, which names none."""
    if code == rpc.UNAVAILABLE or reason in ("OVERLOADED", "OTHER_CLUSTER"):
        return "node"
    if reason in _FORGOTTEN:
        return "forgotten"
    is_stored = code in (rpc.INVALID_ARGUMENT, rpc.NOT_FOUND, rpc.FAILED_PRECONDITION)
    return "outcome" if is_stored else "copy"


def _read_bare(status: Status) -> Answer:
    """A status without Holdfast's details: from the connection, or another kind of server."""
    if status.code == rpc.UNIMPLEMENTED:
        message = "the server does not support this call; is it a Holdfast node of this version?"
        return Answer(Fate.REFUSED, message, "UNIMPLEMENTED", status.code)
    # With these either side says that the time was up.
    is_late = status.code in (rpc.CANCELLED, rpc.DEADLINE_EXCEEDED)
    return Answer(Fate.UNKNOWN, SILENCE if is_late else status.message, code=status.code)


def _header(metadata: dict[str, str]) -> Header:
    def number(name: str) -> int:
        text = metadata.get(name, "")
        return int(text) if text.isdigit() else 0

    return Header(
        cluster_id=metadata.get("cluster_id", ""),
        node_id=number("node_id"),
        revision=number("revision"),
        term=number("term"),
        leader_id=number("leader_id"),
        leader_endpoint=metadata.get("leader_endpoint", ""),
    )
