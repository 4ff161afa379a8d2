"""A follower delivers the latest value of each key, in order, and resumes from its cursor."""

# guarantee: follow

from __future__ import annotations

import asyncio
import contextlib
import gc
from concurrent.futures import CancelledError

import pytest

from holdfast import BadRequest, Compacted, NotFound, OtherCluster, aio, follow, state, watch
from holdfast.transfer import ObjectRow, ValueRow
from tests.support.cluster import run_cluster, wait_until
from tests.support.flavours import got, in_flavours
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


@in_flavours()
async def test_a_wait_with_a_time_limit_loses_no_batch(own, object_id):
    follower = own.state.follow(object_id)
    for seconds in (0, 0.01):
        assert await got(follower.next(seconds)) is None
    await got(own.state.set(object_id, "key", b"1"))
    assert (await got(follower.next(HANG))).values == {"key": b"1"}
    with pytest.raises(TypeError, match="seconds is of type str"):
        await got(follower.next("1s"))
    with pytest.raises(NotFound):
        await got(own.state.follow(object_id + 1).next(HANG))


def test_writes_between_two_pages_keep_their_order(client, object_id, monkeypatch):
    for key in "mn":
        client.state.set(object_id, key, b"1")
    read = follow.Follower._page

    async def one_key_a_page(follower, after, **_):
        for key in "az" if after == "m" else "":
            await state.State(client.context).set(object_id, key, b"1")
        return await read(follower, after, limit=1)

    monkeypatch.setattr(follow.Follower, "_page", one_key_a_page)
    with client.state.follow(object_id) as follower:
        assert values(follower, 4) == [{key: b"1"} for key in "mnaz"]


def test_the_mark_waits_for_a_key_that_is_rewritten_between_two_pages(
    client, object_id, monkeypatch
):
    for key in "mn":
        client.state.set(object_id, key, b"1")
    read = follow.Follower._page

    async def one_key_a_page(follower, after, **_):
        if after == "m":
            await state.State(client.context).set(object_id, "n", b"2")
            await state.State(client.context).get_object_id("unrelated", "B")
        return await read(follower, after, limit=1)

    monkeypatch.setattr(follow.Follower, "_page", one_key_a_page)
    with client.state.follow(object_id) as follower:
        batches = [next(follower), next(follower)]
        client.state.set(object_id, "z", b"1")
        assert [(it.values, it.caught_up) for it in (*batches, next(follower))] == [
            ({"m": b"1"}, False),
            ({"n": b"2"}, True),
            ({"z": b"1"}, False),
        ]


@in_flavours()
async def test_empty_batches_come_only_on_request(own, object_id, monkeypatch):
    monkeypatch.setattr(follow, "_SILENCE", 0)
    plain, told = own.state.follow(object_id), own.state.follow(object_id, progress=True)
    batches = [await got(told.next(HANG)) for _ in range(2)]
    assert [(it.values, it.caught_up) for it in batches] == [({}, True), ({}, False)]
    assert await got(plain.next(0.01)) is None
    await got(own.state.set(object_id, "a", b"1"))
    await got(own.state.get_object_id("unrelated", "B"))
    resumed = own.state.follow(object_id, batches[0].cursor)
    for follower in (plain, resumed):
        batch = await got(follower.next(HANG))
        assert (batch.values, batch.caught_up) == ({"a": b"1"}, True)


def test_a_foreign_cursor_is_refused(client, object_id):
    client.state.set(object_id, "key", b"1")
    cursor = next(client.state.follow(object_id)).cursor
    client.state.set(object_id, "key", b"2")
    assert next(client.state.follow(object_id, f"\ufeff {cursor} \r\n")).values == {"key": b"2"}
    for damaged in ["12", cursor[1:], f'"{cursor}', f"\u200b{cursor}", f"{cursor}\n{cursor}"]:
        with pytest.raises(BadRequest, match="malformed"):
            next(client.state.follow(object_id, damaged))
    for bad in [cursor + "000000", cursor.replace(":", ":x", 1)]:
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


# guarantee: safe-restore
def test_a_cursor_outlasts_a_restore_that_has_its_writes(tmp_path):
    with run_cluster(1) as cluster, cluster.client() as client:
        object_id, other = (client.state.get_object_id(name, "A") for name in "ab")
        running = client.state.follow(object_id)

        def write(key):
            client.state.set(object_id, key, b"")
            return next(running).cursor

        early, last = write("a"), write("b")
        cluster.run("backup", str(tmp_path / "backup"))
        later = write("lost")
        cluster.restore(tmp_path / "backup")
        with pytest.raises(OtherCluster):
            next(running)

        # The same client goes on, once it has looked the ids up again.
        assert [client.state.get_object_id(name, "A") for name in "ab"] == [object_id, other]
        with pytest.raises(OtherCluster, match="a mirror must start again") as refused:
            next(client.state.follow(object_id, later))
        restored = refused.value.fields["cursor"]
        assert restored in str(refused.value)
        assert restored.partition(":")[2] == last.partition(":")[2]
        for cursor, expected in [(early, {"b": b""}), (last, {}), (restored, {})]:
            batch = next(client.state.follow(object_id, cursor))
            assert (batch.after_gap, batch.values) == (True, expected)
        with pytest.raises(BadRequest, match="not a cursor of this object"):
            next(client.state.follow(other, early))
        with pytest.raises(OtherCluster, match="start again without it"):
            next(client.state.follow(other, later))


