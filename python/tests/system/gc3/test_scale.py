"""Large collections, many writers, and a cluster outage."""

from __future__ import annotations

import gc
import multiprocessing
import threading
import time

from gc3libs.persistence.store import make_store
from gc3libs.session import Session

from tests.support.scale import bound, report, scale, summary
from tests.system.gc3.conftest import url_of
from tests.system.gc3.tasks import Echo, Job, collection

TASKS = 1_000
WRITERS = scale(32, 8)


# A collection of 1,001 objects is saved in a second and loaded in half a second.
def test_large_collection(store, url):
    store.save(Job("opens the session"))
    saves, loads = [], []
    for _ in range(scale(10, 1)):
        tasks = collection(TASKS)
        gc.collect()
        began = time.monotonic()
        id_ = store.save(tasks)
        saves.append(time.monotonic() - began)
        fresh = make_store(url)
        fresh.list(state="nothing")
        gc.collect()
        began = time.monotonic()
        found = fresh.load(id_)
        loads.append(time.monotonic() - began)
        assert len(found.tasks) == TASKS
    report(f"GC3Pie collection of {TASKS + 1} objects, save", summary(saves))
    report(f"GC3Pie collection of {TASKS + 1} objects, load", summary(loads))
    assert sorted(saves)[len(saves) // 2] < bound(1.0)
    assert sorted(loads)[len(loads) // 2] < bound(0.5)


def write(url, count, results):
    """One writer: saves tasks, then saves each again."""
    store = make_store(url)
    try:
        tasks = [Echo(str(nth)) for nth in range(count)]
        for task in tasks:
            store.save(task)
        for task in tasks:
            task.execution.state = "SUBMITTED"
            store.save(task)
        results.put([task.persistent_id for task in tasks])
    except Exception as error:
        results.put(error)


# Many processes save at once, and none fails.
# guarantee: unique-object-ids
def test_many_writers(store, url):
    store.save(Job("the writers inherit an open store"))
    count = scale(50, 10)
    forks = multiprocessing.get_context("fork")
    results = forks.Queue()
    writers = [
        forks.Process(target=write, args=(url, count, results), daemon=True) for _ in range(WRITERS)
    ]
    began = time.monotonic()
    for writer in writers:
        writer.start()
    found = [results.get(timeout=bound(60)) for _ in writers]
    took = time.monotonic() - began
    for writer in writers:
        writer.join()
    failures = [result for result in found if isinstance(result, Exception)]
    assert failures == []
    ids = {id_ for result in found for id_ in result}
    assert len(ids) == WRITERS * count
    assert store.list(state="SUBMITTED") == sorted(ids)
    report(f"{WRITERS} processes save {2 * WRITERS * count} times", f"{took:.1f} s, 0 failures")


# GC3Pie's session swallows load errors, and would forget the tasks that it could not load.
# guarantee: unavailable-is-not-missing
def test_session_loads_all_of_it_although_the_cluster_was_away(faulty_cluster, namespace, tmp_path):
    session = Session(str(tmp_path / "s"), store_or_url=url_of(faulty_cluster, namespace))
    for nth in range(scale(100, 20)):
        session.add(Echo(str(nth)), flush=False)
    session.flush()
    index = (tmp_path / "s/session_ids.txt").read_text()
    faulty_cluster.stop()
    loaded = []
    loader = threading.Thread(target=lambda: loaded.append(Session(str(tmp_path / "s"))))
    loader.start()
    away = scale(20, 2)
    loader.join(away)
    assert loader.is_alive()
    faulty_cluster.up()
    began = time.monotonic()
    loader.join(bound(10))
    (again,) = loaded
    report(f"session loaded after an outage of {away} s", f"{time.monotonic() - began:.1f} s later")
    assert list(again.tasks) == list(session.tasks)
    again.flush()
    assert (tmp_path / "s/session_ids.txt").read_text() == index


def test_saving_a_task_pickles_no_other_task(store, monkeypatch):
    pickled, take_apart = [], store.take_apart
    monkeypatch.setattr(store, "take_apart", lambda obj: pickled.append(obj) or take_apart(obj))
    for size in scale((100, 1_000), (30,)):
        whole = collection(size)
        for task in whole.tasks:
            task.collection = whole
        store.save(whole)
        pickled.clear()
        saves = []
        for task in whole.tasks:
            task.execution.state = "SUBMITTED"
            began = time.monotonic()
            store.save(task)
            saves.append(time.monotonic() - began)
        assert list(map(id, pickled)) == [id(one) for task in whole.tasks for one in (task, whole)]
        report(f"GC3Pie task that refers to its collection of {size}, save", summary(saves))


def test_task_saves_its_collection(store, url):
    whole = collection(2)
    whole.tasks[0].collection = whole
    store.save(whole)
    whole.note = "new"
    store.save(whole.tasks[0])
    assert make_store(url).load(whole.persistent_id).note == "new"
