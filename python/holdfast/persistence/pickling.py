"""Converts Python objects to bytes and back.

# The form
Two pickles, one after the other: how to create the object (a callable and its arguments), and its
state. Both refer to separately stored objects by their index among the children, and to the object
itself by -1. So an object can be created before its children have their state. Objects may refer to
each other in cycles of any length, and nothing recurses from object to object.
"""

from __future__ import annotations

import copyreg
import io
import pickle
import sys
from collections.abc import Mapping
from typing import Any, Callable, NamedTuple

from holdfast._engine.allowed import Allowed, NotAllowedError, Unpickler
from holdfast.persistence.errors import DamagedObject, UntrustedObject
from holdfast.persistence.persistable import Object
from holdfast.persistence.record import Stored

_SELF = -1
"""Refers to the object itself."""
_VALUES = frozenset({type(None), bool, bytes, dict, float, int, list, set, str, tuple})
"""Types that are never stored separately. Most values are of these types, and inspecting each value
would take longer than pickling it."""


class Parts(NamedTuple):
    """An object split into its bytes and its children."""

    payload: bytes
    children: list[Any]
    """The separately stored objects that it refers to, in order."""
    attributes: list[object]
    """The values that were pickled for it."""


class PickledByName(TypeError):
    """An object is pickled by its name, so a load cannot give it an id."""

    def __init__(self, obj: object, name: str) -> None:
        super().__init__(f"it is pickled by its name, {name}")
        self.obj = obj


def dump(obj: object, is_child: Callable[[object], bool], protocol: int) -> Parts:
    """Pickles an object.

    Raises:
        PickledByName: It cannot be stored without an envelope.
        Exception: The error that prevents pickling.
    """
    reduce = copyreg.dispatch_table.get(type(obj))
    reduced = reduce(obj) if reduce else obj.__reduce_ex__(protocol)
    if isinstance(reduced, str):
        raise PickledByName(obj, reduced)
    # As documented for __reduce__, the elements after the arguments may be missing.
    parts: list[Any] = [*reduced, None, None, None, None]
    make, arguments, state, items, pairs, build = parts[:6]
    items = None if items is None else list(items)
    pairs = None if pairs is None else list(pairs)
    stream = io.BytesIO()
    pickler = _Pickler(stream, protocol, obj, is_child)
    pickler.dump((make, arguments))
    pickler.is_made = True
    pickler.dump((state, items, pairs, build))
    attributes = [items, pairs, *_attributes(state), *arguments]
    return Parts(stream.getvalue(), pickler.children, attributes)


def children_in(
    obj: object, attribute: object, is_child: Callable[[object], bool], protocol: int
) -> list[Any]:
    """The children that an object has in one of its :attr:`Parts.attributes`, at any depth."""
    pickler = _Pickler(io.BytesIO(), protocol, obj, is_child)
    pickler.is_made = True
    pickler.dump(attribute)
    return pickler.children


def _attributes(state: object) -> list[object]:
    """The values of the attributes in a state; a class with slots has two dicts of them."""
    parts = state if type(state) is tuple else (state,)
    return [one for part in parts for one in (part.values() if isinstance(part, dict) else [part])]


class Plain:
    """A plain object during a load; has the same methods as :class:`Unpickling`."""

    def __init__(self, stored: Stored) -> None:
        self._stored = stored
        self._others: Mapping[int, Any] = {}
        self._made = Object(stored.record.class_name, stored.payload, metadata=stored.metadata)

    def make(self, others: Mapping[int, Any]) -> Object:
        """Creates the object without its children."""
        self._others = others
        return self._made

    def build(self) -> None:
        """Sets the children."""
        self._made.children = [self._others[child] for child in self._stored.children]


class Unpickling:
    """An object during a load: it is created first, and gets its state later."""

    def __init__(self, stored: Stored, allowed: Allowed | None) -> None:
        self._stored = stored
        self._name = f"object {stored.id}"
        self._others: Mapping[int, Any] = {}
        self._made: Any = None
        self._is_made = False
        self._unpickler = _Unpickler(stored.payload, self._find, allowed)

    def make(self, others: Mapping[int, Any]) -> Any:
        """Creates the object without its state, from objects that exist already.

        Args:
            others: The existing objects, by their ids.

        Raises:
            UntrustedObject: It uses a name that is not allowed.
            DamagedObject: Its pickle is invalid.
            Exception: The error of its class.
        """
        self._others = others
        make, arguments = self._read(2)
        try:
            self._made = make(*arguments)
        except NotAllowedError as error:
            raise UntrustedObject(self._name, str(error)) from None
        self._is_made = True
        return self._made

    def build(self) -> None:
        """Sets the state of the object. All objects that it refers to exist.

        Raises:
            Exception: See :meth:`make`.
        """
        state, items, pairs, build = self._read(4)
        if items is not None:
            extend = getattr(self._made, "extend", None)
            if extend is not None:
                extend(items)
            else:
                for item in items:
                    self._made.append(item)
        for key, value in pairs or ():
            self._made[key] = value
        if state is None:
            return
        if build is not None:
            build(self._made, state)
        else:
            _set_state(self._made, state)

    def _read(self, count: int) -> tuple[Any, ...]:
        try:
            parts = self._unpickler.load()
        except NotAllowedError as error:
            raise UntrustedObject(self._name, str(error)) from None
        except (pickle.UnpicklingError, EOFError) as error:
            raise DamagedObject(self._name, f"its pickle is invalid: {error}") from error
        if not isinstance(parts, tuple) or len(parts) != count:
            raise DamagedObject(self._name, "its pickle has an unexpected form")
        return parts

    def _find(self, place: object) -> Any:
        if place == _SELF and self._is_made:
            return self._made
        children = self._stored.children
        if not isinstance(place, int) or not 0 <= place < len(children):
            raise pickle.UnpicklingError(f"it refers to child {place!r} of {len(children)}")
        try:
            return self._others[children[place]]
        except KeyError:
            how = f"it is created from object {children[place]}, which is created from it"
            raise pickle.UnpicklingError(how) from None


class _Pickler(pickle.Pickler):
    def __init__(
        self,
        stream: io.BytesIO,
        protocol: int,
        root: object,
        is_child: Callable[[object], bool],
    ) -> None:
        super().__init__(stream, protocol)
        self._root = root
        self._is_child = is_child
        self._places: dict[int, int] = {}
        self.is_made = False
        self.children: list[Any] = []

    def persistent_id(self, obj: object) -> int | None:
        if type(obj) in _VALUES:
            return None
        if obj is self._root:
            if not self.is_made:
                raise pickle.PicklingError("it is created from itself")
            return _SELF
        if not self._is_child(obj):
            return None
        place = self._places.setdefault(id(obj), len(self.children))
        if place == len(self.children):
            self.children.append(obj)
        return place


class _Unpickler(Unpickler):
    def __init__(self, data: bytes, find: Callable[[object], Any], allowed: Allowed | None) -> None:
        super().__init__(data, allowed)
        self._find = find

    def persistent_load(self, place: object) -> Any:
        return self._find(place)


def _set_state(made: Any, state: Any) -> None:
    """Does the same as ``pickle``: see ``object.__setstate__`` in Python's library reference."""
    set_state = getattr(made, "__setstate__", None)
    if set_state is not None:
        set_state(state)
        return
    slots = None
    if isinstance(state, tuple) and len(state) == 2:
        state, slots = state
    if state:
        attributes = made.__dict__
        for name, value in state.items():
            attributes[sys.intern(name) if type(name) is str else name] = value
    for name, value in (slots or {}).items():
        setattr(made, name, value)
