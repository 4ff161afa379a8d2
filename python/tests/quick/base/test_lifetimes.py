"""Values with a lifetime, as bytes and as JSON, in each flavour."""

# guarantee: value-lifetimes

from __future__ import annotations

import dataclasses
import datetime
import math
import pickle
import time

import pytest

from holdfast import BadRequest
from holdfast._wire.state_pb2 import CreateStateResponse
from holdfast.commit import Step
from holdfast.transfer import ExpiringValueRow, ValueRow
from tests.support.flavours import got, in_flavours
from tests.support.scale import HANG

HOUR, DAY = 3600, 86400
TEN_YEARS = 3653 * DAY
A = ("a", "A")

# Each writes the key "key" of the object A, whose id is `o`.
REPLACING = {
    "set": lambda it, o, **given: it.set(o, "key", b"2", **given),
    "equal set": lambda it, o, **given: it.set(o, "key", b"1", **given),
    "JSON set": lambda it, _, **given: it.object(*A).set("key", 2, **given),
    "put": lambda it, _, **given: it.commit([Step.put(A, "key", 2, **given)]),
}
KEEPING = {
    "create": lambda it, o, **given: it.create(o, "key", b"2", **given),
    "atomic_create": lambda it, o, **given: it.atomic_create(o, "key", lambda: b"2", **given),
    "exclusive": lambda it, o, **given: it.create_exclusive(o, "key", lambda _: b"2", **given),
    "update": lambda it, o, **given: it.update(o, "key", lambda _: b"2", **given),
    "equal update": lambda it, o, **given: it.update(o, "key", lambda _: b"1", **given),
    "add": lambda it, o, **given: it.add(o, "key", **given),
    "append": lambda it, o, **given: it.append(o, "key", b"2", **given),
    "step add": lambda it, _, **given: it.commit([Step.add(A, "key", **given)]),
    "JSON create": lambda it, _, **given: it.object(*A).create("key", 2, **given),
    "JSON atomic_create": lambda it, _, **given: it.object(*A).atomic_create("key", int, **given),
    "JSON update": lambda it, _, **given: it.object(*A).update("key", str, 0, **given),
    "JSON add": lambda it, _, **given: it.object(*A).add("key", **given),
}
WRITES = {**REPLACING, **KEEPING}


def hours(remaining):
    return None if remaining is None else math.ceil(remaining / HOUR)


@in_flavours()
async def test_each_write_replaces_or_keeps_the_lifetime(own, client, object_id):
    for name, write in WRITES.items():
        for before, given in [("absent", DAY), (HOUR, DAY), (HOUR, None), (None, DAY)]:
            if before == "absent":
                client.state.delete(object_id, "key")
            else:
                client.state.set(object_id, "key", b"1", expire=before)
            await got(write(own.state, object_id, expire=given))
            expected = given if before == "absent" or name in REPLACING else before
            found = client.state.get(object_id, "key")
            assert hours(found.remaining) == hours(expected), (name, before, given)


@in_flavours()
async def test_a_set_or_a_put_keeps_the_lifetime_on_request(own, client, object_id):
    for name, write in REPLACING.items():
        client.state.delete(object_id, "key")
        await got(write(own.state, object_id, expire="keep"))
        assert client.state.get(object_id, "key").remaining is None, name
        client.state.set(object_id, "key", b"0", expire=HOUR)
        await got(write(own.state, object_id, expire="keep"))
        found = client.state.get(object_id, "key")
        assert (found.value != b"0", hours(found.remaining)) == (True, 1), name


@in_flavours()
async def test_each_read_tells_the_remaining_time(own, client, object_id):
    client.state.set(object_id, "brief", b"1", expire=HOUR)
    client.state.set(object_id, "kept", b"2")
    keys, state = ["brief", "kept"], own.state
    for brief, kept in [
        [await got(state.get(object_id, key)) for key in keys],
        [await got(state.object(*A).get_item(key)) for key in keys],
        await got(state.get_many(object_id, keys)),
        await got(state.list_state(object_id)),
        (await got(state.list_state_page(object_id))).items,
    ]:
        assert HOUR - HANG < pickle.loads(pickle.dumps(brief)).remaining <= HOUR
        assert kept.remaining is None


