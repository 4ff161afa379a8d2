"""Threads that use one store share its objects."""

from __future__ import annotations

import threading

import pytest

from holdfast.persistence import LoadError
from tests.quick.persistence.classes import Job, Locked
from tests.support.scale import bound, scale
from tests.support.threads import begin

THREADS = 4


def in_threads(work):
    """Runs a function in several threads that start together; returns their results."""
    start = threading.Barrier(THREADS)

    def run():
        start.wait()
        return work()

    running = [begin(run) for _ in range(THREADS)]
    return [one.result(bound(20)) for one in running]


def test_threads_that_load_at_once_get_the_same_objects(open_store):
    id_ = open_store().save(Job("root", Job("left"), Job("right")))
    for _ in range(scale(100, 10)):
        store = open_store()
        roots = in_threads(lambda store=store: store.load(id_))
        assert len(set(roots)) == 1


def test_trees_that_are_loaded_at_once_share_their_parts(open_store):
    store = open_store()
    shared = Job("shared")
    ids = [store.save(Job(str(nth), shared)) for nth in range(THREADS)]
    for _ in range(scale(100, 10)):
        store = open_store()
        left = iter(ids)
        roots = in_threads(lambda store=store, left=left: store.load(next(left)))
        assert len({root.children[0] for root in roots}) == 1


# Each thread drops the object between its turns, so that it is loaded again and again.
def test_no_increment_is_lost(open_store):
    store = open_store()
    id_ = store.save(Job(0))
    adding = threading.Lock()
    turns = scale(100, 5)

    def add():
        for _ in range(turns):
            job = store.load(id_)
            with adding:
                job.command += 1
            store.save(job)
            del job

    in_threads(add)
    assert open_store().load(id_).command == THREADS * turns


def test_save_that_looked_earlier_does_not_overwrite_a_later_one(open_store, monkeypatch):
    store = open_store()
    job = Job("first")
    id_ = store.save(job)
    write = store._write
    has_looked, may_write = threading.Event(), threading.Event()

    def write_late(*arguments):
        if threading.current_thread() is slow:
            has_looked.set()
            assert may_write.wait(bound(20))
        write(*arguments)

    monkeypatch.setattr(store, "_write", write_late)
    slow = threading.Thread(target=store.save, args=(job,))
    slow.start()
    assert has_looked.wait(bound(20))
    job.command = "second"
    store.save(job)
    may_write.set()
    slow.join()
    assert open_store().load(id_).command == "second"


def between(store, monkeypatch, act):
    """Runs an action once, after the store fetches an object and before it constructs it."""
    fetch = store._backend.fetch
    acts = iter([act])

    def fetch_and_act(*arguments):
        fetched = fetch(*arguments)
        next(acts, lambda: None)()
        return fetched

    monkeypatch.setattr(store._backend, "fetch", fetch_and_act)


def test_load_gives_nothing_older_than_a_save_that_has_ended(open_store, monkeypatch):
    store = open_store()
    job = Job("old")
    id_ = store.save(job)
    root = store.save(Job("root", job))

    def save():
        job.command = "new"
        store.save(job)

    between(store, monkeypatch, save)
    assert store.load(root).children[0].command == "new"
    assert store.load(id_).command == "new"


def test_load_gives_nothing_that_was_removed_meanwhile(open_store, monkeypatch):
    store = open_store()
    id_ = store.save(Job("x"))
    between(store, monkeypatch, lambda: store.remove(id_))
    for _ in range(2):
        with pytest.raises(LoadError):
            store.load(id_)


def test_load_gives_the_copy_that_was_put_there_meanwhile(open_store, monkeypatch):
    store = open_store()
    id_ = store.save(Job("old"))
    between(store, monkeypatch, lambda: store.replace(id_, Job("new")))
    assert store.load(id_).command == "new"


# An object that pickles itself under its own lock, and is saved by threads that hold the lock.
def test_objects_may_have_locks_of_their_own(open_store):
    store = open_store()
    job = Locked()
    id_ = store.save(job)

    def add():
        for _ in range(scale(100, 10)):
            with job.lock:
                job.count += 1
                store.save(job)

    in_threads(add)
    assert open_store().load(id_).count == THREADS * scale(100, 10)


# As a signal handler would.
def test_save_within_a_save(open_store, monkeypatch):
    store = open_store()
    job = Job("x")
    id_ = store.save(job)
    put = store._backend.put

    def put_twice(records):
        monkeypatch.setattr(store._backend, "put", put)
        store.save(job)
        put(records)

    monkeypatch.setattr(store._backend, "put", put_twice)
    job.command = "y"
    store.save(job)
    assert open_store().load(id_).command == "y"


def test_new_object_that_threads_save_at_once_gets_one_id(open_store):
    store = open_store()
    for _ in range(scale(50, 10)):
        job = Job("new")
        assert set(in_threads(lambda job=job: store.save(job))) == {job.persistent_id}
    assert len(store.list()) == scale(50, 10)
