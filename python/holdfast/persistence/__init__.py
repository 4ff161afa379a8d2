"""Stores of Python objects: the same calls for a cluster and for a directory of files.

::

    from holdfast.persistence import Persistable, make_store

    class Job(Persistable):
        def __init__(self, command):
            super().__init__()
            self.command = command

    store = make_store("holdfast://127.0.0.1:7480,127.0.0.1:7490/jobs")
    id_ = store.save(Job("sleep 1"))
    assert store.load(id_).command == "sleep 1"

The calls are those documented for ``gc3libs.persistence.store``. They do not need GC3Pie; programs
that use GC3Pie import ``holdfast.gc3``.

``store`` defines the calls, and ``objects`` implements them. ``persistable`` has the storable
classes. ``family`` walks an object and its children during a save, and ``tree`` during a load.
``live`` shares the objects in use between threads. ``pickling`` converts objects to bytes,
``trust`` decides which bytes may be loaded, and ``record`` is the stored form. ``uri`` and
``registry`` map a URI to a store. ``files`` and ``cluster`` are the two kinds of store. ``copying``
copies objects between stores.
"""

from __future__ import annotations

from holdfast.persistence.cluster import ClusterStore
from holdfast.persistence.copying import copy_all
from holdfast.persistence.errors import (
    BadUri,
    DamagedObject,
    ListingBrokenOff,
    LoadError,
    NothingCopied,
    ObjectTooLarge,
    StoreError,
    StoreRefused,
    StoreUnavailable,
    UnissuedId,
    UnknownScheme,
    UnloadableObject,
    UnsteadyTree,
    UnstorableObject,
    UntrustedObject,
    UnusableKey,
)
from holdfast.persistence.files import FilesystemStore
from holdfast.persistence.objects import Listed
from holdfast.persistence.persistable import Object, Persistable
from holdfast.persistence.registry import make_store, register
from holdfast.persistence.store import Store
from holdfast.persistence.uri import Uri

__all__ = [
    "BadUri",
    "ClusterStore",
    "DamagedObject",
    "FilesystemStore",
    "Listed",
    "ListingBrokenOff",
    "LoadError",
    "NothingCopied",
    "Object",
    "ObjectTooLarge",
    "Persistable",
    "Store",
    "StoreError",
    "StoreRefused",
    "StoreUnavailable",
    "UnissuedId",
    "UnknownScheme",
    "UnloadableObject",
    "UnsteadyTree",
    "UnstorableObject",
    "UntrustedObject",
    "UnusableKey",
    "Uri",
    "copy_all",
    "make_store",
    "register",
]
