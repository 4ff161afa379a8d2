"""Store errors for GC3Pie."""

from __future__ import annotations

import gc3libs.exceptions

from holdfast import persistence


class LoadError(persistence.LoadError, gc3libs.exceptions.LoadError):
    """The store has no object with this id."""

    def __init__(self, id_: str, store: str, parent: str | None = None) -> None:
        self.id, self.store, self.parent = id_, store, parent
        # GC3Pie's constructor accepts only a message.
        Exception.__init__(self, id_, store, parent)


class ForeignId(LoadError):
    """The id belongs to another kind of store.

    For example, the URL of a session was changed, but its index still lists the old ids.
    """

    def __str__(self) -> str:
        return f"{super().__str__()}; the id belongs to another store"
