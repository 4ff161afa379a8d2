"""A dataclass of the package behaves as a standard one, also before its first instance."""

from __future__ import annotations

import copy
import dataclasses
import inspect

import pytest

from holdfast import _records


def define(decorator):
    @decorator(frozen=True)
    class Row:
        """A row."""

        name: str
        secret: bytes = dataclasses.field(default=b"", repr=False)

    return Row


def unpickled(cls):
    row = cls.__new__(cls)
    vars(row).update(name="a", secret=b"1")
    return row


def extended(cls):
    return dataclasses.make_dataclass("More", [("more", int, 0)], bases=(cls,), frozen=True)


def with_attribute(cls):
    class Plain(cls):
        def __init__(self):
            super().__init__("a")
            self.kept = self.deleted = 1
            del self.deleted

    return vars(Plain())


USES = {
    "init": lambda cls: dataclasses.astuple(cls("a", secret=b"1")),
    "missing argument": lambda cls: cls(),
    "signature": lambda cls: str(inspect.signature(cls)),
    "repr": lambda cls: repr(unpickled(cls)),
    "eq": lambda cls: [unpickled(cls) == other for other in (unpickled(cls), cls("b"), "a")],
    "hash": lambda cls: hash(unpickled(cls)),
    "assign": lambda cls: setattr(unpickled(cls), "other", 1),
    "delete": lambda cls: delattr(unpickled(cls), "name"),
    "replace": lambda cls: vars(dataclasses.replace(copy.deepcopy(unpickled(cls)), name="b")),
    "options": lambda cls: (repr(cls.__dataclass_params__), getattr(cls, "__match_args__", None)),
    "dataclass that extends it": lambda cls: repr(extended(cls)("a", more=1)),
    "plain subclass": with_attribute,
    "field of a subclass": lambda cls: setattr(type("Plain", (cls,), {})("a"), "name", "b"),
}


def outcome(use, cls):
    try:
        return use(cls)
    except (TypeError, dataclasses.FrozenInstanceError) as error:
        return type(error), str(error).rpartition("__init__")[2]


@pytest.mark.parametrize("name", USES)
def test_first_and_later_use(name):
    ours, expected = define(_records.dataclass), outcome(USES[name], define(dataclasses.dataclass))
    assert [outcome(USES[name], ours) for _ in range(2)] == [expected] * 2


def test_own_method_is_not_replaced_silently():
    with pytest.raises(TypeError, match="Row defines __repr__"):
        _records.dataclass(frozen=True)(
            type("Row", (), {"__annotations__": {"a": int}, "__repr__": repr})
        )
