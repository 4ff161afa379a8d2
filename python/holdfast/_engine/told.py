"""Tracks the ids and revisions that a cluster has returned since it replaced another cluster.

Every cluster counts from 1 and programs hold plain ints, so an old id looks like a new one. A
client that has used only one cluster accepts any id. After that cluster is replaced, the client
accepts only ids that the new cluster has returned. It refuses others with ``OtherCluster``, and the
program must look them up again by name.

Two cases go undetected:
- An old id that the new cluster has also returned for something else. It is treated as the new id.
- An old revision, token or version next to valid ids. The cluster's comparison fails unless the
  values happen to be equal. Only a watch's start revision and the revisions that a commit of values
  expects are checked here: they must be within the range of revisions seen.

An id that the new cluster gave to another client or process is refused until this client has looked
it up.

The package's own state (leases, watches, copies of variables, ids in stores and connectors) needs
none of this. It records its cluster and is never used in another one.
"""

from __future__ import annotations

import functools
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Callable

from google.protobuf.message import Message

if TYPE_CHECKING:
    from google.protobuf.descriptor import Descriptor

IDS_MAX = 100_000
"""Most ids remembered, about 15 MB. Beyond that every id is accepted, because forgetting one would
refuse valid calls."""
_KINDS = {
    "object_id": "object",
    "after_object_id": "object",
    "state.object_id": "object",
    "master_id": "master",
    "masters.master_id": "master",
    "changesource_id": "change source",
    "fence.changesource_id": "change source",
    "changesources.changesource_id": "change source",
    "lease_id": "lease",
}
"""Maps the id fields of messages to the kind of id. A dotted name is a nested field of a request or
of a watch filter."""
_REVISIONS = ("revision", "mod_revision")

Id = tuple[str, int]
"""The kind of an id, and its number."""


def ids_of(request: Message) -> set[Id]:
    """The non-zero ids in a request, except those in lists."""
    return {(kind, id_) for get, kind in _fields(request.DESCRIPTOR) if (id_ := get(request))}


@functools.cache
def _fields(descriptor: Descriptor) -> list[tuple[Callable[[Any], int], str]]:
    present = descriptor.fields_by_name
    return [(attrgetter(at), kind) for at, kind in _KINDS.items() if at.split(".")[0] in present]


class Told:
    """The ids and the range of revisions that a cluster has returned."""

    def __init__(self) -> None:
        self._ids: set[Id] = set()
        self._oldest: int | None = None
        self._newest = 0

    def take_in(self, answer: Message) -> None:
        """Records the ids and revisions in an answer."""
        for field, value in answer.ListFields():
            if field.name in _KINDS:
                if len(self._ids) < IDS_MAX:
                    self._ids.add((_KINDS[field.name], value))
            elif field.name in _REVISIONS:
                self._oldest = min(value, self._oldest or value)
                self._newest = max(value, self._newest)
            # Stored objects have ids of another kind under the same name.
            elif field.message_type is not None and field.name != "stored_object_changed":
                for part in [value] if isinstance(value, Message) else value:
                    # A map yields its keys, and has no ids.
                    if isinstance(part, Message):
                        self.take_in(part)

    def has(self, ids: set[Id]) -> bool:
        """Whether the cluster has returned all of these ids."""
        return len(self._ids) >= IDS_MAX or ids <= self._ids

    def reaches(self, revision: int) -> bool:
        """Whether a revision is within the range seen, or directly after it."""
        return self._oldest is not None and self._oldest <= revision <= self._newest + 1