@pytest.fixture
def lose_history(monkeypatch):
    """Returns a function that makes the next watch end as compacted."""
    connect = watch.Watch._connect

    async def refuse(_):
        monkeypatch.setattr(watch.Watch, "_connect", connect)
        raise Compacted("COMPACTED", "the history is gone")

    return lambda: monkeypatch.setattr(watch.Watch, "_connect", refuse)


def test_changes_between_two_pages_after_a_gap_come_once(
    client, object_id, lose_history, monkeypatch
):
    client.state.import_rows([ValueRow(object_id, key, b"") for key in "abyz"])
    follower, read = client.state.follow(object_id), follow.Follower._page
    next(follower)
    client.state.delete(object_id, "y")
    lose_history()

    async def one_key_a_page(follower, after, **_):
        if after == "a":
            await state.State(client.context).set(object_id, "z", b"1")
            await state.State(client.context).delete(object_id, "z")
            # The watch passes this revision without a change.
            await state.State(client.context).get_object_id("b", "B")
        return await read(follower, after, limit=1)

    monkeypatch.setattr(follow.Follower, "_page", one_key_a_page)
    assert values(follower, 3) == [{"y": None}, {"z": b"1"}, {"z": None}]


@pytest.mark.parametrize("has_history", [True, False])
def test_no_consumer_goes_on_across_an_import_of_its_object(client, lose_history, has_history):
    object_id = client.state.get_object_id("o", "O")
    client.state.set(object_id, "a", b"42")
    running = client.state.follow(object_id)
    cursor = next(running).cursor
    client.removal.remove_object(object_id)
    client.state.import_rows([ObjectRow(object_id, "o", "O"), ValueRow(object_id, "a", b"42")])
    if has_history:
        assert next(running).values == {"a": None}
    else:
        lose_history()
    for follower in (running, client.state.follow(object_id, cursor)):
        with pytest.raises(BadRequest, match="repeats every value"):
            follower.next(HANG)
    with client.state.follow(object_id) as anew:
        cursor = next(anew).cursor
    with client.state.follow(object_id, cursor) as resumed:
        client.state.set(object_id, "b", b"1")
        assert next(resumed).values == {"b": b"1"}


@in_flavours()
async def test_a_gap_of_only_deletes_is_reported_once(own, object_id, lose_history):
    await got(own.state.set(object_id, "gone", b""))
    first = await got(own.state.follow(object_id).next(HANG))
    await got(own.state.delete(object_id, "gone"))
    lose_history()
    follower = own.state.follow(object_id, first.cursor)
    empty = await got(follower.next(HANG))
    await got(own.state.set(object_id, "a", b""))
    batches = [first, empty, await got(follower.next(HANG))]
    assert [batch.after_gap for batch in batches] == [False, True, False]
    assert [batch.caught_up for batch in batches] == [True, True, False]
    assert [batch.values for batch in batches] == [{"gone": b""}, {}, {"a": b""}]


def test_a_collected_follower_or_watch_is_closed(client, object_id):
    follower, changes = client.state.follow(object_id), client.watch()
    for value in (b"1", b"2"):
        client.state.set(object_id, "key", value)
        next(follower)
    streams = [it._stream._messages.stream for it in (follower._core._watch, changes._core)]
    del follower, changes
    gc.collect()
    wait_until(lambda: all(stream.is_closed for stream in streams), "both streams are closed")


async def impatiently(source):
    """The next item, from calls that are each cancelled after a moment."""
    while True:
        with contextlib.suppress(asyncio.TimeoutError):
            return await asyncio.wait_for(source.next(), 0.02)


def test_cancelled_calls_get_on_however_slow_the_nodes(hidden_cluster, namespace, monkeypatch):
    async def run():
        async with aio.Client(hidden_cluster.text, namespace=namespace) as client:
            object_id = await client.state.get_object_id("a", "A")
            changes, follower = await client.watch(), client.state.follow(object_id)
            # The connection stays sound, so only the stream's silence tells.
            changes._core._stream._messages.stream.cancel()
            monkeypatch.setattr(watch, "_SILENCE_SECONDS", 1.0)
            await client.state.set(object_id, "key", b"1")
            for proxy in hidden_cluster.proxies:
                monkeypatch.setattr(proxy, "delay", 0.02)
            assert (await impatiently(follower)).values == {"key": b"1"}
            assert (await impatiently(changes)).event.name == "key"

    asyncio.run(asyncio.wait_for(run(), HANG))
