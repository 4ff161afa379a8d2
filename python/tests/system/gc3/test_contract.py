"""The same tests run on GC3Pie's own stores and on ours, wherever theirs behave correctly."""

from __future__ import annotations

import gc3libs.exceptions
import pytest
from gc3libs import Run
from gc3libs.persistence.store import Store, make_store
from gc3libs.session import Session

from tests.system.gc3.tasks import Echo, Job, collection

UNKNOWN = {"file": "Job.1", "sqlite": "1", "holdfast": "Job.1000000000000000"}


@pytest.fixture(params=["file", "sqlite", "holdfast"])
def kind(request):
    return request.param


@pytest.fixture
def open_store(kind, request, tmp_path):
    urls = {"file": f"file://{tmp_path}/jobs", "sqlite": f"sqlite:///{tmp_path}/jobs.db"}
    url = urls.get(kind) or request.getfixturevalue("url")
    return lambda: make_store(url)


# guarantee: store-operations, stores-from-uris
def test_store_is_made_by_its_url(open_store):
    store = open_store()
    assert isinstance(store, Store)
    again = make_store(str(store.url))
    id_ = store.save(Job("x"))
    assert again.load(id_).command == "x"


# guarantee: unique-object-ids, store-operations
def test_objects_come_back_under_their_ids(open_store):
    store = open_store()
    job = Job("one")
    assert job.changed
    id_ = store.save(job)
    assert (job.persistent_id, job.changed) == (id_, False)
    found = open_store().load(id_)
    assert (found.command, found.persistent_id) == ("one", id_)
    assert found == job
    job.command = "two"
    assert store.save(job) == id_
    assert open_store().load(id_).command == "two"


# guarantee: store-operations
def test_unknown_id_is_a_load_error(open_store, kind):
    store = open_store()
    with pytest.raises(gc3libs.exceptions.LoadError):
        store.load(UNKNOWN[kind])


# guarantee: store-operations
def test_replace_keeps_the_id(open_store):
    store = open_store()
    job = Job("one")
    id_ = store.save(job)
    job.command = "two"
    store.replace(id_, job)
    found = open_store().load(id_)
    assert (found.command, found.persistent_id) == ("two", id_)


# guarantee: store-operations
def test_removed_is_gone(open_store):
    store = open_store()
    ids = [store.save(Job(str(nth))) for nth in range(3)]
    store.remove(ids[1])
    with pytest.raises(gc3libs.exceptions.LoadError):
        store.load(ids[1])
    assert sorted(map(str, store.list())) == sorted(map(str, [ids[0], ids[2]]))


# guarantee: atomic-saves
def test_children_are_stored_on_their_own(open_store):
    store = open_store()
    shared = Job("shared")
    root = Job("root", Job("left", shared), Job("right", shared))
    id_ = store.save(root)
    assert len(store.list()) == 4
    found = open_store().load(id_)
    left, right = found.children
    assert left.children[0] is right.children[0]
    assert left.children[0].persistent_id == shared.persistent_id
    assert open_store().load(shared.persistent_id).command == "shared"


# GC3Pie's own stores skip objects that are not flagged as changed.
# guarantee: atomic-saves
def test_changes_of_children_are_saved_with_their_parent(open_store, kind):
    store = open_store()
    child = Job("one")
    root = Job("root", child)
    id_ = store.save(root)
    child.command = "two"
    store.save(root)
    assert open_store().load(id_).children[0].command == ("two" if kind == "holdfast" else "one")
    child.command, child.changed = "three", True
    store.save(root)
    assert open_store().load(id_).children[0].command == "three"


# Sessions and GC3Pie's engine save the objects that are flagged as changed.
def test_same_objects_count_as_changed_after_a_load(open_store):
    store = open_store()
    tasks = collection(1)
    tasks.tasks[0].parameters = Job("seed 1")
    found = open_store().load(store.save(tasks))
    task = found.tasks[0]
    assert (found.changed, task.changed, task.parameters.changed) == (True, False, True)


def test_change_of_a_part_is_saved_by_the_session(kind, request, tmp_path):
    urls = {"file": None, "sqlite": f"sqlite:///{tmp_path}/jobs.db"}
    url = urls[kind] if kind in urls else request.getfixturevalue("url")
    session = Session(str(tmp_path / "s"), store_or_url=url)
    task = Echo("x")
    task.parameters = Job("seed 1")
    id_ = session.add(task)
    session = Session(str(tmp_path / "s"))
    (task,) = session
    task.parameters.command = "seed 7"
    task.changed = True
    session.save_all()
    (task,) = Session(str(tmp_path / "s"))
    assert (str(task.persistent_id), task.parameters.command) == (str(id_), "seed 7")


# guarantee: fork-safe-ids
def test_cache_gives_the_same_object_until_it_is_invalidated(open_store):
    store = open_store()
    id_ = store.save(Job("one"))
    found = store.load(id_)
    assert store.load(id_) is found
    store.invalidate_cache()
    assert store.load(id_) is not found


def test_collections_of_applications(open_store):
    store = open_store()
    tasks = collection(3)
    tasks.tasks[1].execution.state = Run.State.SUBMITTED
    id_ = store.save(tasks)
    found = open_store().load(id_)
    assert [task.jobname for task in found.tasks] == ["echo-0", "echo-1", "echo-2"]
    assert [task.execution.state for task in found.tasks] == ["NEW", "SUBMITTED", "NEW"]
    assert found.jobname == "collection"
    # The task still works: it has its own state, and the listener for state changes.
    found.tasks[0].execution.state = Run.State.SUBMITTED
    assert found.tasks[0].changed


def test_fork_is_announced_and_the_store_goes_on(open_store):
    store = open_store()
    id_ = store.save(Echo("x"))
    store.pre_fork()
    store.post_fork()
    assert store.load(id_).jobname == "echo-x"
