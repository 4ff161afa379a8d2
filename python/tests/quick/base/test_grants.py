"""A write inherits the fences of all commands that it runs under."""

# guarantee: fenced-writes

from __future__ import annotations

import json
import os
import pickle

import pytest

from holdfast import BadRequest, Client, Refused, SourceRemoved, StaleFence, unfenced
from holdfast.changesources import LockFence
from holdfast.commit import Step
from holdfast.persistence import Object, StoreRefused, make_store
from holdfast.stm import Plan, Store
from tests.quick.base.test_fences import VALUES, VARIABLES
from tests.support.flavours import got, in_flavours
from tests.support.fork import in_child
from tests.support.scale import NEVER

ORIGINS = {"claim": "the claim of job", "lock": "lock job"}
ELSEWHERE = -1
"""A session that this process is not in."""


class Commands:
    """Sets the environment as the commands do."""

    def __init__(self, client, monkeypatch):
        self._client, self._monkeypatch = client, monkeypatch

    def grant(self, kind, *, is_live, is_lost=False, **fields):
        """An entry of the list, for a new grant of ``job``, as release 0.12.0 writes it."""
        client = self._client
        if kind == "lock":
            held = client.locks.hold("job", ttl=NEVER)
            token, own = held.fence.token, {"session": os.getsid(0)}
            if is_lost:
                client.masters.close_lease(client.locks.get("job").holders[0].lease_id)
            elif not is_live:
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
    refusal = pytest.raises(StaleFence, match=f"inherited from {ORIGINS[kind]}; .*unfenced")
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
        with refusal:
            stale.removal.remove_object(object_id)
        # A commit that only compares is a read.
        assert stale.state.commit([Step.expect(("a", "A"), "absent", 0)]).committed
        assert Store(stale).prepare(Plan().expect_version("absent", 0)).commit()
        live.removal.remove_object(object_id, force=True)


@pytest.mark.parametrize("size", [1, 5 << 20], ids=["one request", "upload"])
def test_an_object_store_inherits(commands, cluster, client, size):
    def store_under(*grants):
        commands.enter(*grants)
        return make_store(f"holdfast://{cluster.text}/{client.namespace}")

    ended = commands.grant("lock", is_live=False)
    successor = store_under(commands.grant("lock", is_live=True))
    id_ = successor.save(Object("Job", b"n" * size))
    old = store_under(ended)
    job = old.load(id_)
    job.body = b"o" * size
    for write in (lambda: old.save(job), lambda: old.remove(id_)):
        with pytest.raises(StoreRefused, match="inherited from lock job"):
            write()
    assert store_under().load(id_).body[:1] == b"n"
    with unfenced():
        old.remove(id_)


@in_flavours()
async def test_the_first_call_of_each_flavour_inherits(flavour, commands, object_id):
    commands.enter(commands.grant("claim", is_live=False))
    own = flavour.Client()
    with pytest.raises(StaleFence, match="inherited"):
        await got(own.state.set(object_id, "key", b"1"))
    await got(own.close())


def test_all_grants_of_the_cluster_count(commands):
    stale, live = commands.grant("claim", is_live=False), commands.grant("lock", is_live=True)
    for grants in ((stale, live), (live, stale)):
        with commands.enter(*grants) as own, pytest.raises(StaleFence, match="the claim of job"):
            write(own)
    with commands.enter(live, {**stale, "cluster": "other"}) as own:
        write(own)
    with commands.enter(stale, {**live, "cluster": "other"}) as own, pytest.raises(StaleFence):
        write(own)


@pytest.mark.parametrize("kind", ORIGINS)
def test_a_write_to_another_namespace_inherits(commands, client, kind):
    stale, live = commands.grant(kind, is_live=False), commands.grant(kind, is_live=True)
    other = f"{client.namespace}-other"
    with commands.enter(live) as own:
        write(own.in_namespace(other))
    refusal = pytest.raises(StaleFence, match=f"{ORIGINS[kind]} in namespace {client.namespace};")
    with commands.enter(stale) as own:
        with refusal:
            write(own.in_namespace(other))
        # A lock of the same name in the write's namespace is another lock.
        with own.in_namespace(other).locks.hold("job", ttl=NEVER), refusal:
            write(own.in_namespace(other))
    if kind == "lock":
        with commands.enter({**stale, "session": ELSEWHERE}) as daemon:
            write(daemon.in_namespace(other))


def test_a_newer_grant_replaces_a_lost_one_of_the_environment(commands, object_id):
    lost = commands.grant("lock", is_live=False, is_lost=True, session=ELSEWHERE)
    with commands.enter(lost) as own:
        with own.locks.hold("job", ttl=NEVER):
            assert [own.state.add(object_id, "n") for _ in range(2)] == [1, 2]
            with pytest.raises(StaleFence):
                own.state.set(object_id, "key", b"1", fence=LockFence("job", int(lost["fence"])))
        with pytest.raises(StaleFence):
            write(own)
    with commands.enter(lost, commands.grant("lock", is_live=True)) as own:
        write(own)


