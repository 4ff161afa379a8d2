"""Sends a request with *strict fields*, which no node may ignore, to its twin in ``Strict``.

An older node ignores the fields that it does not know, but refuses a method that it does not know.
"""

from __future__ import annotations

from dataclasses import replace
from operator import attrgetter, methodcaller
from typing import TYPE_CHECKING, Any, Callable

from holdfast._wire import calls
from holdfast.errors import Reason

if TYPE_CHECKING:
    from holdfast._call import Call
    from holdfast._engine.answer import Answer

TOO_OLD = frozenset({Reason.UNIMPLEMENTED, Reason.UPGRADE_PENDING})
"""The refusals of a twin by an older node, and by a node of a cluster that has one."""

_SERVICE = "/holdfast.v1.Strict/"
_OTHER_FIELDS: dict[type, Callable[[Any], object]] = {
    calls.SET_STATE.request: attrgetter("expire_ms"),
    calls.CREATE_STATE.request: attrgetter("expire_ms"),
    calls.EDIT_STATE.request: attrgetter("expire_ms"),
    calls.DELETE_STATE.request: methodcaller("HasField", "if_revision"),
    calls.LIST_STATE.request: attrgetter("prefix"),
    calls.IMPORT.request: lambda it: any(row.state.HasField("remaining_ms") for row in it.rows),
}
"""Whether a request sets a strict field other than ``fences``."""
_WITH_TWIN = frozenset(
    {
        *_OTHER_FIELDS,
        calls.COMMIT.request,
        calls.SAVE_OBJECTS.request,
        calls.COMMIT_UPLOAD.request,
        calls.REMOVE_OBJECTS.request,
        calls.REMOVE_OBJECT.request,
    }
)


def path_of(call: Call[Any, Any], request: object) -> str:
    """The method that a request goes to."""
    if call.request in _WITH_TWIN and (
        getattr(request, "fences", None) or has_other_fields(request)
    ):
        return _SERVICE + call.name
    return call.path


def has_other_fields(request: object) -> bool:
    """Whether a request needs a newer node for more than its fences."""
    is_set = _OTHER_FIELDS.get(type(request))
    return is_set is not None and bool(is_set(request))


def explained(said: Answer, path: str) -> Answer:
    """Gives a refusal in :data:`TOO_OLD` one reason and message, if the method is a new one."""
    if not path.startswith(_SERVICE) and path != calls.COMMIT_STATE.path:
        return said
    cause = "some node runs an older release, which does not know this call"
    reason = Reason.UPGRADE_PENDING.value
    return replace(said, reason=reason, message=f"{cause}; upgrade all nodes first")
