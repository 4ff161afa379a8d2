"""The only objects that a save passes over: the siblings of the saved object.

A task often refers to its collection. Saving each of its tasks would then take quadratic time.

A *parent* has more than :data:`FEW` stored objects in one attribute, and the saved object or
another parent is among them. The others are *siblings*. A parent may also have each of them in a
stored wrapper.

Invariants:
- The parent itself and its other attributes are compared like any other object.
- A sibling is compared if it is new or flagged, or if the save reaches it in another way.
- When in doubt, an object is no sibling: that costs time, but loses no change.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Protocol

FEW = 16
"""An attribute with at most this many stored objects is always compared. References do not say
which way is up: a task's dict with its collection and its inputs looks like a small collection."""


class Relations(Protocol):
    """What a store knows about the references between objects."""

    def children_in(self, obj: Any, attribute: object) -> list[Any]:
        """The children that an object has in one attribute."""

    def stored_children(self, obj: Any) -> list[Any]:
        """The children that an object had when this store last saved or loaded it."""

    def is_at_rest(self, obj: Any) -> bool:
        """Whether this store has certainly saved or loaded an object, and it is not flagged."""


class Siblings:
    """Finds the siblings of the roots of one save."""

    def __init__(self, roots: Sequence[Any], relations: Relations) -> None:
        self._relations = relations
        self._roots = set(map(id, roots))
        # The roots and the parents found so far, each with the roots below it; all by identity.
        self._below = {root: {root} for root in self._roots}

    def without(self, obj: Any, children: list[Any], attributes: list[object]) -> list[Any]:
        """Returns the children of an object that the save has come to, without the siblings."""
        if len(children) <= FEW:
            return children
        passed: set[int] = set()
        needed: set[int] = set()
        for attribute in attributes:
            group = self._relations.children_in(obj, attribute)
            siblings = set(map(id, self._among(obj, group))) if len(group) > FEW else set()
            passed |= siblings
            needed |= set(map(id, group)) - siblings
        passed -= needed
        is_at_rest = self._relations.is_at_rest
        return [child for child in children if id(child) not in passed or not is_at_rest(child)]

    def _among(self, owner: Any, group: list[Any]) -> list[Any]:
        own, siblings = [one for one in group if id(one) in self._below], group
        if not own:
            own, siblings = self._unwrap(owner, group)
        roots = {root for one in own for root in self._below[id(one)]}
        if roots:
            self._below.setdefault(id(owner), set()).update(roots)
        # The parent of one root may be a part of another.
        return siblings if roots == self._roots else []

    def _unwrap(self, owner: Any, group: list[Any]) -> tuple[list[Any], list[Any]]:
        """The roots and parents inside a group's members, and the wrappers of their siblings.

        A member that refers to a root may be a part of that root. So another member counts only if
        it has the same form: it has another object of that class, which leads back to the group.
        """
        children = self._relations.stored_children
        pairs = [(outer, one) for outer in group for one in children(outer) if one is not owner]
        own = [one for _, one in pairs if id(one) in self._below]
        own_wrappers = {id(outer) for outer, one in pairs if id(one) in self._below}
        classes, members = set(map(type, own)), set(map(id, group))
        siblings = [
            outer
            for outer, one in pairs
            if type(one) in classes
            and id(outer) not in own_wrappers
            and id(one) not in members
            and any(back is owner or back is outer for back in children(one))
        ]
        return (own if siblings else []), siblings
