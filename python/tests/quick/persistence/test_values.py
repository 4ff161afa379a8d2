"""A store takes any object that pickles, and ``Persistable`` takes any arguments."""

# guarantee: unique-object-ids

from __future__ import annotations

import dataclasses

import pytest

from holdfast.persistence import Persistable, UnstorableObject, copy_all, make_store
from tests.quick.persistence.classes import Job


@dataclasses.dataclass(frozen=True)
class Frozen:
    x: int


class Only:
    def __reduce__(self):
        return "ONLY"


ONLY = Only()
VALUES = [[1, [2]], {"a": 1}, "text", 7, 0.5, None, b"", (), Frozen(1), Frozen, len, copy_all, ONLY]


def test_objects_that_cannot_carry_an_id_are_stored(open_store):
    store, other = open_store(), open_store()
    ids = store.save_all(VALUES)
    assert [other.load(id_) for id_ in ids] == VALUES
    assert not any(hasattr(value, "persistent_id") for value in VALUES)
    assert store.list("dict") == [ids[1]]
    for value in VALUES:
        store.replace(ids[0], value)
        assert store.load(ids[0]) == value
    assert store.list() == sorted(ids)


def test_list_keeps_its_children_and_cycles(open_store):
    store = open_store(allow=["tests.*"], key=bytes(16), extra_fields={"length": len})
    jobs = [Job("a")]
    jobs.append(jobs)
    id_ = store.save(jobs)
    loaded = store.load(id_)
    assert loaded[0] is store.load(jobs[0].persistent_id)
    assert loaded[1] is loaded
    assert store.list(length="2") == [id_]
    assert store.save(jobs) != id_
    with pytest.raises(UnstorableObject, match=r"builtins\.len, which is not allowed"):
        store.save([len])


def test_values_are_copied_to_another_store(tmp_path):
    old, new = str(tmp_path / "old"), str(tmp_path / "new")
    saved = make_store(old).save_all(VALUES)
    ids = copy_all(old, new, tmp_path / "ids")
    assert [make_store(new).load(ids[id_]) for id_ in saved] == VALUES


def test_persistable_passes_on_or_ignores_arguments():
    class Named(Persistable, dict):
        pass

    assert Persistable(1, x=2).changed
    assert Persistable(persistent_id="7").persistent_id == "7"
    assert Named({"a": 1}, x=2) == {"a": 1, "x": 2}
