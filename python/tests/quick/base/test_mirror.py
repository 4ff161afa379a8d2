"""A mirror shows only states that its object has had, and says when it may be old."""

# guarantee: mirrors

from __future__ import annotations

import gc
import itertools
import os

import pytest

from holdfast import AccessDenied, BadRequest, Client, Unavailable, state, watch
from holdfast._mirror import copy, keeper
from holdfast.commit import Step
from holdfast.transfer import ValueRow
from tests.support.cluster import run_cluster, wait_until
from tests.support.flavours import got, in_flavours
from tests.support.fork import in_child
from tests.support.scale import HANG, NEVER
from tests.support.threads import begin

FLAGS = ("flags", "app")


async def following(states):
    """The next item of ``changes`` in any flavour."""
    return await states.__anext__() if hasattr(states, "__anext__") else next(states)


@in_flavours()
async def test_it_follows_an_object_from_before_its_creation_past_its_drop(own, client):
    values = client.state.object(*FLAGS)
    with await got(own.state.object(*FLAGS).mirror("on/")) as flags:
        states = flags.changes()
        assert (await following(states), client.state.find_object_id(*FLAGS)) == ({}, None)
        client.state.object("flags", "another class").set("on/x", 1)
        steps = [Step.put(FLAGS, key, [1]) for key in ("on/b", "on/a", "off")]
        revision = client.state.commit(steps).revision
        both = await following(states)
        assert (list(both), both.revision >= revision) == (["on/a", "on/b"], True)
        flags["on/a"].append(2)
        values.delete("on/b")
        assert await following(states) == {"on/a": [1]}
        assert (len(flags), "on/b" in flags, flags.get("on/b"), len(both)) == (1, False, None, 2)

        client.removal.remove_object(client.state.get_object_id(*FLAGS))
        assert await following(states) == {}
        values.set("on/c", None)
        await got(flags.wait_for())
        assert dict(flags.items()) == {"on/c": None}
    with pytest.raises(BadRequest, match="closed"):
        flags.get("on/c")


def test_a_large_drop_is_one_step(client, monkeypatch):
    object_id = client.state.get_object_id(*FLAGS)
    for part in range(3):
        client.state.import_rows([ValueRow(object_id, f"{part}/{n}", b"1") for n in range(1000)])
    flags, sizes, tell = client.state.object(*FLAGS).mirror(), set(), keeper.Keeper._tell
    monkeypatch.setattr(keeper.Keeper, "_tell", lambda it: (sizes.add(len(flags)), tell(it)))
    with client.watch(watch.StateFilter(object_id)) as deletes:
        client.removal.remove_object(object_id)
        assert len({change.revision for change in itertools.islice(deletes, 3000)}) > 1
    flags.wait_for()
    assert sizes - {3000} == {0}


def test_a_commit_between_two_pages_is_shown_whole(client, monkeypatch):
    client.state.commit([Step.put(FLAGS, key, "x" * 600_000) for key in "abz"])
    pages = keeper.paging.pages

    def with_a_commit(first, rows, read_after):
        async def read(last):
            await state.State(client.context).commit([Step.put(FLAGS, key, 2) for key in "az"])
            return await read_after(last)

        return pages(first, rows, read)

    monkeypatch.setattr(keeper.paging, "pages", with_a_commit)
    flags = client.state.object(*FLAGS).mirror()
    assert [flags["a"], flags["z"]] == [2, 2]


def test_a_snapshot_is_whole_although_revisions_arrive_while_it_is_copied():
    class Changing(dict):
        def copy(self):
            half = {"a": self["a"]}
            own.change({"a": b"2", "b": None}, 2)
            own.change({"c": b"3"}, 3)
            return {**half, **{key: it for key, it in self.items() if key != "a"}}

    own = copy.Copy()
    own.replace(Changing(a=b"1", b=b"1"), 1)
    snapshot, _ = own.snapshot()
    assert (snapshot, snapshot.revision) == ({"a": 2, "c": 3}, 3)


def test_wait_for_needs_no_event_and_no_report(cluster, namespace, monkeypatch):
    monkeypatch.setattr("holdfast._facade.mirror.PROGRESS_SECONDS", NEVER)
    with Client(cluster.text, namespace=namespace, deadline=HANG) as client:
        flags = client.state.object(*FLAGS).mirror()
        far = begin(flags.wait_for, 2**60)
        for nth in range(3):
            revision = client.state.commit([Step.put(("other", "app"), "key", nth)]).revision
            flags.wait_for(revision)
            assert flags.snapshot().revision >= revision
    with pytest.raises(BadRequest, match="closed"):
        far.result(HANG)


def test_a_value_that_is_not_json_fails_only_its_read(client):
    object_id = client.state.get_object_id(*FLAGS)
    for key, value in [("bad", b"\xff"), ("two", b"1 2"), ("good", b" true\n")]:
        client.state.set(object_id, key, value)
    flags = client.state.object(*FLAGS).mirror()
    for key in ("bad", "two"):
        with pytest.raises(TypeError, match=f"'{key}' is not JSON"):
            flags.get(key)
    assert (flags["good"], "bad" in flags, list(flags)) == (True, True, ["bad", "good", "two"])


def test_it_serves_through_an_outage_unless_it_is_too_old():
    with run_cluster(1) as cluster, cluster.client() as client:
        values = client.state.object(*FLAGS)
        values.set("key", 1)
        with pytest.raises(ValueError, match=r"the minimum is 0\.5"):
            values.mirror(max_age=0.499)
        lasting, strict = values.mirror(), values.mirror(max_age=0.5)
        cluster.stop()
        wait_until(lambda: strict.age > 0.5, "it has aged")
        with pytest.raises(Unavailable, match=r"max_age is 0\.5"):
            strict.get("key")
        assert lasting["key"] == 1
        cluster.up()
        values.set("key", 2)
        lasting.wait_for()
        assert lasting["key"] == 2
        wait_until(lambda: strict.age < 0.5, "it is confirmed again")


def test_a_revoked_credential_fails_its_reads(secured):
    with Client(credential=secured.add_client("app")) as client:
        flags = client.state.object(*FLAGS).mirror()
        states = flags.changes()
        next(states)
        secured.run("clients", "remove", "app")
        for read in (lambda: next(states), lambda: flags.get("key")):
            with pytest.raises(AccessDenied):
                read()


def test_the_first_read_of_a_forked_child_is_current(client, monkeypatch):
    monkeypatch.setattr("holdfast._facade.mirror._FORK_WAIT", HANG)
    values = client.state.object(*FLAGS)
    flags = values.mirror()

    def child():
        values.set("pid", os.getpid())
        assert flags["pid"] == os.getpid()
        values.delete("pid")
        wait_until(lambda: not flags, "the child's copy follows")

    assert in_child(child) == 0
    values.set("key", 1)
    wait_until(lambda: flags == {"key": 1}, "the parent's copy follows")


def test_closing_or_collecting_it_ends_its_stream(client):
    closed, collected = (client.state.object(*FLAGS).mirror() for _ in range(2))
    watches = [it._keeper()._watch for it in (closed, collected)]
    rendering = begin(list, closed.changes())
    closed.close()
    rendering.result(HANG)
    del collected
    gc.collect()
    wait_until(lambda: client.cluster.members() and all(it._is_closed for it in watches), "it ends")
