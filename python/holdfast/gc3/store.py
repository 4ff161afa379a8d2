"""The store for GC3Pie.

# What GC3Pie does
GC3Pie 2.6.8 uses stores in some ways that its documentation does not mention:

- Its ``make_store`` hides the errors of constructors. So this constructor accepts any arguments,
  and the first call reports an invalid URL.
- Its URLs hold only one host and one port. Further nodes are in ``?peers=``.
- A session ignores all errors of a load, and later writes its index without the tasks that it could
  not load. This module makes GC3Pie ignore only the error that a task does not exist.
- It uses ``store.idfactory.reserve`` and ``store.url``, and writes the URL to disk.
- It looks up ids in dictionaries by their text, from an index or a command line. This fails for ids
  of its own stores, which hash differently. The ids of this store are plain strings.
"""

from __future__ import annotations

import pickle
from collections.abc import Iterable, Mapping
from typing import Any, Callable

import gc3libs
import gc3libs.persistence
import gc3libs.persistence.store
import gc3libs.workflow
from gc3libs.url import Url

from holdfast.gc3.errors import ForeignId, LoadError
from holdfast.persistence import ids, trust
from holdfast.persistence.cluster.location import Location
from holdfast.persistence.cluster.store import backend
from holdfast.persistence.errors import (
    BadUri,
    DamagedObject,
    StoreError,
    StoreRefused,
    StoreUnavailable,
    UnloadableObject,
    UnsteadyTree,
    UntrustedObject,
    UnusableKey,
)
from holdfast.persistence.objects import ObjectStore
from holdfast.persistence.persistable import Object
from holdfast.persistence.uri import Uri, hide_tokens

NOT_TO_BE_IGNORED = (
    BadUri,
    DamagedObject,
    ForeignId,
    StoreRefused,
    StoreUnavailable,
    UnloadableObject,
    UnsteadyTree,
    UntrustedObject,
    UnusableKey,
)
"""Errors after which a task still exists. A session that ignored them would lose the task."""


class HoldfastStore(ObjectStore, gc3libs.persistence.store.Store):
    """A store of GC3Pie's tasks and other objects on a cluster.

    While the cluster cannot be reached, calls wait. They raise
    :class:`~holdfast.persistence.StoreUnavailable` after 60 s without progress, or as the URL says.
    The constructor neither connects nor raises an error.

    An id is a string of the form ``Class.N``, where N has 16 digits. The cluster filters lists by
    state and extra fields: ``store.list(state="RUNNING")``.

    Args:
        url: ``holdfast://HOST:PORT/NAMESPACE?peers=HOST:PORT,…``, or ``holdfast+tls://…``; see
            :class:`~holdfast.persistence.ClusterStore`. It contains no secrets.
        protocol: The protocol of ``pickle``, 2 or higher.
        extra_fields: As for ``SqlStore``: columns or their names, and functions that return the
            value for an object.
        key: A key to sign objects with. Objects without a valid signature are not loaded. The
            default is the key in ``HOLDFAST_PICKLE_KEY_FILE``.
        allow: The names that pickles may use. The default is ``HOLDFAST_PICKLE_ALLOW``, or else all
            names.
        foreign: Arguments of other stores, which are ignored.
    """

    def __init__(
        self,
        url: str | Url,
        *_: object,
        protocol: int = pickle.HIGHEST_PROTOCOL,
        extra_fields: Mapping[Any, Callable[[Any], object]] | None = None,
        key: bytes | None = None,
        allow: Iterable[str] | None = None,
        **foreign: object,  # noqa: ARG002
    ) -> None:
        shown = hide_tokens(str(url))
        if shown != str(url):
            # A session writes the URL to disk before the first call reports it.
            url = shown
        found: Location | StoreError
        try:
            found = Location.of(Uri.parse(str(url)))
            key = trust.key_in_environment() if key is None else key
        except StoreError as error:
            found = error
        fields = {
            getattr(column, "name", column): of for column, of in (extra_fields or {}).items()
        }
        super().__init__(
            backend(str(url).partition("?")[0], found),
            protocol=protocol,
            key=key,
            allow=trust.allow_in_environment() if allow is None else allow,
            extra_fields=fields,
        )
        self.url = url
        self.idfactory = _Ids(self)

    def is_child(self, obj: object) -> bool:
        """Whether an object is stored separately: true for either ``Persistable`` class."""
        return isinstance(obj, gc3libs.persistence.Persistable) or super().is_child(obj)

    def metadata(self, obj: Any) -> dict[str, object]:
        """The searchable metadata of an object: the state of a task."""
        execution = getattr(obj, "execution", None)
        state = getattr(execution, "state", None)
        found = super().metadata(obj)
        return found if state is None or type(obj) is Object else {**found, "state": state}

    def is_flagged_when_loaded(self, obj: Any) -> bool:
        """Whether ``changed`` is True after a load, as with GC3Pie's own stores."""
        # A pickled task is marked as unchanged. Collections of tasks have a property instead.
        return not isinstance(obj, gc3libs.Task) or hasattr(type(obj), "changed")

    def _own_flag(self, obj: Any) -> object:
        # The property of a collection checks each of its tasks.
        if getattr(type(obj), "changed", None) is gc3libs.workflow.TaskCollection.changed:
            return getattr(obj, "_changed", None)
        return super()._own_flag(obj)

    def _text(self, number: int, class_name: str) -> str:
        return f"{class_name}.{number}"

    def _number(self, text: str) -> int | None:
        return ids.parse(text.rpartition(".")[2])

    def _class_in(self, text: str) -> str | None:
        return text.rpartition(".")[0] or None

    def _load_error(self, id_: str, parent: str | None) -> Exception:
        return (LoadError if self.may_have(id_) else ForeignId)(id_, self.name, parent)

    def may_have(self, id_: str) -> bool:
        """Whether an id has the form of this store's ids."""
        return self._number(id_) is not None

    def is_same(self, other: HoldfastStore) -> bool:
        """Whether both stores use the same cluster and namespace. Each must have made a call."""
        return self._backend.identity == other._backend.identity


class _Ids:
    """The part of GC3Pie's id factories that scripts use before they save many new tasks."""

    def __init__(self, store: HoldfastStore) -> None:
        self._store = store

    def reserve(self, n: int) -> None:
        """Leases ids for later saves.

        Raises:
            StoreUnavailable: No ids were leased.
        """
        self._store.reserve(n)


def register() -> None:
    """Registers the store with GC3Pie, and keeps sessions from losing tasks."""
    gc3libs.persistence.store.register("holdfast", HoldfastStore)
    gc3libs.persistence.store.register("holdfast+tls", HoldfastStore)
    # GC3Pie compares names in lower case.
    gc3libs.UNIGNORE_ERRORS.update(error.__name__.lower() for error in NOT_TO_BE_IGNORED)
