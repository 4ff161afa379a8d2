"""A write without a fence inherits that of the innermost enclosing claim or lock."""

# guarantee: fenced-writes

from __future__ import annotations

import json
import os
import pickle

import pytest

from holdfast import BadRequest, Client, NotFound, StaleFence
from holdfast.stm import Store
from holdfast.transfer import ValueRow
from tests.quick.base.test_fences import VALUES, VARIABLES
from tests.support.flavours import got, in_flavours
from tests.support.fork import in_child
from tests.support.scale import NEVER

ORIGINS = {"claim": "the claim of job", "lock": "lock job"}


class Commands:
    """Sets the environment as the commands do."""

    def __init__(self, client, monkeypatch):
        self._client, self._monkeypatch = client, monkeypatch

    def grant(self, kind, *, is_live, **fields):
        """An entry of the list, for a new grant of ``job``."""
        client = self._client
        if kind == "lock":
            held = client.locks.hold("job", ttl=NEVER)
            token, own = held.fence.token, {"session": os.getsid(0)}
            if not is_live:
                held.release()
        else:
            source = client.changesources.find_id("job")
            token = client.changesources.set_master(source, client.masters.find_id("m"))
            own = {"source": str(source)}
            if not is_live:
                client.changesources.set_master(source, None)
        place = {"cluster": client.engine.runtime.pool.cluster, "namespace": client.namespace}
        return {"kind": kind, "name": "job", "fence": str(token), **place, **own, **fields}

    def enter(self, *grants):
        """A client under these grants."""
        self._monkeypatch.setenv("HOLDFAST_GRANTS", json.dumps(grants))
        return Client()


@pytest.fixture
def commands(cluster, client, monkeypatch):
    monkeypatch.setenv("HOLDFAST_ENDPOINTS", cluster.text)
    monkeypatch.setenv("HOLDFAST_NAMESPACE", client.namespace)
    return Commands(client, monkeypatch)


def write(client):
    return client.state.object("a", "A").set("key", 1)


@pytest.mark.parametrize("kind", ORIGINS)
def test_every_write_inherits(commands, client, object_id, kind):
    stale = commands.enter(commands.grant(kind, is_live=False))
    live = commands.enter(commands.grant(kind, is_live=True, unknown="is ignored"))
    refusal = pytest.raises(StaleFence, match=f"; the fence was inherited from {ORIGINS[kind]}$")
    with stale, live:
        for key, one in VALUES.items():
            client.state.set(object_id, key, b"1")
            with refusal as raised:
                one(stale.state, object_id, key)
            assert raised.value.reason == ("STALE_FENCE" if kind == "claim" else "LOCK_LOST")
            one(live.state, object_id, key)
        for key, one in VARIABLES.items():
            Store(client).transact(lambda it, key=key: it.put(key, 1))
            with refusal:
                one(Store(stale), key)
            one(Store(live), key)
        with refusal:
            stale.state.create_exclusive(object_id, "new", lambda _: pytest.fail("it has run"))


@in_flavours()
async def test_the_first_call_of_each_flavour_inherits(flavour, commands, object_id):
    commands.enter(commands.grant("claim", is_live=False))
    own = flavour.Client()
    with pytest.raises(StaleFence, match="inherited"):
        await got(own.state.set(object_id, "key", b"1"))
    await got(own.close())


def test_the_innermost_grant_of_the_cluster_and_namespace_counts(commands, client):
    stale, live = commands.grant("lock", is_live=False), commands.grant("claim", is_live=True)
    with commands.enter(stale, live) as own:
        write(own)
    for elsewhere in ({"cluster": "other"}, {"namespace": "other"}):
        with commands.enter(live, {**stale, **elsewhere}) as own:
            write(own)
        with commands.enter(stale, {**live, **elsewhere}) as own, pytest.raises(StaleFence):
            write(own)
    with commands.enter(stale) as own:
        other = own.in_namespace(f"{client.namespace}-other")
        write(other)
        with pytest.raises(StaleFence):
            write(other.in_namespace(client.namespace))


def test_own_fences_win_and_explicit_endpoints_inherit_nothing(commands, cluster, object_id):
    with commands.enter(commands.grant("claim", is_live=False)) as own, Client(cluster.text) as it:
        write(it)
        assert own.standby("s", "m2", ttl=NEVER).run(write) == 1
        assert own.state.import_rows([ValueRow(object_id, "imported", b"1")]) == 1
        with own.locks.hold("own", ttl=NEVER) as held:
            assert own.state.set(object_id, "key", b"2", fence=held.fence).written
        with pytest.raises(StaleFence) as raised:
            own.state.set(object_id, "key", b"3", fence=held.fence)
    assert "inherited" not in str(raised.value)


@pytest.mark.parametrize("kind", ORIGINS)
def test_a_daemon_leaves_a_lock_behind_but_not_a_claim(commands, kind):
    def daemon():
        with pytest.raises(StaleFence):
            write(own)
        os.setsid()
        if kind == "lock":
            write(own)
        else:
            with pytest.raises(StaleFence):
                write(own)

    own = commands.enter(commands.grant(kind, is_live=False))
    assert in_child(daemon) == 0


def test_a_pickled_client_inherits_from_the_process_that_loads_it(commands, client, monkeypatch):
    pickled = pickle.dumps(commands.enter(commands.grant("claim", is_live=False)))
    with pickle.loads(pickled) as own, pytest.raises(StaleFence):
        write(own)
    with pickle.loads(pickle.dumps(client)) as own:
        write(own)
    monkeypatch.setenv("HOLDFAST_GRANTS", "")
    with pickle.loads(pickled) as own:
        write(own)


def test_the_refusal_for_a_removed_source_keeps_its_type(commands, client):
    grant = commands.grant("claim", is_live=False)
    client.removal.remove_changesource(int(grant["source"]))
    with commands.enter(grant) as own, pytest.raises(StaleFence, match="inherited") as raised:
        write(own)
    assert isinstance(raised.value, NotFound)


def test_a_malformed_list_is_an_error(commands, cluster, monkeypatch):
    claim, lock = (commands.grant(kind, is_live=False) for kind in ORIGINS)
    faults = [{"kind": "lease"}, {"cluster": ""}, {"fence": 12}, {"fence": str(2**64)}]
    entries = [1, {}, {**claim, "source": "-3"}, {**lock, "session": "1"}]
    entries += [{**claim, **fault} for fault in faults]
    for text in ["job:12", "{}", "[" * 100_000, *(json.dumps([one]) for one in entries)]:
        monkeypatch.setenv("HOLDFAST_GRANTS", text)
        with pytest.raises(BadRequest, match="HOLDFAST_GRANTS is malformed"):
            Store()
    Client(cluster.text)
