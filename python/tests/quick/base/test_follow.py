"""A follower delivers the latest value of each key, in order, and resumes from its cursor."""

# guarantee: follow

from __future__ import annotations

import asyncio
from concurrent.futures import CancelledError

import pytest

from holdfast import BadRequest, NotFound, OtherCluster, aio, follow, state
from holdfast.transfer import ValueRow
from tests.support.cluster import run_cluster
from tests.support.scale import HANG
from tests.support.threads import begin


def values(follower, count):
    return [next(follower).values for _ in range(count)]


def test_values_come_by_revision_and_then_each_change(cluster, client, object_id):
    client.state.set(object_id, "z", b"1")
    client.state.import_rows([ValueRow(object_id, key, b"") for key in "ab"])
    rest = [{"a": b"", "b": b""}, {"z": None}]
    with client.state.follow(object_id) as follower:
        first = next(follower)
        client.state.delete(object_id, "z")
        assert [first.values, *values(follower, 2)] == [{"z": b"1"}, *rest]
        waiting = begin(follower.next)
    with pytest.raises(CancelledError):
        waiting.result(HANG)

    async def resume():
        async with aio.Client(cluster.text, namespace=client.namespace) as other:
            follower = other.state.follow(object_id, first.cursor + "\n")
            assert [(await follower.next()).values for _ in rest] == rest
            await other.removal.remove_object(object_id)
            assert (await follower.next()).values == {"a": None, "b": None}
            with pytest.raises(NotFound):
                await follower.next()

    asyncio.run(resume())


def test_writes_between_two_pages_keep_their_order(client, object_id, monkeypatch):
    for key in "mn":
        client.state.set(object_id, key, b"1")
    read = follow.Follower._page

    async def one_key_a_page(follower, after, limit=1):
        for key in "az" if after == "m" else "":
            await state.State(client.context).set(object_id, key, b"1")
        return await read(follower, after, limit)

    monkeypatch.setattr(follow.Follower, "_page", one_key_a_page)
    with client.state.follow(object_id) as follower:
        assert values(follower, 4) == [{key: b"1"} for key in "mnaz"]


def test_a_foreign_cursor_is_refused(client, object_id):
    client.state.set(object_id, "key", b"1")
    cursor = next(client.state.follow(object_id)).cursor
    for bad in ["12", cursor + "000000", cursor.replace(":", ":x", 1)]:
        with pytest.raises(BadRequest):
            next(client.state.follow(object_id, bad))
    with pytest.raises(BadRequest):
        next(client.state.follow(client.state.get_object_id("b", "B"), cursor))


def test_it_outlasts_lost_history_but_not_its_cluster():
    with run_cluster(1) as cluster, cluster.client() as client:
        object_id = client.state.get_object_id("a", "A")
        client.state.set(object_id, "gone", b"1")
        follower = client.state.follow(object_id)
        cursor = next(follower).cursor
        for key, value in [("a", b"1"), ("b", b"1"), ("a", b"2")]:
            client.state.set(object_id, key, value)
        client.state.delete(object_id, "gone")
        cluster.stop()
        waiting = begin(lambda: values(follower, 2))
        cluster.up()
        assert waiting.result(HANG) == [{"b": b"1", "gone": None}, {"a": b"2"}]
        assert values(client.state.follow(object_id, cursor), 2) == [{"b": b"1"}, {"a": b"2"}]

        cluster.replace()
        assert client.state.get_object_id("a", "A") == object_id
        for old in (follower, client.state.follow(object_id, cursor)):
            with pytest.raises(OtherCluster):
                next(old)
