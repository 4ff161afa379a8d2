"""The feature level that a request needs, and the levels that clusters have told.

A node of level 7 ignores the fields that it does not know, and also the level that a request names.

Invariants:
- A request that needs a level goes only to a cluster that has told this level.
- A level is known for each cluster id, because a restore can lower it. Under one id it never falls.
"""

from __future__ import annotations

import functools
from operator import attrgetter, methodcaller
from typing import TYPE_CHECKING, Any, Callable

from holdfast._wire import calls
from holdfast.errors import Header, Reason, Refused

if TYPE_CHECKING:
    from holdfast._wire.call import Call
    from holdfast._wire.common_pb2 import ResponseHeader

KNOWN = 8
"""The highest level that the client uses."""
FENCE_NAMESPACES = 8
"""A fence can name its namespace and its cluster."""
ADDS = 8
"""A step of a commit can add, and can keep a lifetime."""
PREFIX_DELETES = 8
"""Values can be deleted by prefix."""
OBJECT_FILTERS = 8
"""A watch can follow an object by its name, and tells of its drop."""
GONE_WINNERS = 8
"""A node that supports this level tells a create that the value which it lost to is gone."""
_PLAIN_METHODS = 8
"""The plain methods take all fields. Below it, they refuse those that have a twin in ``Strict``."""

_STRICT_FIELDS: dict[type, Callable[[Any], object]] = {
    calls.SET_STATE.request: attrgetter("expire_ms"),
    calls.CREATE_STATE.request: attrgetter("expire_ms"),
    calls.EDIT_STATE.request: attrgetter("expire_ms"),
    calls.DELETE_STATE.request: methodcaller("HasField", "if_revision"),
    calls.LIST_STATE.request: attrgetter("prefix"),
    calls.IMPORT.request: lambda it: any(row.state.HasField("remaining_ms") for row in it.rows),
    calls.COMMIT.request: attrgetter("fences"),
    calls.SAVE_OBJECTS.request: attrgetter("fences"),
    calls.COMMIT_UPLOAD.request: attrgetter("fences"),
    calls.REMOVE_OBJECTS.request: attrgetter("fences"),
    calls.REMOVE_OBJECT.request: attrgetter("fences"),
}
"""The requests with a twin, and whether one needs it. Any of them does if it has ``fences``."""


def needed(request: Any) -> int:
    """The level that a request needs; 0 if every supported cluster can serve it."""
    kind: Any = type(request)
    if kind is calls.DELETE_STATE_PREFIX.request:
        return PREFIX_DELETES
    if kind is calls.COMMIT_STATE.request and any(
        step.WhichOneof("step") in ("add", "put_keeping_lifetime") for step in request.steps
    ):
        return ADDS
    has_list, has_one = _fence_fields(kind)
    if has_list and request.fences and any(it.namespace or it.cluster_id for it in request.fences):
        return FENCE_NAMESPACES
    if has_one and request.HasField("fence"):
        return FENCE_NAMESPACES if request.fence.namespace or request.fence.cluster_id else 0
    return 0


@functools.cache
def _fence_fields(kind: Any) -> tuple[bool, bool]:
    """Whether a kind of request has ``fences``, and ``fence``. A failing ``getattr`` is slow."""
    fields = kind.DESCRIPTOR.fields_by_name
    return "fences" in fields, "fence" in fields


def upgrade_pending(header: ResponseHeader) -> Refused:
    """The refusal that a node gives if its cluster's level is too low."""
    cause = "some node runs an older release, which does not know this call"
    message = f"{cause}; upgrade all nodes first"
    return Refused(Reason.UPGRADE_PENDING, message, None, Header.of(header))


class Levels:
    """The levels that clusters have told a client. Loop thread only."""

    def __init__(self) -> None:
        self._told: dict[str, int] = {}

    def note(self, header: ResponseHeader) -> None:
        """Records the level in a response of the client's cluster."""
        if self._told.get(header.cluster_id, 0) < KNOWN:
            self._told[header.cluster_id] = max(self.of(header.cluster_id), header.cluster_level)

    def of(self, cluster: str) -> int:
        """The highest level that a cluster has told; 0 if it has told none."""
        return self._told.get(cluster, 0)

    def path(self, call: Call[Any, Any], request: Any, cluster: str) -> str:
        """The method that a request goes to in this cluster."""
        if self._told.get(cluster, 0) < _PLAIN_METHODS:
            is_strict = _STRICT_FIELDS.get(call.request)
            if is_strict and (is_strict(request) or getattr(request, "fences", None)):
                return f"/holdfast.v1.Strict/{call.name}"
        return call.path
