"""A store works on a backend that a program has written itself."""

from __future__ import annotations

import itertools
from typing import Callable

import pytest

from holdfast.persistence.backend import Absent, Backend
from holdfast.persistence.objects import ObjectStore
from holdfast.persistence.record import Record, Stored, split
from tests.quick.persistence.classes import Job


class InMemory:
    """Saves and loads, without the optional ``missing``."""

    name = identity = "memory"

    def __init__(self) -> None:
        self.records: dict[int, Record] = {}
        self._ids = itertools.count(10**15)

    def lease(self, count: int) -> list[int]:
        return list(itertools.islice(self._ids, count))

    def put(self, records: list[tuple[int, Record]]) -> None:
        self.records.update(records)

    def fetch(self, root: int, is_here: Callable[[int], bool]) -> dict[int, Stored]:
        if root not in self.records:
            raise Absent(root, None)
        tree = {root: split(root, self.records[root])}
        for child in itertools.filterfalse(is_here, tree[root].children):
            tree.update(self.fetch(child, is_here))
        return tree


class Subclass(InMemory, Backend):
    """Inherits ``missing``."""


@pytest.mark.parametrize("kind", [InMemory, Subclass])
def test_tree_is_saved_twice_on_a_backend_without_missing(kind: Callable[[], Backend]) -> None:
    backend = kind()
    store, job = ObjectStore(backend), Job("first", Job("child"))
    id_ = store.save(job)
    job.command = "second"
    assert store.save(job) == id_
    loaded = ObjectStore(backend).load(id_)
    assert (loaded.command, loaded.children[0].command) == ("second", "child")
