"""The *grants* under which a program runs: those of ``holdfast lock`` and ``changesource claim``.

The commands list them in ``HOLDFAST_GRANTS``, outermost first. A write of a value or a variable
that has no fence *inherits* that of the innermost grant in its cluster and namespace.

Invariants:
- A lock counts only in the session of its command, so that a daemon can outlive it. That is decided
  at each write, because a daemon may make its client before it leaves the session.
- A malformed list is an error. Ignoring it would leave writes unfenced.
"""

from __future__ import annotations

import json
import os
import sys
from typing import TYPE_CHECKING, Any

from holdfast._records import dataclass
from holdfast._wire import calls, common_pb2
from holdfast.errors import BadRequest, Reason

if TYPE_CHECKING:
    from collections.abc import Sequence

    from holdfast._call import Req
    from holdfast.errors import StaleFence

VARIABLE = "HOLDFAST_GRANTS"
WRITES = frozenset(
    {calls.SET_STATE, calls.CREATE_STATE, calls.EDIT_STATE, calls.DELETE_STATE, calls.COMMIT}
)
"""The calls that inherit a fence."""


@dataclass(frozen=True)
class Grant:
    """A claim or a lock that an enclosing command holds."""

    cluster: str
    namespace: str
    name: str
    token: int
    source: int | None = None
    """The id of a claim's change source; None for a lock."""
    session: int | None = None
    """The session of a lock's command; None for a claim."""

    def fenced(self, request: Req) -> Req:
        """A copy of the request with this fence. The caller may send the original again."""
        copy: Any = type(request)()
        copy.CopyFrom(request)
        lock = self.name if self.source is None else None
        copy.fence.CopyFrom(
            common_pb2.Fence(changesource_id=self.source, token=self.token, lock=lock)
        )
        fenced: Req = copy
        return fenced

    def explained(self, refusal: StaleFence) -> StaleFence:
        """The refusal of this fence, with its origin."""
        origin = "lock" if self.source is None else "the claim of"
        message = f"{refusal.message}; the fence was inherited from {origin} {self.name}"
        return type(refusal)(refusal.reason, message, refusal.fields, refusal.header)


def from_environment() -> tuple[Grant, ...]:
    """The grants of this process, outermost first.

    Raises:
        BadRequest: the variable is malformed.
    """
    try:
        entries = json.loads(os.environ.get(VARIABLE) or "[]")
        if not isinstance(entries, list) or not all(isinstance(one, dict) for one in entries):
            raise ValueError("it is not a list of objects")
        return tuple(map(_parsed, entries))
    except (ValueError, RecursionError) as error:
        advice = "only `holdfast lock` and `holdfast changesource claim` should set it"
        raise BadRequest(
            Reason.BAD_REQUEST, f"{VARIABLE} is malformed: {error}; {advice}"
        ) from None


def innermost(grants: Sequence[Grant], cluster: str, namespace: str) -> Grant | None:
    """The grant whose fence a write inherits at this moment."""
    session = None if sys.platform == "win32" else os.getsid(0)
    place = (cluster, namespace or "default")
    for grant in reversed(grants):
        if (grant.cluster, grant.namespace) == place and grant.session in (None, session):
            return grant
    return None


def _parsed(entry: dict[str, object]) -> Grant:
    cluster, namespace, name = (_text(entry, key) for key in ("cluster", "namespace", "name"))
    kind, token, session = entry.get("kind"), _number(entry, "fence", 64), entry.get("session")
    if kind == "claim":
        return Grant(cluster, namespace, name, token, source=_number(entry, "source", 63))
    if kind != "lock":
        raise ValueError(f"a grant has the kind {kind!r}")
    if type(session) is not int:
        raise ValueError("a lock has no number in 'session'")
    return Grant(cluster, namespace, name, token, session=session)


def _text(entry: dict[str, object], key: str) -> str:
    value = entry.get(key)
    if not isinstance(value, str) or not value:
        raise ValueError(f"a grant has no text in {key!r}")
    return value


def _number(entry: dict[str, object], key: str, bits: int) -> int:
    text = _text(entry, key)
    if not (text.isascii() and text.isdigit() and 0 < int(text) < 1 << bits):
        raise ValueError(f"a grant has {text!r} in {key!r}")
    return int(text)
