"""An object and all objects that it refers to, during a save.

The walk is breadth first and visits each object once, even in cycles; nothing here recurses. All
objects are encoded and checked before the first one gets an id. So if one of them cannot be stored,
nothing has been sent yet.

A child that has not changed since the store saved or loaded it is not saved again. The store
compares its bytes, so that programs need not mark changed objects.
The walk passes over the siblings of the saved objects only (``siblings.py``).
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from holdfast.persistence.errors import UnstorableObject
from holdfast.persistence.live import Look
from holdfast.persistence.record import Encoded, Record
from holdfast.persistence.siblings import Relations, Siblings


@dataclass(frozen=True)
class View:
    """The state of an object at one moment."""

    payload: bytes
    children: list[Any]
    attributes: list[object]
    look: Look


class Kind(Relations, Protocol):
    """The methods of a store that a save needs."""

    def view(self, obj: Any) -> View:
        """Reads the current state of an object."""

    def is_as_stored(self, obj: Any, view: View, *, is_flagged: bool) -> bool:
        """Whether an object has not changed since this store saved or loaded it."""

    def encode(self, obj: Any, view: View) -> Encoded:
        """Encodes an object and checks it."""

    def number_of(self, obj: Any) -> int | None:
        """The number in an object's id, if it has one."""

    def sign(self, number: int, record: Record) -> Record:
        """Signs a record that is stored under this id."""


@dataclass(frozen=True)
class Member:
    """An object to be saved."""

    obj: Any
    view: View
    encoded: Encoded


class Family:
    """The encoded objects of a save.

    Sets ``changed`` of all objects to False, so that other threads can set it again during the
    save. Call :meth:`flag_again` if the save fails.

    Args:
        roots: The objects to save, even if they have not changed.
        kind: The store.

    Raises:
        UnstorableObject: One of them cannot be pickled.
        ObjectTooLarge: One of them is too large.
    """

    def __init__(self, roots: Sequence[Any], kind: Kind) -> None:
        self._kind = kind
        self._flagged: list[Any] = []
        self.members: list[Member] = []
        """The roots first."""
        self._reached: list[Any] = []
        try:
            self._walk(roots)
        except BaseException:
            self.flag_again()
            raise

    def flag_again(self) -> None:
        """Sets ``changed`` back to True where it was True."""
        for obj in self._flagged:
            obj.changed = True

    def numbers(self, root: int | None) -> list[int]:
        """The numbers in the members' ids.

        Args:
            root: The number for the first member, if it is stored under another id.

        Raises:
            UnstorableObject: Two members have the same id.
        """
        numbers: list[int] = []
        taken: set[int] = set()
        for member in self.members:
            number = self._kind.number_of(member.obj) if numbers or root is None else root
            assert number is not None, "ids were assigned before"
            if number in taken:
                why = f"another object of the same tree has the same id, {number}"
                raise UnstorableObject(member.encoded.class_name, why)
            taken.add(number)
            numbers.append(number)
        return numbers

    def records(self, numbers: Sequence[int]) -> list[tuple[int, Record]]:
        """The records of the members under these numbers, with the first root at the end."""
        own = {id(member.obj): number for member, number in zip(self.members, numbers)}
        records = []
        for member, number in zip(self.members, numbers):
            children = []
            for child in member.view.children:
                referred = own.get(id(child)) or self._kind.number_of(child)
                assert referred is not None, "unchanged objects have an id"
                children.append(referred)
            records.append(
                (number, self._kind.sign(number, member.encoded.with_children(children)))
            )
        records.reverse()
        return records

    def presumed(self) -> set[int]:
        """The numbers of the objects that the save takes to be stored already."""
        own = {id(member.obj) for member in self.members}
        children = [child for member in self.members for child in member.view.children]
        others = {id(obj): obj for obj in self._reached + children if id(obj) not in own}
        return set(filter(None, map(self._kind.number_of, others.values())))

    def _walk(self, roots: Sequence[Any]) -> None:
        queue = self._reached = list(roots)
        seen = {id(obj) for obj in queue}
        siblings = Siblings(roots, self._kind)
        for place, obj in enumerate(queue):
            is_root = place < len(roots)
            # A GC3Pie collection at rest still reads as changed if one of its tasks does.
            is_at_rest = not is_root and self._kind.is_at_rest(obj)
            # Objects without this attribute are always saved.
            is_flagged = getattr(obj, "changed", None)
            if is_flagged:
                obj.changed = False
                self._flagged.append(obj)
            view = self._kind.view(obj)
            if is_root or not self._kind.is_as_stored(
                obj, view, is_flagged=is_flagged is not False and not is_at_rest
            ):
                self.members.append(Member(obj, view, self._kind.encode(obj, view)))
            children = view.children
            if is_at_rest:
                children = siblings.without(obj, children, view.attributes)
            for child in children:
                if id(child) not in seen:
                    seen.add(id(child))
                    queue.append(child)
