"""A node's answer to one attempt of a call, and what it implies for the other attempts.

This is the inverse of the node's map from refusals to gRPC statuses.

Invariants:
- An answer is definite only if its status has Holdfast's ``ErrorInfo`` with ``applied = no``, or is
  UNIMPLEMENTED (the server has no such method). Anything else, such as a broken connection, leaves
  the attempt's outcome unknown.
- Nothing is guessed from message texts.
"""

from __future__ import annotations

import enum
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from holdfast import errors
from holdfast._engine import details, rpc
from holdfast.errors import AccessDenied, Header, Reason, Refused

if TYPE_CHECKING:
    from collections.abc import Mapping

    from holdfast._engine.rpc import Status

_DOMAIN = "holdfast"
"""The ``domain`` of every ``ErrorInfo`` that a Holdfast node attaches."""
SILENCE = "no answer"
"""The message for an endpoint that does not answer an attempt."""
FOREIGN = Reason.FOREIGN_CLUSTER.value
"""The reason for an endpoint that belongs to another cluster."""

_HEADER_FIELDS = {"applied", "reach", *Header.__dataclass_fields__}


class Fate(enum.Enum):
    """The outcome of one attempt."""

    REFUSED = enum.auto()
    """The attempt changed nothing, and the node says why."""
    ELSEWHERE = enum.auto()
    """The node cannot serve calls right now. The attempt changed nothing."""
    UNKNOWN = enum.auto()
    """The attempt may or may not have been applied."""
    NOT_SENT = enum.auto()
    """The attempt was never sent, or certainly never reached a node's code."""


class Reach(enum.Enum):
    """Which attempts a refusal applies to, according to the node."""

    REQUEST = enum.auto()
    """The request itself is the cause, so every attempt is refused."""
    OUTCOME = enum.auto()
    """The refusal was decided when the write was applied. If the write went through the log, as
    every resent attempt does, the refusal is stored under its seq and every attempt gets the same
    answer."""
    FORGOTTEN = enum.auto()
    """The cluster has forgotten the session or the seq. No further attempt will be answered."""
    COPY = enum.auto()
    """Only this attempt. Another one may succeed."""


_FORGOTTEN = frozenset({Reason.SESSION_EXPIRED, Reason.UNKNOWN_SESSION, Reason.STALE_SEQ})
_REACHES = {reach.name.lower(): reach for reach in Reach}


@dataclass(frozen=True)
class Answer:
    """A node's answer to an attempt that it did not carry out."""

    fate: Fate
    message: str
    reason: str | None = None
    """None if the node did not answer."""
    code: int = rpc.UNKNOWN
    fields: dict[str, str] = field(default_factory=dict)
    header: Header | None = None
    reach: Reach = Reach.COPY
    denial: AccessDenied | None = None
    """Why the attempt was not sent, if only a different credential can fix that."""

    def in_foreign_cluster(self, message: str) -> Answer:
        """Reinterprets an answer from a node of another cluster, which cannot affect ours."""
        if self.fate == Fate.NOT_SENT:
            return replace(self, message=message, header=None)
        fate = Fate.ELSEWHERE if self.fate == Fate.REFUSED else self.fate
        return Answer(fate, message, FOREIGN)

    def error(self) -> Refused:
        """Converts this refusal to an exception."""
        reason = self.reason or ""
        return errors.refused(reason, self.code, self.message, self.fields, self.header)


def tells_of_lost_session(error: errors.HoldfastError) -> bool:
    """Whether a node has forgotten the session of a write that may have been applied."""
    return any(attempt.reason in _FORGOTTEN for attempt in error.attempts)


def raise_if_all_denied(denials: Mapping[str, AccessDenied | None]) -> None:
    """Raises AccessDenied if the credential prevented a connection to each of these endpoints."""
    found = {address: denial for address, denial in sorted(denials.items()) if denial is not None}
    if not found or len(found) < len(denials):
        return
    address, first = next(iter(found.items()))
    message = (
        f"{address} is not trusted: {first}" if first.reason == Reason.UNTRUSTED else str(first)
    )
    error = AccessDenied(first.reason, message, first.fields)
    error.attempts = tuple(errors.Attempt(one, None, str(why)) for one, why in found.items())
    raise error


def read(status: Status) -> Answer:
    """Parses a status from a node or from the local connection."""
    if not status.is_sent:
        return Answer(Fate.NOT_SENT, status.message)
    info = details.error_info(status.details) if status.details else None
    if info is None or info.domain != _DOMAIN:
        return _read_bare(status)
    header = _header(info.metadata)
    if info.metadata.get("applied") != "no":
        return Answer(Fate.UNKNOWN, status.message, info.reason, status.code, header=header)
    said = info.metadata.get("reach", "copy")
    if said == "node":
        return Answer(Fate.ELSEWHERE, status.message, info.reason, status.code, header=header)
    fields = {name: text for name, text in info.metadata.items() if name not in _HEADER_FIELDS}
    reach = _REACHES.get(said, Reach.COPY)
    return Answer(Fate.REFUSED, status.message, info.reason, status.code, fields, header, reach)


def _read_bare(status: Status) -> Answer:
    """Parses a status without Holdfast's details, from the connection or another kind of server."""
    if status.code == rpc.UNIMPLEMENTED:
        message = "the server does not support this call; is it a Holdfast node of this version?"
        return Answer(Fate.REFUSED, message, Reason.UNIMPLEMENTED.value, status.code)
    # Either side uses these codes to report a time-out.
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
