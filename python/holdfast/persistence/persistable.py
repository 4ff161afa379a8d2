"""The objects that can be stored."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any


class Persistable:
    """A mix-in for objects that are stored once under their own id, however often referenced.

    Any object that can be pickled can be saved, and its contents are pickled with it. Instances of
    this class inside it are not: they are stored separately, and other objects refer to them by
    their ids. They may refer to each other in cycles.

    The constructor passes its arguments on to the next base class. If there is none, it takes
    ``persistent_id`` from them, and ignores the others.

    Each instance is equal only to itself, so that sets and dict keys are the same after a load. Two
    copies of one object have the same id, but are not equal. In GC3Pie's class of this name, such
    copies are equal, and instances cannot be in sets.

    Stores use these attributes:

    - ``persistent_id``: the id, a string, after the first save. ``_id`` is the same, unless the
      object uses this name for something else.
    - ``changed``: True for a new object, False after each save and load. You need not set it: a
      store detects changes. If it is True, the object is saved again even if it has not changed.
    """

    changed: bool
    persistent_id: str

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        self.changed = True
        bases = type(self).__mro__
        if any("__init__" in vars(base) for base in bases[bases.index(Persistable) + 1 : -1]):
            super().__init__(*args, **kwargs)
        elif "persistent_id" in kwargs:
            self.persistent_id = kwargs["persistent_id"]


class Object(Persistable):
    """A plain object: a class, metadata, a body of bytes, and children of the same type.

    Clients in other languages can read and write such objects.
    """

    def __init__(
        self,
        class_name: str,
        body: bytes = b"",
        *,
        metadata: Mapping[str, str] | None = None,
        children: Iterable[Object] = (),
    ) -> None:
        super().__init__()
        self.class_name = class_name
        self.body = body
        self.metadata = dict(metadata or {})
        """Searchable metadata: up to 64 entries, 8 KiB in total; names must not begin with _."""
        self.children = list(children)
