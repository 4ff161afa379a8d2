"""``state.object``: JSON values of an object that is given by name, in each flavour."""

from __future__ import annotations

import math
import threading

import pytest

from holdfast import StaleFence, state
from tests.support.cluster import run_cluster, wait_until_disconnected
from tests.support.flavours import Twisted, got, in_flavours


@in_flavours()
async def test_reads_create_nothing_and_null_is_a_value(own, client):
    values = own.state.object("a", "A")
    with pytest.raises(KeyError, match="key"):
        await got(values.get("key"))
    assert await got(values.get("key", None)) is None
    assert await got(values.delete("key")) is False
    assert client.state.list_objects() == []
    assert await got(values.set("key", None)) is None
    assert await got(values.get("key", "default")) is None
    assert await got(values.atomic_create("key", pytest.fail)) is None
    assert await got(values.update("key", lambda old: (old,), "default")) == [None]
    assert [await got(values.delete("key")) for _ in range(2)] == [True, False]


@in_flavours()
async def test_what_is_not_json_is_a_type_error(own, client, object_id):
    values, cycle = own.state.object("a", "A"), []
    cycle.append(cycle)
    for bad in (b"bytes", {1}, math.nan, [math.inf], cycle):
        with pytest.raises(TypeError, match="'key' cannot be written as JSON"):
            await got(values.set("key", bad))
    with pytest.raises(TypeError, match="cannot be written"):
        await got(values.atomic_create("key", object))
    with pytest.raises(TypeError, match="cannot be written"):
        await got(values.update("key", lambda _: math.nan, 0))
    with pytest.raises(TypeError, match="key is of type int; it must be str"):
        await got(values.set(1, 1))
    assert client.state.list_state(object_id) == []
    for stored in (b"", b"text", b'"\xff"', b"[" * 1_000_000):
        client.state.set(object_id, "key", stored)
        with pytest.raises(TypeError, match="'key' is not JSON"):
            await got(values.get("key", "default"))
    client.state.set(object_id, "key", b"NaN")
    assert math.isnan(await got(values.get("key")))


# guarantee: create-once
@in_flavours()
async def test_a_function_that_loses_a_race_gets_the_other_value(flavour, own, client):
    values, rival = own.state.object("a", "A"), client.state.object("a", "A")
    default, seen = [], []

    async def create():
        rival.set("made", "first")
        return "second"

    async def change(old):
        seen.append(list(old))
        rival.atomic_create("list", lambda: ["first"])
        old.append("second")
        return old

    assert await got(values.atomic_create("made", flavour.function(create))) == "first"
    with pytest.raises(KeyError):
        await got(values.update("list", pytest.fail))
    assert await got(values.update("list", flavour.function(change), default)) == [
        "first",
        "second",
    ]
    assert (seen, default) == ([[], ["first"]], [])


@pytest.mark.parametrize(("stored", "stands"), [(b'"other"', "other"), (None, None)])
def test_a_set_that_loses_returns_the_value_that_stands(client, monkeypatch, stored, stands):
    async def lose(*_, **__):
        return state.Written(False, stored, 1, 1)

    monkeypatch.setattr(state.State, "set", lose)
    assert client.state.object("a", "A").set("key", "own") == stands


@in_flavours()
async def test_values_are_encoded_on_the_callers_thread(own):
    threads = []

    class Telling(dict):
        def items(self):
            threads.append(threading.current_thread())
            return super().items()

    values = own.state.object("a", "A")
    await got(values.atomic_create("key", lambda: Telling(n=1)))
    await got(values.set("key", Telling(n=2)))
    await got(values.update("key", Telling))
    assert threads == [threading.current_thread()] * 3


@in_flavours(Twisted)
async def test_twisted_encodes_at_once_and_fails_through_the_deferred(own):
    values, value = own.state.object("a", "A"), [1]
    writing, failing = values.set("key", value), values.set("key", {1})
    value.clear()
    assert await writing == [1]
    with pytest.raises(TypeError):
        await failing


def test_every_write_has_the_fence_of_the_view(client):
    with client.locks.hold("lock") as lock:
        values = client.state.with_fence(lock.fence).object("a", "A")
        values.set("key", 1)
    for write in (
        lambda: values.set("key", 2),
        lambda: values.update("key", str),
        lambda: values.atomic_create("new", list),
        lambda: values.create("new", 2),
        lambda: values.add("key"),
        lambda: values.delete("key"),
    ):
        with pytest.raises(StaleFence):
            write()
    assert values.get("key") == 1


# guarantee: safe-removal
@pytest.mark.parametrize(
    ("call", "alone", "after_another"),
    [
        (lambda values: values.get("key", 0), 0, 5),
        (lambda values: values.set("key", 2), 2, 2),
        (lambda values: values.atomic_create("key", lambda: 2), 2, 5),
        (lambda values: values.update("key", lambda n: n + 1, 0), 1, 6),
        (lambda values: values.create("key", 2), True, False),
        (lambda values: values.add("key", 2), 2, 7),
        (lambda values: values.delete("key"), False, True),
    ],
    ids=["get", "set", "atomic_create", "update", "create", "add", "delete"],
)
def test_a_handle_outlives_its_object(client, caplog, call, alone, after_another):
    values = client.state.object("a", "A")

    def remove():
        values.set("key", 100)
        client.removal.remove_object(client.state.find_object_id("a", "A"))

    remove()
    assert call(values) == alone
    remove()
    client.state.object("a", "A").set("key", 5)
    assert call(values) == after_another
    assert "was removed" not in caplog.text


def test_a_handle_uses_no_id_of_a_replaced_cluster():
    with run_cluster(1) as cluster, cluster.client() as client:
        reader, writer, other = (client.state.object(name, "A") for name in "aab")
        assert writer.set("key", "old") == reader.get("key")
        old_id = client.state.find_object_id("a", "A")
        cluster.replace()
        wait_until_disconnected(client)
        other.set("key", "other")
        assert client.state.find_object_id("b", "A") == old_id
        assert reader.get("key", None) is None
        writer.set("key", "new")
        assert (reader.get("key"), other.get("key")) == ("new", "other")


def test_a_get_costs_one_call_after_the_first(client, monkeypatch):
    client.state.object("a", "A").set("key", 1)
    values, runtime, calls = client.state.object("a", "A"), client.engine.runtime, []
    for name in ("read", "write"):

        def count(call, *rest, send=getattr(runtime, name)):  # noqa: B008
            calls.append(call.name)
            return send(call, *rest)

        monkeypatch.setattr(runtime, name, count)
    assert [values.get("key"), values.get("key"), values.get("absent", 0)] == [1, 1, 0]
    assert calls == ["GetObjectId", "GetState", "GetState", "GetState"]
