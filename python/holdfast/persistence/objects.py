"""The base class of the stores of Python objects, for any backend.

# Invariants
- A save is atomic, whatever its size; no reader sees a part of it. Everything is encoded and
  checked before anything is sent or written.
- An id is issued once: it is not issued again after a remove, a restart, a fork or the restore of a
  copy.
- While a program uses a loaded object, each load of its id returns this object, in all threads,
  until the cache is invalidated.
- A save stores every change in the object and its parts, whether or not they are flagged as
  changed. It passes over siblings only (``siblings.py``).
- A save that returns has also stored each unchanged part that another program had removed, if
  the backend has ``missing``.
"""

from __future__ import annotations

import builtins
import logging
import pickle
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Any, Callable

from blake3 import blake3

from holdfast._engine import arguments
from holdfast._engine.allowed import Allowed, first_refused
from holdfast.errors import Applied
from holdfast.persistence import ids
from holdfast.persistence.backend import Absent, Backend, Filter
from holdfast.persistence.envelope import Envelope, unwrapped, wrapped
from holdfast.persistence.errors import (
    DamagedObject,
    LoadError,
    StoreError,
    StoreUnavailable,
    UnissuedId,
    UnloadableObject,
    UnstorableObject,
)
from holdfast.persistence.family import Family, View
from holdfast.persistence.live import Live, Look, Written
from holdfast.persistence.persistable import Object, Persistable
from holdfast.persistence.pickling import (
    Parts,
    PickledByName,
    Plain,
    Unpickling,
    children_in,
    dump,
)
from holdfast.persistence.record import (
    CODEC,
    SIGNATURE,
    Encoded,
    Record,
    Stored,
    encoded,
    own_metadata,
)
from holdfast.persistence.store import Store
from holdfast.persistence.tree import children_first, no_collection
from holdfast.persistence.trust import Default, Signer, allow_in_environment, key_in_environment

log = logging.getLogger("holdfast.persistence")

_PICKLE = "pickle"
_NOTHING = object()
_SAVES_MAX = 16
"""The number of attempts to save objects whose parts another program keeps removing."""


@dataclass(frozen=True)
class Listed:
    """An object in a listing, without its body."""

    id: str
    class_name: str
    metadata: Mapping[str, str]
    """Its searchable metadata."""
    body_bytes: int
    """The size of its body in bytes, including 8 bytes for each child."""


