"""The interface between stores of Python objects and the backends that keep their records."""

from __future__ import annotations

import builtins
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Callable, Protocol

from holdfast.persistence.record import Record, Stored


@dataclass(frozen=True)
class Filter:
    """Selects objects; by default all."""

    class_name: str | None = None
    """Objects of this class; None for any class."""
    metadata: Mapping[str, str] = field(default_factory=dict)
    """Objects whose metadata contains all of these entries; up to 64."""

    def passes(self, class_name: str, metadata: Mapping[str, str]) -> bool:
        """Whether an object with this class and metadata matches."""
        is_of_class = self.class_name is None or self.class_name == class_name
        return is_of_class and self.metadata.items() <= metadata.items()


@dataclass(frozen=True)
class Head:
    """A record without its body."""

    id: int
    class_name: str
    metadata: dict[str, str]
    """Including reserved entries."""
    body_bytes: int


class Absent(Exception):
    """A backend has no record with this id. The store raises a ``LoadError`` in its place.

    Args:
        id_: The id of the record.
        parent: A record that refers to it; None for the root.
    """

    def __init__(self, id_: int, parent: int | None) -> None:
        super().__init__(id_, parent)
        self.id = id_
        self.parent = parent
        """A record that refers to it; None if the caller asked for this id."""


class Backend(Protocol):
    """Storage for records. ``ObjectStore(backend)`` makes a store of any object with these members.

    Only :meth:`missing` is optional. Threads that share a store may call its backend at the same
    time. Raise ``StoreUnavailable`` if the storage does not answer.
    """

    @property
    def name(self) -> str:
        """The name of the store in messages: its URI."""

    @property
    def identity(self) -> str:
        """Identifies the issuer of the ids, independent of the URI; known after the first call."""

    def lease(self, count: int) -> builtins.list[int]:
        """Returns this many ids that were never issued before. Ids are numbers of 16 digits."""

    def reserve(self, count: int) -> None:
        """Leases ids for later saves, if that makes them faster."""

    def put(self, records: builtins.list[tuple[int, Record]]) -> None:
        """Saves all records or none; the root is the last one.

        Raises:
            UnissuedId: One of the ids was never issued.
        """

    def fetch(self, root: int, is_here: Callable[[int], bool]) -> dict[int, Stored]:
        """Fetches a tree as it was at one moment, without objects that the caller has.

        Begin at ``root``, and follow the ``children`` of each object, except those for which
        ``is_here`` returns True. References may form cycles.
        :func:`~holdfast.persistence.record.split` makes a ``Stored`` from a record.

        Raises:
            Absent: One of its records does not exist.
        """

    def missing(self, ids: set[int]) -> set[int]:
        """Returns those of the ids that have no record.

        A save calls this for the unchanged children that it left out, and stores the missing ones
        again. Without this method, a child that another program has removed stays removed.
        """

    def remove(self, id_: int) -> None:
        """Removes a record if it exists."""

    def list(self, wanted: Filter) -> builtins.list[Head]:
        """Lists the matching records by rising id, as they were at one moment."""

    def heads(self, wanted: Filter) -> Iterator[Head]:
        """As :meth:`list`, one by one."""
