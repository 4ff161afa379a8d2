"""Empty names, and new names with a stray character, are refused. Existing ones keep working."""

# guarantee: checked-input

from __future__ import annotations

import re

import pytest

from holdfast import BadRequest, Client, NotApplied, Unavailable
from holdfast._wire import calls, changesources_pb2, masters_pb2
from holdfast.instance import Instance
from holdfast.persistence import Object, StoreRefused, make_store
from holdfast.stm import Store
from holdfast.transfer import ObjectRow
from tests.support.cluster import wait_until

pytestmark = pytest.mark.filterwarnings("error")


def refusal(name, meant):
    return pytest.raises(BadRequest, match=re.escape(repr(name)) + ".*" + re.escape(repr(meant)))


@pytest.mark.parametrize("form", ["{}\r", "\ufeff{}", "{} ", "\xa0{}"])
def test_new_stray_namespace_is_refused(cluster, client, namespace, form):
    name = form.format(namespace)
    with cluster.client(namespace=name) as stray:
        for call in (
            lambda: stray.state.get_object_id("a", "A"),
            lambda: stray.state.find_object_id("a", "A"),
            lambda: client.in_namespace(name).locks.hold("job"),
            stray.watch,
            lambda: Store(stray).transact(lambda transaction: transaction.put("x", 1)),
        ):
            with refusal(name, namespace) as refused:
                call()
            assert refused.value.reason == "BAD_REQUEST"
    with pytest.raises(StoreRefused, match="invisible character"):
        make_store(f"holdfast://{cluster.text}/{name}").save(Object("Job"))


def test_existing_stray_namespace_is_read_written_and_removed(cluster, client, namespace):
    name = f"{namespace}\r"
    client.in_namespace(name).state.import_rows([ObjectRow(1, "a", "A")])
    assert make_store(f"holdfast://{cluster.text}/{name}").list() == []
    with cluster.client(namespace=name) as stray:
        stray.state.set(1, "key", b"1")
        assert stray.state.get(1, "key").value == b"1"
        stray.removal.remove_object(1)
        # A running program is not stopped by a moment without data.
        stray.locks.hold("job").release()
    wait_until(lambda: client.removal.remove_namespace(name), "nothing is left")
    assert client.removal.remove_namespace(name)


def test_failed_lookup_is_no_refusal():
    client = Client("127.0.0.1:1", namespace="prod\r", deadline=0.1)
    with pytest.raises(Unavailable):
        client.state.list_objects()
    with pytest.raises(NotApplied):
        client.state.get_object_id("a", "A")
    with pytest.raises(NotApplied):
        client.in_namespace("prod").masters.find_id("a\r")


@pytest.mark.parametrize("name", ["git\r", "\ufeffgit"])
def test_new_stray_sources_masters_and_locks_are_refused(client, name):
    for call in (
        client.changesources.find_id,
        client.masters.find_id,
        lambda name: client.hold_lease(name, Instance.random(), 60),
        client.locks.hold,
        lambda name: client.locks.lock(name).acquire(),
    ):
        with refusal(name, "git"):
            call(name)
    assert client.changesources.list_changesources() == client.masters.list_masters() == []
    client.locks.hold(" a\tb ").release()


def test_existing_stray_source_and_master_are_used_and_removed(client, namespace):
    source = changesources_pb2.FindChangeSourceIdRequest(namespace=namespace, name="git\r")
    master = masters_pb2.FindMasterIdRequest(namespace=namespace, name="a\n")
    source = client.engine.write(calls.FIND_CHANGE_SOURCE_ID, source).result().changesource_id
    master = client.engine.write(calls.FIND_MASTER_ID, master).result().master_id
    with client.hold_lease("a\n", Instance.random(), 60) as lease:
        lease.claim(client.changesources.find_id("git\r"))
    assert client.masters.find_id("a\n") == master
    client.removal.remove_changesource(source)
    client.removal.remove_master(master)


def test_keys_and_objects_are_data(client):
    object_ = client.state.object("a\r", "A")
    object_.set("key\r", 1)
    assert object_.get("key\r") == 1


@pytest.mark.parametrize(("name", "said"), [("staging", "'staging'.*holdfast ps"), ("", "empty")])
def test_named_local_cluster_does_not_select_the_default_one(monkeypatch, name, said):
    monkeypatch.delenv("HOLDFAST_ENDPOINTS", raising=False)
    monkeypatch.setenv("HOLDFAST_NAME", name)
    with pytest.raises(BadRequest, match=f"HOLDFAST_NAME is {said}"):
        Client()
    Client("a:1").close()
    monkeypatch.setenv("HOLDFAST_ENDPOINTS", "a:1")
    Client().close()
    monkeypatch.delenv("HOLDFAST_ENDPOINTS")
    monkeypatch.setenv("HOLDFAST_NAME", "default")
    Client().close()


def test_empty_values_are_refused_where_they_would_be_used(monkeypatch):
    for make in (lambda: Client(namespace=""), lambda: Client().in_namespace("")):
        with pytest.raises(BadRequest, match="namespace is empty"):
            make()
    for variable in ("HOLDFAST_NAMESPACE", "HOLDFAST_ENDPOINTS", "HOLDFAST_CREDENTIAL"):
        monkeypatch.setenv(variable, "")
    with pytest.raises(BadRequest, match="HOLDFAST_NAMESPACE is empty"):
        Client("a:1")
    with pytest.raises(BadRequest, match="HOLDFAST_ENDPOINTS is empty"):
        Client(namespace="ci")
    assert Client("a:1", namespace="ci").namespace == "ci"