def test_an_expired_value_is_deleted_and_can_be_created_again(client, object_id):
    values = client.state.object(*A)
    values.set("kept", 0)
    with client.state.follow(object_id) as follower:
        assert follower.next(HANG).values == {"kept": b"0"}
        began = time.monotonic()
        assert values.create("id", 1, expire=1)
        assert [follower.next(HANG).values for _ in range(2)] == [{"id": b"1"}, {"id": None}]
        assert time.monotonic() - began >= 0.99
    assert values.get_item("id") is None
    assert [values.create("id", value) for value in (2, 3)] == [True, False]


# guarantee: create-once
@pytest.mark.parametrize(
    "gone", [{"header": {"level": 8}, "is_gone": True}, {}], ids=["told", "empty"]
)
def test_a_create_goes_on_if_its_winner_went_before_the_node_read_it(
    client, object_id, monkeypatch, gone
):
    runtime = client.engine.runtime

    async def lose_once(*_):
        monkeypatch.undo()
        return CreateStateResponse(created=False, mod_revision=1, **gone)

    monkeypatch.setattr(runtime, "write", lose_once)
    first, second = (client.state.create(object_id, "key", value) for value in (b"", b"2"))
    assert (first.created, second.created, second.value) == (True, False, b"")


def test_a_renewal_keeps_the_revision(client, object_id):
    first = client.state.set(object_id, "key", b"1", expire=HOUR)
    renewed = client.state.set(object_id, "key", b"1", expire=DAY)
    assert (renewed.written, renewed.mod_revision) == (True, first.mod_revision)


def test_an_update_gives_its_lifetime_to_a_value_that_went_meanwhile(client, object_id):
    client.state.set(object_id, "key", b"1", expire=HOUR)

    def change(old):
        client.state.delete(object_id, "key")
        return b"new" if old is None else b"changed"

    client.state.update(object_id, "key", change, expire=DAY)
    found = client.state.get(object_id, "key")
    assert (found.value, hours(found.remaining)) == (b"new", 24)


# guarantee: checked-input
@pytest.mark.parametrize("name", WRITES)
def test_a_bad_lifetime_is_refused_before_anything_is_sent(client, name):
    for expire in (0, 0.999, -1, TEN_YEARS + 0.001, math.inf):
        with pytest.raises(BadRequest, match=f"expire is {expire}; it must be 1 to") as raised:
            WRITES[name](client.state, 1, expire=expire)
        assert raised.value.reason == "OUT_OF_BOUNDS"
    for expire in ("30d", datetime.timedelta(days=30)):
        with pytest.raises(
            TypeError, match=r"expire is of type .*; it must be a number of seconds"
        ):
            WRITES[name](client.state, 1, expire=expire)
    assert client.state.list_objects() == []


def test_the_longest_lifetime_is_accepted(client, object_id):
    client.state.set(object_id, "key", b"1", expire=TEN_YEARS)
    assert TEN_YEARS - HANG < client.state.get(object_id, "key").remaining <= TEN_YEARS


# guarantee: lossless-export
def test_an_export_and_its_import_keep_the_remaining_time(client, object_id):
    client.state.set(object_id, "brief", b"1", expire=HOUR)
    client.state.set(object_id, "kept", b"2")
    head, brief, kept = (row for part in client.state.export() for row in part)
    assert (type(brief), kept) == (ExpiringValueRow, ValueRow(object_id, "kept", b"2"))
    other = client.in_namespace(f"{client.namespace}-copy").state
    client.removal.remove_object(object_id)
    rows = [head, brief, kept, dataclasses.replace(brief, name="renamed")]
    assert [other.import_rows(rows) for _ in range(2)] == [4, 0]
    assert [hours(item.remaining) for item in other.list_state(object_id)] == [1, None, 1]
