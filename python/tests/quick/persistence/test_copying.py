"""Objects of one store are copied into another one."""

from __future__ import annotations

import os

import pytest

from holdfast.persistence import (
    DamagedObject,
    NothingCopied,
    Object,
    StoreUnavailable,
    copy_all,
    make_store,
)
from holdfast.persistence.copying import replace_text
from holdfast.persistence.objects import ObjectStore
from tests.quick.persistence.classes import Job


@pytest.fixture
def reports(tmp_path):
    """A directory of objects that refer to each other, and its path."""
    store = make_store(str(tmp_path / "reports"))
    shared = Job("shared")
    left, right = Job("left", shared), Job("right", shared)
    shared.children = [left]
    plain = Object("Plain", b"body", metadata={"state": "NEW"}, children=[Object("Part")])
    return str(tmp_path / "reports"), [store.save(obj) for obj in (left, right, plain)]


@pytest.fixture
def target(cluster, namespace):
    return f"holdfast://{cluster.text}/{namespace}"


# Each loaded object had an id that the cluster never assigned.
def test_directory_is_copied_into_a_cluster(reports, target, tmp_path):
    path, old = reports
    ids = copy_all(path, target, tmp_path / "ids")
    store = make_store(target)
    assert sorted(ids) == make_store(path).list()
    assert sorted(ids.values()) == store.list()
    left, right, plain = (store.load(ids[id_]) for id_ in old)
    assert left.children[0] is right.children[0]
    assert left.children[0].children[0] is left
    assert (plain.body, plain.metadata, len(plain.children)) == (b"body", {"state": "NEW"}, 1)
    assert (left.persistent_id, left._id) == (ids[old[0]], ids[old[0]])
    # It can be saved like any other.
    left.command = "changed"
    store.save(left)
    # The source store is unchanged.
    assert make_store(path).load(old[0]).command == "left"
    # A second run copies nothing twice, and reverts nothing.
    assert copy_all(path, target, tmp_path / "ids") == ids
    assert len(make_store(target).list()) == len(ids)
    assert make_store(target).load(ids[old[0]]).command == "changed"


def test_copy_whose_answer_was_lost_is_made_once(reports, target, tmp_path, monkeypatch):
    path, old = reports
    save_all = ObjectStore.save_all

    def save_without_an_answer(store, objects):
        save_all(store, objects)
        raise StoreUnavailable(store.name, 1.0, "no answer")

    with monkeypatch.context() as patched:
        patched.setattr(ObjectStore, "save_all", save_without_an_answer)
        with pytest.raises(StoreUnavailable):
            copy_all(path, target, tmp_path / "ids")
    first = make_store(target).list()
    ids = copy_all(path, target, tmp_path / "ids")
    assert make_store(target).list() == first == sorted(ids.values())
    assert make_store(target).load(ids[old[0]]).command == "left"


def test_empty_copies_are_not_made_silently(reports, target, tmp_path):
    path, _ = reports
    with pytest.raises(NothingCopied, match=r"misspelt has no objects"):
        copy_all(f"{path}-misspelt", target, tmp_path / "ids")
    copy_all(path, target, tmp_path / "ids")
    with pytest.raises(NothingCopied, match="use another file"):
        copy_all(path, f"{target}-other", tmp_path / "ids")
    (tmp_path / "text").write_text("some text\n")
    with pytest.raises(DamagedObject, match="not a list of new ids"):
        copy_all(path, target, tmp_path / "text")


# The same ids refer to different objects in different stores.
def test_copy_that_broke_off_is_begun_anew_elsewhere(reports, target, tmp_path, monkeypatch):
    path, _ = reports
    with monkeypatch.context() as patched:
        patched.setattr(ObjectStore, "save_all", lambda *_: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            copy_all(path, target, tmp_path / "ids")
    other = make_store(str(tmp_path / "other"))
    theirs = other.save(Job("theirs"))
    ids = copy_all(path, str(tmp_path / "other"), tmp_path / "ids")
    assert other.load(theirs).command == "theirs"
    assert other.list() == sorted([theirs, *ids.values()])


def test_replaced_file_is_synced_with_its_directory(tmp_path, monkeypatch):
    synced = []
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced.append(os.fstat(descriptor).st_ino))
    replace_text(tmp_path / "ids", ["new"])
    assert synced == [(tmp_path / "ids").stat().st_ino, tmp_path.stat().st_ino]


def test_link_stays_a_link_and_a_pipe_a_pipe(tmp_path):
    link, file, pipe = tmp_path / "link", tmp_path / "file", tmp_path / "pipe"
    link.symlink_to(file)
    replace_text(link, ["new"])
    assert (link.is_symlink(), file.read_text()) == (True, "new\n")
    os.mkfifo(pipe)
    with pytest.raises(OSError, match="not a regular file"):
        replace_text(pipe, ["new"])
    assert pipe.is_fifo()
