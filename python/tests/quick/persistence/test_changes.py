"""No change to an object is lost, whether or not the object is flagged as changed."""

from __future__ import annotations

import pytest

from holdfast import Applied, Client
from holdfast.persistence import Object, StoreUnavailable, UnstorableObject
from holdfast.persistence.siblings import FEW
from tests.quick.persistence import classes
from tests.quick.persistence.classes import Job
from tests.support.cluster import wait_until


# A simulation has its parameters in another object, and only the simulation is flagged.
@pytest.mark.parametrize("is_loaded", [False, True])
def test_change_of_a_part_is_saved_with_the_whole(open_store, is_loaded):
    store = open_store()
    root = Job("root", Job("part", Job("part of the part")))
    id_ = store.save(root)
    if is_loaded:
        store = open_store()
        root = store.load(id_)
    root.children[0].children[0].command = "changed"
    root.changed = True
    store.save(root)
    assert open_store().load(id_).children[0].children[0].command == "changed"


@pytest.mark.parametrize("change", ["body", "metadata", "children"])
def test_change_of_a_plain_object_is_saved_with_the_whole(open_store, change):
    store = open_store()
    part = Object("Part", b"old", metadata={"state": "old"})
    id_ = store.save(Object("Whole", children=[part]))
    whole = store.load(id_)
    new = {"body": b"new", "metadata": {"state": "new"}, "children": [Object("New")]}
    setattr(whole.children[0], change, new[change])
    store.save(whole)
    found = getattr(open_store().load(id_).children[0], change)
    assert len(found) == 1 if change == "children" else found == new[change]


# Otherwise a program that has a collection would revert what others have saved since.
# guarantee: atomic-saves
@pytest.mark.parametrize("is_loaded", [False, True])
def test_part_that_was_not_changed_is_not_saved_again(open_store, is_loaded):
    store, other = open_store(), open_store()
    root = Job("root", Job("part"))
    id_ = store.save(root)
    if is_loaded:
        store = open_store()
        root = store.load(id_)
    theirs = other.load(root.children[0].persistent_id)
    theirs.command = "theirs"
    other.save(theirs)
    root.command = "changed"
    store.save(root)
    assert open_store().load(id_).children[0].command == "theirs"
    # Unless it is explicitly flagged as changed.
    root.children[0].changed = True
    store.save(root)
    assert open_store().load(id_).children[0].command == "part"
    root.children[0].command, root.children[0].changed = "mine", True
    store.save(root)
    assert open_store().load(id_).children[0].command == "mine"


def test_part_that_another_program_removed_is_saved_again(open_store):
    store = open_store()
    root = Job("root", Job("part", Job("part of the part")))
    id_ = store.save(root)
    open_store().remove(root.children[0].children[0].persistent_id)
    store.save(root)
    assert open_store().load(id_).children[0].children[0].command == "part of the part"


def test_tree_is_saved_whole_after_its_namespace_was_removed(open_cluster, cluster, namespace):
    store, whole = open_cluster(), Job("collection")
    whole.children = [Job("task", whole) for _ in range(FEW + 1)]
    id_ = store.save(whole)
    with Client(cluster.endpoints) as admin:
        wait_until(lambda: admin.removal.remove_namespace(f"{namespace}-store"), "nothing is left")
    store.save(whole.children[0])
    assert len(open_cluster().load(id_).children) == FEW + 1


# A saved object and one loaded under the same id are two distinct objects.
def test_part_that_was_not_changed_is_not_saved_over_its_copy(open_store):
    store = open_store()
    part = Job("part")
    root = Job("root", part)
    id_ = store.save(root)
    copy = store.load(part.persistent_id)
    assert copy is not part
    copy.command = "changed"
    store.save(copy)
    store.save(root)
    assert open_store().load(id_).children[0].command == "changed"
    # Each is saved as soon as it changes.
    part.command = "changed later"
    store.save(root)
    assert open_store().load(id_).children[0].command == "changed later"
    store.remove(part.persistent_id)
    store.save(root)
    assert open_store().load(id_).children[0].command == "changed later"


def test_change_during_a_save_is_saved_by_the_next_one(open_store, monkeypatch):
    store = open_store()
    root = Job("root", Job("part"))
    id_ = store.save(root)
    put = store._backend.put

    def put_slowly(records):
        root.children[0].command = root.command = "changed"
        root.changed = True
        put(records)

    root.children[0].command = "sent"
    with monkeypatch.context() as patched:
        patched.setattr(store._backend, "put", put_slowly)
        store.save(root)
    assert root.changed
    store.save(root)
    found = open_store().load(id_)
    assert (found.command, found.children[0].command) == ("changed", "changed")


# The save may have been applied, and the object has been reverted since.
def test_save_with_an_unknown_outcome_is_made_good_by_the_next_one(open_store, monkeypatch):
    store = open_store()
    root = Job("root", Job("old"))
    id_ = store.save(root)
    put = store._backend.put

    def put_without_an_answer(records):
        put(records)
        raise StoreUnavailable(store.name, 1.0, "no answer", Applied.UNKNOWN)

    root.children[0].command = "new"
    root.changed = True
    with monkeypatch.context() as patched:
        patched.setattr(store._backend, "put", put_without_an_answer)
        with pytest.raises(StoreUnavailable):
            store.save(root)
    assert root.changed
    root.children[0].command = "old"
    store.save(root)
    assert open_store().load(id_).children[0].command == "old"


def test_failed_save_leaves_the_flags(open_store):
    store = open_store()
    flagged, clean = Job("flagged"), Job("clean")
    store.save(clean)
    with pytest.raises(UnstorableObject):
        store.save(Job("root", flagged, clean, classes.Unpicklable()))
    assert (flagged.changed, clean.changed) == (True, False)


def test_object_knows_its_id_when_it_gets_its_state(open_store, monkeypatch):
    id_ = open_store().save(classes.Named(x=1))
    state = []

    class Named(classes.Named):
        def __setstate__(self, given):
            state.append(dict(given))
            self.__dict__.update(given)

    monkeypatch.setattr(classes, "Named", Named)
    open_store().load(id_)
    assert state[0]["persistent_id"] == id_


def test_attribute_of_the_user_stays(open_store):
    store = open_store()
    own, unset = Job("own"), Job("unset")
    own._id, unset._id = "customer 7", None
    ids = [store.save(own), store.save(unset)]
    for _ in range(2):
        assert (own._id, unset._id) == ("customer 7", None)
        store = open_store()
        own, unset = map(store.load, ids)
        for job in (own, unset):
            job.command = "again"
            store.save(job)


def test_id_of_a_copy_is_its_own(open_store):
    store = open_store()
    first, second = store.save(Job("first")), Job("second")
    store.save(second)
    store.replace(first, second)
    assert open_store().load(first)._id == first
