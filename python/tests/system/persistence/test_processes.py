"""Stores in other processes and in signal handlers, and arguments of wrong types."""

# guarantee: fork-and-signal-safety

from __future__ import annotations

import pickle
import threading
from multiprocessing.reduction import ForkingPickler

import pytest

from holdfast import persistence
from holdfast.persistence import Object, UnstorableObject
from holdfast.persistence import store as documented
from tests.quick.persistence.classes import Job
from tests.support.scale import HANG

KEY = b"sixteen bytes or more"


def test_module_has_the_names_that_gc3pie_documents():
    for name in ("Persistable", "Store", "make_store", "register"):
        assert getattr(documented, name) is getattr(persistence, name)


# guarantee: unique-object-ids
def test_pickled_store_has_the_objects_but_other_ids(open_store):
    store = open_store()
    first = store.save(Job("first"))
    loaded = store.load(first)
    copy = pickle.loads(pickle.dumps(store))
    assert copy.load(first).command == "first"
    assert copy.load(first) is not loaded
    assert len({first, store.save(Job()), copy.save(Job())}) == 3


def test_key_is_pickled_only_for_the_processes_of_the_program(open_store):
    store = open_store(key=KEY)
    copy = pickle.loads(ForkingPickler.dumps(store))
    assert store.load(copy.save(Job("signed"))).command == "signed"
    with pytest.raises(TypeError, match="would contain the key"):
        pickle.dumps(store)
    with pytest.raises(UnstorableObject, match="would contain the key"):
        store.save(Job("knows its store", store))


# As a signal handler would.
def test_call_inside_a_call_that_has_locked_the_directory_raises(open_files):
    store = open_files()
    id_ = store.save(Job("saved"))
    with store._backend._directory.writing(), pytest.raises(RuntimeError, match="reentrant"):
        open_files().load(id_)
    assert open_files().load(id_).command == "saved"


def test_save_whose_clean_up_was_interrupted_holds_no_other_thread_up(open_files):
    class Interrupted(dict):
        def __delitem__(self, _):
            raise KeyboardInterrupt

    store, job = open_files(), Job("saved")
    process = store._live._process.get()
    process.writers = Interrupted()
    with pytest.raises(KeyboardInterrupt):
        store.save(job)
    process.writers = dict(process.writers)
    other = threading.Thread(target=store.remove, args=[job.persistent_id], daemon=True)
    other.start()
    other.join(HANG)
    assert store.list() == []


def test_wrong_types_are_named(open_files):
    with pytest.raises(TypeError, match="key is of type str; it must be bytes"):
        open_files(key="text")
    for body in ("text", 5):
        with pytest.raises(UnstorableObject, match=f"body is of type {type(body).__name__}"):
            open_files().save(Object("Plain", body))