def test_only_unfenced_takes_a_fence_away(commands, cluster, client, object_id):
    own = commands.enter(commands.grant("claim", is_live=False))
    refusal = pytest.raises(StaleFence, match="the claim of job")
    with own, Client(cluster.text) as explicit, own.locks.hold("own", ttl=NEVER) as held:
        store = Store(cluster.text, namespace=client.namespace)
        writes = [
            lambda: write(explicit),
            lambda: store.transact(lambda it: it.put("key", 1)),
            lambda: own.state.set(object_id, "key", b"2", fence=held.fence),
            lambda: own.standby("s", "m2", ttl=NEVER).run(write),
        ]
        for one in writes:
            with refusal as raised:
                one()
            assert raised.value.fields["inherited_from"] == "the claim of job"
            with unfenced():
                one()
    with unfenced(), pytest.raises(StaleFence) as raised:
        client.state.set(object_id, "key", b"3", fence=held.fence)
    assert "inherited" not in str(raised.value)


def test_a_write_has_up_to_64_fences(commands, client):
    holds = [client.locks.hold(str(nth), ttl=NEVER).fence for nth in range(65)]
    entry = commands.grant("lock", is_live=False)
    grants = [{**entry, "name": one.lock, "fence": str(one.token)} for one in holds]
    with commands.enter(*grants[:64], grants[0]) as own:
        write(own)
    with commands.enter(*grants) as own, pytest.raises(Refused, match="64"):
        write(own)


@pytest.mark.parametrize("kind", ORIGINS)
def test_another_cluster_at_the_endpoint_of_a_grant_is_refused(commands, cluster, kind):
    there = cluster.endpoints[0].replace("127.0.0.1", "LocalHost")
    grant = commands.grant(kind, is_live=True, cluster="old", endpoints=[there])
    with commands.enter(grant) as own:
        for namespace in (own.namespace, f"{own.namespace}-other"):
            with pytest.raises(StaleFence, match=f"replaced cluster old at .* {ORIGINS[kind]}"):
                write(own.in_namespace(namespace))
    with commands.enter({**grant, "endpoints": ["127.0.0.1:1"]}) as own:
        write(own)
    if kind == "lock":
        with commands.enter({**grant, "session": ELSEWHERE}) as daemon:
            write(daemon)
        with commands.enter({**grant, "name": "own"}) as own, own.locks.hold("own", ttl=NEVER):
            write(own)


def test_a_daemon_drops_a_released_lock_and_writes_once(commands, object_id):
    def daemon():
        with pytest.raises(StaleFence):
            write(own)
        os.setsid()
        assert [own.state.add(object_id, "n") for _ in range(2)] == [1, 2]

    outer, inner = (commands.grant("lock", is_live=False) for _ in range(2))
    own = commands.enter(outer, inner)
    assert in_child(daemon) == 0
    with commands.enter({**outer, "session": ELSEWHERE}) as detached:
        store = Store(detached)
        store.transact(lambda it: it.put("n", it.get("n", 0) + 1))
        assert store.usevar("n").version == 1


@pytest.mark.parametrize("kind", ORIGINS)
def test_a_daemon_never_drops_a_lost_lock_or_a_claim(commands, object_id, kind):
    released = commands.grant("lock", is_live=False, session=ELSEWHERE)
    lost = commands.grant(kind, is_live=False, is_lost=True, session=ELSEWHERE)
    refusal = pytest.raises(StaleFence, match=ORIGINS[kind])
    for grants in ((released, lost), (lost, released)):
        with commands.enter(*grants) as own:
            with refusal:
                write(own)
            with refusal:
                own.state.create_exclusive(object_id, "new", lambda _: pytest.fail("it has run"))


def test_a_daemon_never_drops_an_explicit_fence(commands, object_id):
    grant = commands.grant("lock", is_live=False, session=ELSEWHERE)
    with commands.enter(grant) as own, pytest.raises(StaleFence):
        own.state.set(object_id, "key", b"1", fence=LockFence("job", int(grant["fence"])))


def test_a_pickled_client_inherits_from_the_process_that_loads_it(commands, monkeypatch):
    pickled = pickle.dumps(commands.enter(commands.grant("claim", is_live=False)))
    with pickle.loads(pickled) as own, pytest.raises(StaleFence):
        write(own)
    monkeypatch.setenv("HOLDFAST_GRANTS", "")
    with pickle.loads(pickled) as own:
        write(own)


def test_the_refusal_for_a_removed_source_keeps_its_type(commands, client):
    grant = commands.grant("claim", is_live=False)
    client.removal.remove_changesource(int(grant["source"]))
    with commands.enter(grant) as own, pytest.raises(SourceRemoved, match="inherited"):
        write(own)


def test_a_malformed_list_is_an_error(commands, cluster, monkeypatch):
    claim, lock = (commands.grant(kind, is_live=False) for kind in ORIGINS)
    faults = [{"kind": "lease"}, {"cluster": ""}, {"fence": 12}, {"fence": str(2**64)}]
    faults += [{"endpoints": "127.0.0.1:1"}, {"endpoints": [1]}]
    entries = [1, {}, {**claim, "source": "-3"}, {**lock, "session": "1"}]
    entries += [{**claim, **fault} for fault in faults]
    for text in ["job:12", "{}", "[" * 100_000, *(json.dumps([one]) for one in entries)]:
        monkeypatch.setenv("HOLDFAST_GRANTS", text)
        with pytest.raises(BadRequest, match="HOLDFAST_GRANTS is malformed"):
            Store()
    with pytest.raises(StoreRefused, match="HOLDFAST_GRANTS is malformed"):
        make_store(f"holdfast://{cluster.text}").list()
