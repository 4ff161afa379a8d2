"""Errors of stores; the same as ``holdfast_client::persistence::Error`` in Rust.

An unreachable store never reports that an object does not exist: only :class:`LoadError` means
that. Errors of the file system are :class:`OSError`.

``StoreError``
    ``LoadError``          the store has no object with this id
    ``StoreUnavailable``   the store could not be reached within the timeout
    ``ListingBrokenOff``   a listing broke off half-way, and the store has changed since
    ``StoreRefused``       the cluster refused the call; nothing changed
    ``DamagedObject``      a stored object or file is damaged
    ``UnloadableObject``   an object cannot be unpickled, for example because its class is missing
    ``UntrustedObject``    an object has no valid signature, or uses a class that is not allowed
    ``UnsteadyTree``       other callers kept changing the objects during a load
    ``UnstorableObject``   an object cannot be stored; nothing was sent or written
    ``ObjectTooLarge``     something exceeds its limit; nothing was sent or written
    ``UnissuedId``         the store never issued the id of an object to be saved
    ``NothingCopied``      there is nothing to copy, or the copies are missing
    ``UnknownScheme``      no store is registered for the scheme of a URI
    ``BadUri``             the URI does not name a store
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from holdfast.errors import Applied, HoldfastError

if TYPE_CHECKING:
    from collections.abc import Iterable

__all__ = [
    "BadUri",
    "DamagedObject",
    "ListingBrokenOff",
    "LoadError",
    "NothingCopied",
    "ObjectTooLarge",
    "StoreError",
    "StoreRefused",
    "StoreUnavailable",
    "UnissuedId",
    "UnknownScheme",
    "UnloadableObject",
    "UnsteadyTree",
    "UnstorableObject",
    "UntrustedObject",
]


class StoreError(HoldfastError):
    """The base class of all errors of stores."""


class LoadError(StoreError):
    """The store has no object with this id."""

    def __init__(self, id_: str, store: str, parent: str | None = None) -> None:
        self.id = id_
        self.store = store
        self.parent = parent
        """The object that refers to it; None if the caller asked for this id."""
        super().__init__(id_, store, parent)

    def __str__(self) -> str:
        of_parent = f", which {self.parent} refers to" if self.parent else ""
        return f"load error: {self.store} has no object {self.id}{of_parent}"


class StoreUnavailable(StoreError):
    """The store could not be reached within the timeout.

    Never means that an object does not exist. ``applied`` says whether a write may have been
    applied. Saving the same objects again is safe: they keep their ids.
    """

    def __init__(self, store: str, waited: float, why: str, applied: Applied = Applied.NO) -> None:
        self.store = store
        self.waited = waited
        """How long the call waited, in seconds."""
        self.why = why
        """What happened at each host."""
        self.applied = applied
        super().__init__(store, waited, why, applied)

    def __str__(self) -> str:
        return (
            f"store unavailable: {self.store} did not answer within {self.waited:.1f} s: {self.why}"
        )


class ListingBrokenOff(StoreError):
    """A listing broke off half-way and could not continue, because the store has changed since.

    The items returned so far are correct for their revision; list again.
    """

    def __init__(self, store: str, handed_out: int, why: str) -> None:
        self.store = store
        self.handed_out = handed_out
        """The number of objects returned so far."""
        self.why = why
        """Why the listing broke off."""
        super().__init__(store, handed_out, why)

    def __str__(self) -> str:
        objects = "object" if self.handed_out == 1 else "objects"
        return (
            f"the listing of {self.store} broke off after {self.handed_out} {objects}, "
            f"and the store has changed since; list again: {self.why}"
        )


class StoreRefused(StoreError):
    """The cluster refused the call; nothing changed."""

    def __init__(self, store: str, reason: str, message: str) -> None:
        self.store = store
        self.reason = reason
        self.message = message
        super().__init__(store, reason, message)

    def __str__(self) -> str:
        return f"{self.store}: {self.message}"


class DamagedObject(StoreError):
    """A stored object or file is damaged."""

    def __init__(self, what: str, how: str) -> None:
        self.what = what
        """The object or file."""
        self.how = how
        """What is wrong with it."""
        super().__init__(what, how)

    def __str__(self) -> str:
        return f"{self.what} is damaged: {self.how}"


class UnloadableObject(StoreError):
    """An object cannot be unpickled, for example because its class is missing."""

    def __init__(self, id_: str, why: str) -> None:
        self.id = id_
        self.why = why
        super().__init__(id_, why)

    def __str__(self) -> str:
        return f"cannot load object {self.id}: {self.why}"


class UntrustedObject(StoreError):
    """An object has no valid signature, or uses a class that is not allowed."""

    def __init__(self, what: str, why: str) -> None:
        self.what = what
        self.why = why
        super().__init__(what, why)

    def __str__(self) -> str:
        return f"refused to load {self.what}: {self.why}"


class UnusableKey(StoreError):
    """The file with the signing key cannot be used."""

    def __init__(self, path: str, why: str) -> None:
        self.path = path
        self.why = why
        super().__init__(path, why)

    def __str__(self) -> str:
        return f"cannot use the signing key in {self.path}: {self.why}"


class UnsteadyTree(StoreError):
    """Other callers kept changing the objects of a tree while it was being loaded."""

    def __init__(self, id_: str, tries: int) -> None:
        self.id = id_
        self.tries = tries
        super().__init__(id_, tries)

    def __str__(self) -> str:
        return (
            f"the objects below {self.id} changed during each of {self.tries} attempts to load "
            "them; load it again"
        )


class UnstorableObject(StoreError, TypeError):
    """The object cannot be stored; nothing was sent or written."""

    def __init__(self, class_name: str, why: str) -> None:
        self.class_name = class_name
        self.why = why
        super().__init__(class_name, why)

    def __str__(self) -> str:
        return f"cannot store an object of class {self.class_name!r}: {self.why}"


class ObjectTooLarge(StoreError, ValueError):
    """Something exceeds its limit; nothing was sent or written."""

    def __init__(self, what: str, actual: int, allowed: int) -> None:
        self.what = what
        self.actual = actual
        self.allowed = allowed
        super().__init__(what, actual, allowed)

    def __str__(self) -> str:
        return f"{self.what} {self.actual:,}; the limit is {self.allowed:,}"


class UnissuedId(StoreError):
    """The store never issued the id of an object to be saved."""

    def __init__(self, id_: str, store: str) -> None:
        self.id = id_
        self.store = store
        super().__init__(id_, store)

    def __str__(self) -> str:
        return (
            f"{self.store} never issued id {self.id}: the object belongs to another store. "
            "To copy all objects of that store, use holdfast.persistence.copy_all; to save this "
            "one under a new id, delete its attribute persistent_id"
        )


class NothingCopied(StoreError):
    """There is nothing to copy from one store to another, or the copies are missing."""

    def __init__(self, target: str, why: str) -> None:
        self.target = target
        self.why = why
        super().__init__(target, why)

    def __str__(self) -> str:
        return f"nothing was copied to {self.target}: {self.why}"


class UnknownScheme(StoreError, ValueError):
    """No store is registered for the scheme of a URI."""

    def __init__(self, scheme: str, uri: str, known: Iterable[str]) -> None:
        self.scheme = scheme
        self.uri = uri
        self.known = sorted(known)
        """The schemes that are registered."""
        super().__init__(scheme, uri, self.known)

    def __str__(self) -> str:
        known = ", ".join(self.known)
        return f"unknown scheme {self.scheme!r} in {self.uri!r}; known schemes: {known}"


class BadUri(StoreError, ValueError):
    """The URI does not name a store."""

    def __init__(self, uri: str, why: str) -> None:
        self.uri = uri
        self.why = why
        super().__init__(uri, why)

    def __str__(self) -> str:
        return f"{self.uri!r} does not name a store: {self.why}"
