"""Moving existing sessions and objects to a cluster."""

from __future__ import annotations

import shutil

import pytest
from gc3libs.persistence.store import make_store
from gc3libs.session import Session

import holdfast.persistence
from holdfast.gc3 import ForeignId
from holdfast.gc3.moving import move
from holdfast.persistence import NothingCopied, StoreUnavailable, UnloadableObject
from holdfast.persistence.objects import ObjectStore
from tests.system.gc3.tasks import Echo, Job, collection


@pytest.fixture(params=["file", "sqlite"])
def session(request, tmp_path):
    """A plain GC3Pie session in which two tasks share their parameters."""
    url = None if request.param == "file" else f"sqlite:///{tmp_path}/jobs.db"
    session = Session(str(tmp_path / "s"), store_or_url=url)
    first, second, tasks = Echo("first"), Echo("second"), collection(3)
    first.parameters = second.parameters = Job("seed 1")
    tasks.tasks[1].execution.state = "SUBMITTED"
    for task in (first, second, tasks):
        session.add(task)
    return tmp_path / "s"


def names(session):
    return [task.jobname for task in Session(str(session))]


def test_session_is_on_the_cluster_as_it_was(session, url):
    before = {file.name: file.read_bytes() for file in session.parent.rglob("*") if file.is_file()}
    assert "with 3 tasks" in move(str(session), url)
    assert (session / "store.url").read_text().strip() == url
    again = Session(str(session))
    assert names(session) == ["echo-first", "echo-second", "collection"]
    first, second, tasks = again
    assert first.parameters is second.parameters
    assert first.parameters.command == "seed 1"
    assert [task.execution.state for task in tasks.tasks] == ["NEW", "SUBMITTED", "NEW"]
    assert list(again.tasks) == [task.persistent_id for task in again]
    assert len(make_store(url).list()) == 7
    # The move can be undone: all original files remain, two of them under other names.
    for name in ("store.url", "session_ids.txt"):
        assert (session / f"{name}.old").read_bytes() == before.pop(name)
    for file in session.parent.rglob("*"):
        assert before.pop(file.name, None) in (None, file.read_bytes() if file.is_file() else None)
    assert before == {}


def test_session_is_moved_once(session, url):
    move(str(session), url)
    again = Session(str(session))
    again.tasks[next(iter(again.tasks))].execution.state = "SUBMITTED"
    again.save_all()
    index = (session / "session_ids.txt").read_text()
    assert "is on" in move(str(session), url)
    assert (session / "session_ids.txt").read_text() == index
    assert next(iter(Session(str(session)))).execution.state == "SUBMITTED"
    assert len(make_store(url).list()) == 7


@pytest.mark.parametrize("step", ["the answer", "copyfile", "the index"])
def test_move_that_broke_off_goes_on(session, url, monkeypatch, step):
    def break_off(*_):
        raise StoreUnavailable("store", 1.0, "it broke off")

    save_all = ObjectStore.save_all
    with monkeypatch.context() as patched:
        if step == "the answer":
            patched.setattr(ObjectStore, "save_all", lambda *a: (save_all(*a), break_off()))
        elif step == "copyfile":
            patched.setattr(shutil, "copyfile", break_off)
        else:
            patched.setattr("holdfast.gc3.moving._finish", break_off)
        with pytest.raises(StoreUnavailable):
            move(str(session), url)
    # The session is either unchanged, or reports that it is incomplete.
    if step == "the index":
        with pytest.raises(ForeignId):
            Session(str(session))
    else:
        assert len(names(session)) == 3
    move(str(session), url)
    assert names(session) == ["echo-first", "echo-second", "collection"]
    assert len(make_store(url).list()) == 7


def test_session_that_went_on_elsewhere_is_moved_as_it_is_then(session, url):
    move(str(session), url)
    for name in ("store.url", "session_ids.txt"):
        shutil.copyfile(session / f"{name}.old", session / name)
    old = Session(str(session))
    next(iter(old)).execution.state = "SUBMITTED"
    old.add(Echo("third"))
    old.save_all()
    move(str(session), url)
    assert names(session) == ["echo-first", "echo-second", "collection", "echo-third"]
    assert next(iter(Session(str(session)))).execution.state == "SUBMITTED"
    assert len(make_store(url).list()) == 8


# GC3Pie skips missing tasks, and then writes an index without them.
def test_session_whose_url_alone_was_changed_is_not_empty(session, url):
    old, index = [(session / name).read_text() for name in ("store.url", "session_ids.txt")]
    (session / "store.url").write_text(url)
    for act in (lambda: Session(str(session)), lambda: move(str(session), url)):
        with pytest.raises(ForeignId, match="belongs to another store"):
            act()
    assert (session / "session_ids.txt").read_text() == index
    (session / "store.url").write_text(old)
    move(str(session), url)
    assert len(names(session)) == 3


def test_session_that_cannot_be_loaded_or_is_empty_stays(session, url, monkeypatch):
    old, index = [(session / name).read_text() for name in ("store.url", "session_ids.txt")]
    with monkeypatch.context() as patched:
        patched.delattr("tests.system.gc3.tasks.Echo")
        with pytest.raises(UnloadableObject):
            move(str(session), url)
    (session / "session_ids.txt").write_text("")
    with pytest.raises(NothingCopied, match=r"lists no tasks; there are 7 objects"):
        move(str(session), url)
    (session / "session_ids.txt").write_text(index)
    assert (session / "store.url").read_text() == old
    assert len(names(session)) == 3


def test_whole_store_is_copied_once(session, url, tmp_path):
    place = session / "jobs" if (session / "jobs").exists() else f"sqlite:///{tmp_path}/jobs.db"
    for _ in range(2):
        assert move(str(place), url).startswith("7 objects of")
    store = make_store(url)
    assert len(store.list()) == 7
    (id_,) = store.list(class_name="ParallelTaskCollection")
    assert len(store.load(id_).tasks) == 3


def test_directory_of_ours_is_copied(url, tmp_path):
    store = holdfast.persistence.make_store(str(tmp_path / "reports"))
    store.save(Echo("x"))
    store.save(holdfast.persistence.Object("Report", b"text"))
    assert move(str(tmp_path / "reports"), url).startswith("2 objects of")
    (report,) = make_store(url).list(class_name="Report")
    assert make_store(url).load(report).body == b"text"
