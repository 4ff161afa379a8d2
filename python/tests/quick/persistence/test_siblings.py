"""A save compares all that it can reach, except the siblings in a large collection."""

# guarantee: atomic-saves

from __future__ import annotations

from types import SimpleNamespace

import pytest

from holdfast.persistence.siblings import FEW
from tests.quick.persistence.classes import Job
from tests.support.scale import report, scale

UP = {
    "attribute": lambda whole: whole,
    "dict": lambda whole: {"collection": whole},
    "wrapper": lambda whole: SimpleNamespace(collection=whole),
    "stored wrapper": lambda whole: Job("link", whole),
}
"""How a task refers to its collection."""
DOWN = {
    "list": list,
    "dict of lists": lambda tasks: {"done": tasks[:1], "waiting": tasks[1:]},
    "wrappers": lambda tasks: [SimpleNamespace(task=task) for task in tasks],
    "stored wrappers": lambda tasks: [Job("retry", task) for task in tasks],
}
"""How a collection has its tasks."""
SHAPES = sorted({(up, "list") for up in UP} | {("attribute", down) for down in DOWN})


def collection(size=FEW + 1, up="attribute", down="list"):
    whole, tasks = Job("collection"), [Job("task", Job("part")) for _ in range(size)]
    whole.tasks = DOWN[down](tasks)
    for task in tasks:
        task.up = UP[up](whole)
    return whole, tasks


@pytest.fixture
def store(open_files):
    return open_files()


@pytest.fixture
def saves(store, open_files):
    """Changes objects without a flag, saves the roots, and says which changes are stored."""

    def saves(roots, *objects):
        for obj in objects:
            obj.command += "!"
        store.save_all(roots)
        fresh = open_files()
        return [fresh.load(obj.persistent_id).command == obj.command for obj in objects]

    return saves


@pytest.mark.parametrize(("up", "down"), SHAPES)
def test_task_costs_the_same_in_any_collection(store, saves, monkeypatch, up, down):
    pickled, take_apart, counts = [], store.take_apart, []
    monkeypatch.setattr(store, "take_apart", lambda obj: pickled.append(obj) or take_apart(obj))
    for size in scale((60, 600), (FEW + 1, FEW + 2)):
        whole, (task, *_, sibling) = collection(size, up, down)
        store.save(whole)
        pickled.clear()
        assert saves([task], task.children[0], whole, sibling) == [True, True, False]
        counts.append(len(pickled))
        assert saves([whole], sibling, sibling.children[0]) == [True, True]
    assert counts[0] == counts[1] <= 4
    report(f"objects pickled for a task, up by {up}, down by {down}", counts)


def test_small_collection_has_no_siblings(store, saves):
    whole, tasks = collection(FEW)
    whole.owner = Job("owner")
    store.save(whole)
    assert saves(tasks[:1], whole, tasks[1]) == [True, True]


@pytest.mark.parametrize("is_loaded", [False, True])
def test_parent_is_saved_with_its_other_attributes(store, saves, is_loaded):
    account, orders = collection()
    account.cards, account.last = [Job("card") for _ in orders], orders[-1]
    id_ = store.save(orders[0])
    order = store.load(id_) if is_loaded else orders[0]
    account = order.up
    others = account.cards[0], account.last, account.tasks[1]
    assert saves([order], account, *others) == [True, True, True, False]


def test_new_and_flagged_siblings_are_saved(store, saves):
    whole, (task, flagged, other, *_) = collection()
    store.save(whole)
    whole.tasks.append(Job("new"))
    flagged.changed = True
    assert saves([task], whole.tasks[-1], flagged, other) == [True, True, False]
    whole.changed = True
    assert saves([task], other) == [True]


def test_siblings_of_a_parent_are_passed_over(store, saves):
    (project, uncles), (whole, tasks) = collection(), collection()
    project.tasks.append(whole)
    whole.up = project
    store.save(project)
    assert saves(tasks[:1], project, uncles[0]) == [True, False]


@pytest.mark.parametrize("referring", [1, FEW + 1])
def test_parts_that_refer_to_the_root_are_no_siblings(store, saves, referring):
    whole, tasks = collection()
    project = Job("project", whole)
    for task in tasks[:referring]:
        task.context = {"project": project, "input": Job("input")}
    store.save(project)
    assert saves([project], tasks[-1], tasks[0].context["input"]) == [True, True]
    assert saves([project, tasks[0]], tasks[-1]) == [True]
