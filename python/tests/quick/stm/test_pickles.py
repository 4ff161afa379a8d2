"""A store pickles only plain value types, unless it allows more."""

from __future__ import annotations

import collections
import dataclasses
import datetime
import decimal
import enum
import fractions
import ipaddress
import pathlib
import pickle
import time
import types
import uuid
import zoneinfo
from typing import Any

import pytest

from holdfast.stm import Codec, CodecError, Content, Store
from tests.quick.stm.conftest import Stores

ran: list[str] = []


def run() -> None:
    ran.append("ran")


class Call:
    """Makes a call when its pickle is loaded."""

    def __init__(self, function: Any, *arguments: Any) -> None:
        self._call = function, arguments

    def __reduce__(self) -> tuple[Any, ...]:
        return self._call


class Colour(enum.Enum):
    RED = 1


@dataclasses.dataclass
class Job:
    colour: Colour


def put(store: Store, value: Any) -> None:
    store.transact(lambda transaction: transaction.put("x", value))


def test_plain_value_types_need_no_option(store: Store) -> None:
    value = (
        {1: {2}, (3,): frozenset([b"4"])},
        [1j, 2**3000, float("inf"), bytearray(b"x"), range(3)],
        [datetime.date(2026, 1, 2), datetime.timedelta(1), time.gmtime(0)],
        datetime.datetime(2026, 1, 2, tzinfo=datetime.timezone.utc),
        datetime.datetime(2026, 1, 2, tzinfo=zoneinfo.ZoneInfo("Europe/Berlin")),
        [decimal.Decimal("1.10"), fractions.Fraction(1, 3), uuid.uuid4()],
        [collections.Counter("aa"), collections.deque([1]), collections.defaultdict(list, a=[1])],
        [pathlib.Path("/a"), ipaddress.ip_network("10.0.0.0/8"), types.SimpleNamespace(a=1)],
    )
    put(store, value)
    assert store.usevar("x").value == value


def test_foreign_pickle_does_not_run(store: Store) -> None:
    ran.clear()
    content = Content(Codec.PICKLE, pickle.dumps(Call(run)))
    store.transact(lambda transaction: transaction.put_content("x", content))
    for read in (
        lambda: store.usevar("x").value,
        lambda: store.snapshot().values(),
        lambda: store.transact(lambda transaction: transaction.get("x")),
    ):
        with pytest.raises(CodecError, match=rf"allow=\['{__name__}.run'\], or allow_pickle=True"):
            read()
    store.dump()
    assert store.delete("x")
    assert ran == []


def test_classes_are_added_by_name_or_all_at_once(stores: Stores) -> None:
    job = Job(Colour.RED)
    with pytest.raises(CodecError, match=f"{__name__}.Job"):
        put(stores(), job)
    for options in ({"allow": [f"{__name__}.*"]}, {"allow_pickle": True}):
        store = stores(**options)
        put(store, (job, {1}))
        assert pickle.loads(pickle.dumps(store.read("x"))).values() == {"x": (job, {1})}
    with pytest.raises(CodecError, match=f"{__name__}.Colour"):
        stores(allow=[f"{__name__}.Job"]).read("x").values()
    with pytest.raises(CodecError, match="not allowed"):
        stores(allow=[f"{__name__}.*"], allow_pickle=False).read("x").values()
    with pytest.raises(TypeError, match="allow is"):
        stores(allow=[Job])


@pytest.mark.parametrize("owner", [Colour, zoneinfo.ZoneInfo, (), uuid.UUID])
def test_attributes_are_out_of_reach(stores: Stores, owner: object) -> None:
    store = stores(allow=[f"{__name__}.Colour"])
    value = Call(getattr, owner, "__class__")
    for refused in (value, getattr):
        with pytest.raises(CodecError, match=r"builtins\.getattr"):
            put(store, refused)
    put(stores(allow_pickle=True), value)
    with pytest.raises(CodecError, match=r"builtins\.getattr"):
        store.read("x").values()
