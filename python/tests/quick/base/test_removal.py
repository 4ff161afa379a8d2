"""Removal through the three flavours of the client."""

# guarantee: safe-removal

from __future__ import annotations

import asyncio

import pytest

from holdfast import BadRequest, NotFound, Refused, aio, client, twisted
from holdfast.instance import Instance
from holdfast.watch import StateDeleted, StateFilter
from tests.support.cluster import wait_until


def test_removed_object_ends_its_watch_and_frees_its_name(client, object_id):
    client.state.set(object_id, "key", b"1")
    with client.watch(StateFilter(object_id)) as watch:
        client.removal.remove_object(object_id)
        assert isinstance(watch.next().event, StateDeleted)
        with pytest.raises(NotFound):
            watch.next()
    with pytest.raises(NotFound):
        client.state.set(object_id, "key", b"2")
    assert client.state.get_object_id("a", "A") > object_id


def test_read_with_a_removed_id_is_refused(client, object_id):
    assert client.state.get(object_id, "key") is None
    client.removal.remove_object(object_id)
    client.state.object("a", "A").set("key", 1)
    for local in (False, True):
        with pytest.raises(NotFound, match=f"object {object_id} was removed") as refused:
            client.state.get(object_id, "key", local=local)
        assert refused.value.reason == "UNKNOWN_OBJECT"
    with pytest.raises(NotFound):
        client.state.atomic_create(object_id, "key", lambda: pytest.fail("the key exists"))
    new = client.state.find_object_id("a", "A", local=True)
    assert new > object_id
    assert client.state.get(new + 10**9, "key") is None


def test_what_a_lease_uses_stays(client, namespace, object_id):
    removal, source = client.removal, client.changesources.find_id("source")
    with client.hold_lease("master", Instance.random(), 60.0) as lease:
        lease.claim(source)
        master = client.masters.find_id("master")
        for remove, what, reason in [
            (removal.remove_changesource, source, "IN_USE"),
            (removal.remove_master, master, "IN_USE"),
            (removal.remove_namespace, namespace, "IN_USE"),
            (removal.remove_object, object_id, "MASTER_ALIVE"),
        ]:
            with pytest.raises(Refused) as refused:
                remove(what)
            assert refused.value.reason == reason
        removal.remove_object(object_id, force=True)
    removal.remove_changesource(source)
    removal.remove_master(master)
    assert client.changesources.get(source) is None
    assert client.masters.list_masters() == []


def test_namespace_is_removed_by_its_name(client, namespace, object_id):
    for nth in range(100):
        client.state.set(object_id, str(nth), b"1")
    with pytest.raises(BadRequest):
        client.removal.remove_namespace("")
    assert not client.removal.remove_namespace(namespace)
    wait_until(lambda: client.removal.remove_namespace(namespace), "nothing is left")
    assert client.state.find_object_id("a", "A") is None


def test_all_flavours_remove(cluster, namespace, object_id):
    async def main():
        async with aio.Client(cluster.endpoints, namespace=namespace) as awaiting:
            await awaiting.removal.remove_object(object_id)
            assert await awaiting.state.find_object_id("a", "A") is None

    asyncio.run(main())
    assert dir(client.Removal) == dir(aio.Removal) == dir(twisted.Removal)