class ObjectStore(Store):
    """A store of Python objects.

    A pickled store has the same settings, and its own connections, ids and loaded objects. It has
    the path of a credential file, but not the token. With a ``key``, only ``multiprocessing`` can
    pickle it.

    Args:
        backend: The storage for the records: a :class:`~holdfast.persistence.backend.Backend`.
        protocol: The protocol of ``pickle``, 2 or higher.
        key: A key to sign objects with. Objects without a valid signature are not loaded. None: no
            key. The default is the key in the file ``HOLDFAST_PICKLE_KEY_FILE``, or else None.
        allow: The names that pickles may use: ``package.module.Name``, or ``package.*`` for all
            classes of a package. Objects that use other names are neither loaded nor saved. None
            allows everything, so anybody who can write to the store can run code in programs that
            load from it. The default is the list in ``HOLDFAST_PICKLE_ALLOW``, or else None.
        extra_fields: Further searchable metadata: names, and functions that return the value for an
            object. An entry is omitted if its value is None, or if its function raises an
            exception, which is logged.

    Raises:
        UnusableKey: The key file cannot be read, or its key is shorter than 16 bytes.
    """

    def __init__(
        self,
        backend: Backend,
        *,
        protocol: int = pickle.HIGHEST_PROTOCOL,
        key: bytes | Default | None = Default.FROM_ENVIRONMENT,
        allow: Iterable[str] | Default | None = Default.FROM_ENVIRONMENT,
        extra_fields: Mapping[str, Callable[[Any], object]] | None = None,
    ) -> None:
        key = key_in_environment() if isinstance(key, Default) else key
        allow = allow_in_environment() if isinstance(allow, Default) else allow
        self._backend = backend
        self._protocol = protocol
        self._signer = None if key is None else Signer(key)
        self._allowed = None if allow is None else Allowed(allow)
        self._extra_fields = dict(extra_fields or {})
        self._live = Live()

    @property
    def name(self) -> str:
        """The name of the store in messages: its URI."""
        return self._backend.name

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.name!r})"

    def invalidate_cache(self) -> None:
        """Clears the cache of loaded objects: the next load of each object returns a new one."""
        self._live.forget_all()

    def save(self, obj: Any) -> str:
        """Saves an object and all objects that it refers to, atomically, and returns its id.

        Objects without an id get one, which they keep even if the save fails. Objects with an id
        are overwritten. A child that has not changed since this store saved or loaded it is not
        saved again, unless its attribute ``changed`` is set to True. The save passes over
        siblings: if it comes to an attribute with more than 16 stored objects, this one among them,
        it takes the others only if their ``changed``, or that of the attribute's owner, is True.
        An unchanged child that another program has removed is saved again, in a second step.

        An object that cannot carry an id, such as a list, gets a new id with each save, and each
        load returns a new copy of it. :meth:`replace` overwrites it.

        Raises:
            UnstorableObject: For example, it cannot be pickled. Nothing was sent or written.
            ObjectTooLarge: Nothing was sent or written.
            UnissuedId: Its id belongs to another store.
            StoreUnavailable: ``applied`` says whether it may have been saved.
        """
        id_: str = self._put([obj])[0].persistent_id
        return id_

    def save_all(self, objects: Iterable[Any]) -> builtins.list[str]:
        """As :meth:`save`, for several objects at once.

        Raises:
            StoreError: See :meth:`save`.
        """
        roots = list(objects)
        return [root.persistent_id for root in self._put(roots)] if roots else []

    def replace(self, id_: str, obj: Any) -> None:
        """As :meth:`save`, but stores a copy of the object under this id instead of its own.

        The id of the object does not change.

        Raises:
            StoreError: See :meth:`save`.
        """
        number = self._number(str(id_))
        if number is None:
            raise UnissuedId(str(id_), self.name)
        self._put([obj], number, self._class_in(str(id_)))

    def load(self, id_: str) -> Any:
        """Loads an object and all objects that it refers to, as they were at one moment.

        Objects that were loaded earlier and are still in use are returned as they are.

        Raises:
            LoadError: One of them does not exist.
            DamagedObject: One of them is damaged.
            UntrustedObject: One of them has no valid signature, or uses a name that is not allowed.
            UnloadableObject: One of them cannot be unpickled, for example because its class is
                missing.
            StoreUnavailable: Never means that an object does not exist.
        """
        text = str(id_)
        number = self._number(text)
        if number is None:
            raise self._load_error(text, None)
        root = self._load_tree(number, text)
        if text not in (root.persistent_id, str(number)):
            raise self._load_error(text, None)
        return unwrapped(root)

    def remove(self, id_: str) -> None:
        """Removes an object, but not its children. Succeeds if the object does not exist.

        Its id is not reused.

        Raises:
            StoreUnavailable: It may have been removed.
        """
        number = self._number(str(id_))
        if number is None:
            return
        ticket = self._live.ticket()
        with self._live.writing({number}):
            try:
                self._backend.remove(number)
            except BaseException:
                self._live.mark_unsaved({number})
                raise
            self._live.removed(number, ticket)

    def list(self, class_name: str | None = None, **metadata: str) -> builtins.list[str]:
        """Returns the ids of all matching objects, in order, as they were at one moment.

        Args:
            class_name: Only objects of this class.
            metadata: Only objects with these metadata entries, for example ``state="NEW"``.
        """
        heads = self._backend.list(_filter(class_name, metadata))
        return [self._text(head.id, head.class_name) for head in heads]

    def ids(self, class_name: str | None = None, **metadata: str) -> Iterator[str]:
        """As :meth:`list`, as an iterator, for stores with more objects than fit in memory.

        Raises:
            StoreUnavailable: May also be raised during iteration.
            ListingBrokenOff: The iteration cannot continue at the same revision.
        """
        return (listed.id for listed in self.records(class_name, **metadata))

    def records(self, class_name: str | None = None, **metadata: str) -> Iterator[Listed]:
        """As :meth:`ids`, with class, metadata and size of each object."""
        for head in self._backend.heads(_filter(class_name, metadata)):
            id_ = self._text(head.id, head.class_name)
            yield Listed(id_, head.class_name, own_metadata(head.metadata), head.body_bytes)

    def reserve(self, count: int) -> None:
        """Leases ids for later saves, which then need no call for them.

        Raises:
            StoreUnavailable: No ids were leased.
        """
        self._backend.reserve(count)

    # Methods that facades override.

    def is_child(self, obj: object) -> bool:
        """Whether an object is stored separately, under its own id."""
        return isinstance(obj, Persistable)

    def class_name(self, obj: Any) -> str:
        """The class name that is stored with an object."""
        return obj.class_name if type(obj) is Object else type(unwrapped(obj)).__name__

    def metadata(self, obj: Any) -> dict[str, object]:
        """The searchable metadata of an object, without extra fields."""
        return dict(obj.metadata) if type(obj) is Object else {}

    def _text(self, number: int, class_name: str) -> str:  # noqa: ARG002
        return str(number)

    def _number(self, text: str) -> int | None:
        return ids.parse(text)

    def _class_in(self, text: str) -> str | None:  # noqa: ARG002
        """The class name in an id, if ids contain one. Copies under this id keep it."""
        return None

    def _load_error(self, id_: str, parent: str | None) -> Exception:
        return LoadError(id_, self.name, parent)

    def is_flagged_when_loaded(self, obj: Any) -> bool:  # noqa: ARG002
        """Whether ``changed`` is True after an object was loaded."""
        return False

    def _own_flag(self, obj: Any) -> object:
        """The value of ``changed`` without regard to the object's parts; None if it has none."""
        return getattr(obj, "changed", None)

    # Saving.

    def _put(
        self,
        roots: builtins.list[Any],
        copy_to: int | None = None,
        class_name: str | None = None,
    ) -> builtins.list[Any]:
        """Saves objects and all objects that they refer to, atomically.

        Returns the roots, or the envelopes that carry their ids.

        Args:
            roots: The objects.
            copy_to: The id under which to store a copy of the first one, instead of its own id.
            class_name: The class name to store with the first one, instead of its own.
        """
        roots = [wrapped(root) for root in roots]
        first = roots[0]
        if copy_to == self.number_of(first):
            copy_to = None
        was_changed = getattr(first, "changed", False)
        for _ in range(_SAVES_MAX):
            with self._live.watching() as written:
                family = self._family(roots, is_copy=copy_to is not None)
                try:
                    if class_name is not None:
                        family.members[0].encoded.rename(class_name)
                    self._write(family, copy_to, written)
                    removed = self._removed_parts(family)
                except BaseException:
                    family.flag_again()
                    raise
            if not removed:
                if copy_to is not None and was_changed:
                    first.changed = True
                return roots
            family.flag_again()
            self._live.mark_unsaved(removed)
        raise StoreError(
            f"{self.name}: another program removed parts of the object during each of "
            f"{_SAVES_MAX} attempts to save it; save it again"
        )

    def _removed_parts(self, family: Family) -> set[int]:
        """The objects that a write has left out as unchanged, but that the store no longer has.

        Asked after the write, because a removal may come at any moment before it.
        """
        if not hasattr(self._backend, "missing"):
            return set()
        presumed = family.presumed()
        try:
            return self._backend.missing(presumed) if presumed else set()
        except StoreUnavailable as error:
            raise StoreUnavailable(error.store, error.waited, error.why, Applied.UNKNOWN) from error

    def _family(self, roots: builtins.list[Any], *, is_copy: bool) -> Family:
        """Encodes objects and their children, and assigns missing ids, but not to a copied root.

        Replaces each of the ``roots`` that turns out to refuse an id by its envelope.
        """
        while True:
            try:
                family = Family(roots, self)
            except UnstorableObject as error:
                cause = error.__cause__
                if isinstance(cause, PickledByName) and self._wrap(roots, cause.obj):
                    continue
                raise
            members = family.members[is_copy:]
            unnamed = [member for member in members if self.number_of(member.obj) is None]
            if not unnamed:
                return family
            try:
                fresh = self._backend.lease(len(unnamed))
                with self._live.lock:
                    for member, number in zip(unnamed, fresh):
                        # Another thread may be saving it at the same time.
                        if self.number_of(member.obj) is not None:
                            continue
                        try:
                            self.give_id(member.obj, number, member.encoded.class_name)
                        except UnstorableObject:
                            if not self._wrap(roots, member.obj):
                                raise
            finally:
                # They are encoded again, because the stored bytes contain the ids.
                family.flag_again()

    def _wrap(self, roots: builtins.list[Any], obj: Any) -> bool:
        """Replaces a root by its envelope. Returns False for a child, which needs its own id."""
        if self.is_child(obj):
            return False
        roots[:] = [Envelope(root) if root is obj else root for root in roots]
        return True

    def _write(self, family: Family, copy_to: int | None, written: Mapping[int, Written]) -> None:
        numbers = family.numbers(copy_to)
        records = family.records(numbers)
        members = dict(zip(numbers, family.members))
        with self._live.writing(set(numbers)):
            for number in numbers:
                # Another thread has saved a later state.
                if number in written and written[number].ticket > members[number].view.look.ticket:
                    del members[number]
            if not members:
                return
            try:
                self._backend.put([record for record in records if record[0] in members])
            except BaseException:
                self._live.mark_unsaved(set(numbers))
                raise
            saved = {number: (member.obj, member.view.look) for number, member in members.items()}
            if copy_to is not None and copy_to in saved:
                self._live.removed(copy_to, saved.pop(copy_to)[1].ticket)
                # Stored references to the first one now lead to the copy.
                saved = {
                    number: (obj, replace(look, digest=None))
                    for number, (obj, look) in saved.items()
                }
            self._live.saved(saved)

    def view(self, obj: Any) -> View:
        """Reads the current state of an object.

        Raises:
            UnstorableObject: It cannot be pickled.
            UnissuedId: It refers to an object of another store.
        """
        ticket = self._live.ticket()
        class_name = self.class_name(obj)
        payload, children, attributes = self.take_apart(obj)
        numbers = [self.number_of(child) for child in children]
        if None in numbers:
            return View(payload, children, attributes, Look(ticket, None))
        digest = blake3(repr((class_name, self.metadata(obj), numbers)).encode("utf-8", "replace"))
        look = Look(ticket, digest.update(payload).digest(), children=tuple(filter(None, numbers)))
        return View(payload, children, attributes, look)

    def take_apart(self, obj: Any) -> Parts:
        """Returns the bytes of an object and its children.

        Raises:
            UnstorableObject: It cannot be pickled.
        """
        if type(obj) is Object:
            # `bytes(n)` would produce n zero bytes.
            if obj.body is None or isinstance(obj.body, (str, int, float)):
                why = str(arguments.wrong("its body", obj.body, "bytes"))
                raise UnstorableObject(self.class_name(obj), why)
            children = list(obj.children)
            return Parts(bytes(obj.body), children, [children])
        try:
            return dump(obj, self.is_child, self._protocol)
        except Exception as error:
            raise self._unstorable(obj, error) from error

    def children_in(self, obj: Any, attribute: object) -> builtins.list[Any]:
        """The children that an object has in one attribute.

        Raises:
            UnstorableObject: It cannot be pickled.
        """
        try:
            return children_in(obj, attribute, self.is_child, self._protocol)
        except Exception as error:
            raise self._unstorable(obj, error) from error

    def _unstorable(self, obj: Any, error: Exception) -> UnstorableObject:
        return UnstorableObject(self.class_name(obj), f"{type(error).__name__}: {error}")

    def is_as_stored(self, obj: Any, view: View, *, is_flagged: bool) -> bool:
        """Whether an object has not changed since this store saved or loaded it."""
        number = self.number_of(obj)
        look = None if number is None else self._live.look(number, obj)
        if look is None or look.digest is None or (is_flagged and not look.is_flagged):
            return False
        return look.digest == view.look.digest

    def stored_children(self, obj: Any) -> builtins.list[Any]:
        """The children that an object had when this store last saved or loaded it."""
        number = self.number_of(obj)
        return [] if number is None else self._live.children(number, obj)

    def is_at_rest(self, obj: Any) -> bool:
        """Whether this store has certainly saved or loaded an object, and it is not flagged."""
        number = self.number_of(obj)
        look = None if number is None else self._live.look(number, obj)
        return look is not None and look.digest is not None and self._own_flag(obj) is False

    def encode(self, obj: Any, view: View) -> Encoded:
        """Encodes an object and checks it."""
        class_name = self.class_name(obj)
        ours = {} if self._signer is None else {SIGNATURE: Signer.UNSIGNED}
        if type(obj) is not Object:
            ours[CODEC] = _PICKLE
            refused = self._allowed and first_refused(view.payload, self._allowed, pickles=2)
            if refused:
                why = f"it uses {refused}, which is not allowed, so it could not be loaded again"
                raise UnstorableObject(class_name, why)
        metadata = self.metadata(obj)
        for name, value_of in self._extra_fields.items():
            try:
                metadata[name] = value_of(unwrapped(obj))
            except Exception as error:  # as GC3Pie documents it for its extra fields
                log.warning(
                    "cannot compute %s of %r: %s: %s", name, obj, type(error).__name__, error
                )
        texts = {name: str(value) for name, value in metadata.items() if value is not None}
        return encoded(class_name, texts, view.payload, len(view.children), ours)

    def number_of(self, obj: Any) -> int | None:
        """The number in an object's id; None if it has no id.

        Raises:
            UnissuedId: The id belongs to another store.
        """
        text = getattr(obj, "persistent_id", None)
        if text is None:
            return None
        number = self._number(str(text))
        if number is None:
            raise UnissuedId(str(text), self.name)
        return number

    def give_id(self, obj: Any, number: int, class_name: str) -> None:
        """Sets an object's id.

        Raises:
            UnstorableObject: The object does not accept the attribute.
        """
        id_ = self._text(number, class_name)
        old = getattr(obj, "persistent_id", None)
        try:
            obj.persistent_id = id_
        except (AttributeError, TypeError) as error:
            why = f"its id cannot be set: {error}"
            raise UnstorableObject(class_name, why) from error
        # `_id` is documented too, but the program may use that name for something else.
        own = getattr(obj, "_id", _NOTHING)
        if own is not _NOTHING and not (isinstance(own, str) and own == old):
            return
        try:
            obj._id = id_
        except (AttributeError, TypeError):
            log.debug("%s has no attribute _id", id_)

    def sign(self, number: int, record: Record) -> Record:
        """Signs a record that is stored under this id."""
        if self._signer is not None:
            record.metadata[SIGNATURE] = self._signer.sign(number, record)
        return record

    # Loading.

    def _load_tree(self, number: int, text: str) -> Any:
        with self._live.watching() as written:
            while True:
                root = self._live.shared(number)
                if root is not None:
                    return root
                held: dict[int, Any] = {}
                fetched = self._fetch(number, text, held)
                order = [fetched[id_] for id_ in children_first(fetched, number)]
                with no_collection():
                    self._make(order, held)
                    made = {stored.id: self._loaded(held[stored.id]) for stored in order}
                    if self._live.share(made, written):
                        return held[number]

    def _fetch(self, number: int, text: str, held: dict[int, Any]) -> dict[int, Stored]:
        """Fetches a tree without the objects that are in use, which are added to ``held``."""

        def is_here(id_: int) -> bool:
            found = self._live.shared(id_)
            if found is not None:
                held[id_] = found
            return found is not None

        try:
            fetched = self._backend.fetch(number, is_here)
        except Absent as absent:
            if absent.parent is None:
                raise self._load_error(text, None) from None
            raise self._load_error(str(absent.id), str(absent.parent)) from None
        if self._signer is not None:
            for stored in fetched.values():
                self._signer.check(stored.id, stored.record)
        return fetched

    def _make(self, order: builtins.list[Stored], made: dict[int, Any]) -> None:
        """Creates the objects, and adds them to ``made``."""
        unpicklings: builtins.list[Plain | Unpickling] = []
        for stored in order:
            unpickling = Plain(stored) if stored.codec == "" else self._unpickling(stored)
            with _of(stored):
                made[stored.id] = unpickling.make(made)
            unpicklings.append(unpickling)
        for stored, unpickling in zip(order, unpicklings):
            obj = made[stored.id]
            with _of(stored):
                unpickling.build()
                try:
                    self.give_id(obj, stored.id, stored.record.class_name)
                except UnstorableObject:
                    # `replace` sets no id, so it has not noticed that this object refuses one.
                    if self.is_child(obj):
                        raise
                    obj = made[stored.id] = Envelope(obj)
                    self.give_id(obj, stored.id, stored.record.class_name)
                if hasattr(obj, "changed"):
                    obj.changed = False

    def _loaded(self, obj: Any) -> tuple[Any, Look]:
        """Reads the state of a loaded object, so that changes can be detected later."""
        try:
            look = self.view(obj).look
        except Exception:  # its class may not support being saved
            look = Look(self._live.ticket(), None)
        if hasattr(obj, "changed") and self.is_flagged_when_loaded(obj):
            obj.changed = True
            look = replace(look, is_flagged=True)
        return obj, look

    def _unpickling(self, stored: Stored) -> Unpickling:
        if stored.codec != _PICKLE:
            how = f"its encoding, {stored.codec!r}, is unknown to this version"
            raise DamagedObject(f"object {stored.id}", how)
        return Unpickling(stored, self._allowed)


def _filter(class_name: str | None, metadata: Mapping[str, object]) -> Filter:
    return Filter(class_name, {name: str(value) for name, value in metadata.items()})


@contextmanager
def _of(stored: Stored) -> Iterator[None]:
    """Adds the object's id to errors that its class raises."""
    try:
        yield
    except StoreError:
        raise
    except Exception as error:
        raise UnloadableObject(str(stored.id), f"{type(error).__name__}: {error}") from error
