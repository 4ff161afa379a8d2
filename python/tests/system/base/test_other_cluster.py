"""A client uses one cluster at a time, and never carries state into another."""

# guarantee: exactly-once, three-outcomes

from __future__ import annotations

import time

import pytest

from holdfast import Client, Compacted, LeaseLost, NotApplied, OtherCluster, OutcomeUnknown, Refused
from holdfast._engine import loop
from holdfast._engine.pool import ForeignClusterError, Pool
from holdfast._wire import calls, state_pb2
from holdfast.errors import Header, HoldfastError
from holdfast.instance import Instance
from holdfast.lease import Loss
from tests.support.cluster import wait_until, wait_until_disconnected
from tests.support.fork import in_child
from tests.support.patience import hurried
from tests.support.place import give_out
from tests.support.proxy import Flow, Proxy
from tests.support.scale import HANG, NEVER, bound, expiring

pytestmark = pytest.mark.usefixtures("slow_nodes")

ADDRESSES = ("n1:7480", "n2:7480", "n3:7480")


@pytest.fixture
def no_discovery(monkeypatch):
    monkeypatch.setattr("holdfast._engine.discovery.Discovery.refresh", lambda _: None)


@pytest.fixture
def pool(no_discovery):  # noqa: ARG001 - fixture
    """Three endpoints that are never connected to. One of them has answered for cluster a."""
    pool = Pool(loop.here(), ADDRESSES)
    hear(pool, 0, "a")
    return pool


def hear(pool, nth, cluster):
    """Simulates a response from a cluster; returns whether the client now uses that cluster."""
    endpoint = pool.at(ADDRESSES[nth])
    try:
        pool.observe(endpoint, Header(cluster_id=cluster, term=7), has_answered=True)
    except ForeignClusterError:
        return False
    return True


def test_client_changes_over_when_the_old_cluster_is_nowhere(pool):
    pool.observe(
        pool.at(ADDRESSES[0]),
        Header(cluster_id="a", term=9, leader_endpoint=ADDRESSES[0]),
        has_answered=True,
    )
    assert not hear(pool, 0, "b")
    assert not hear(pool, 1, "b")
    pool.at(ADDRESSES[2]).mark_bad()
    assert hear(pool, 1, "b")
    assert pool.cluster == "b"
    # Terms start over in another cluster.
    leader = Header(cluster_id="b", term=1, leader_endpoint=ADDRESSES[1])
    pool.observe(pool.at(ADDRESSES[1]), leader, has_answered=False)
    assert pool.in_order()[0].address == ADDRESSES[1]


# guarantee: safe-restore
@pytest.mark.usefixtures("no_discovery")
def test_client_takes_a_recovered_cluster_at_once_and_never_an_older_one():
    oldest, old, new = (f"0192f0c{nth}-2c5e-7000-8000-000000000001" for nth in range(3))
    pool = Pool(loop.here(), ADDRESSES)
    assert hear(pool, 0, old)
    assert not any(hear(pool, nth, oldest) for nth in range(3))
    assert hear(pool, 1, new)
    assert not hear(pool, 0, old)


def test_client_stays_while_the_old_cluster_may_be_out_of_reach(pool):
    # One of three: the others may be a quorum.
    pool.at(ADDRESSES[1]).mark_bad()
    pool.at(ADDRESSES[2]).mark_bad()
    assert not hear(pool, 0, "b")
    assert pool.cluster == "a"


def test_client_stays_while_one_node_answers_for_the_old_cluster(pool):
    hear(pool, 2, "a")
    assert not hear(pool, 0, "b")
    assert not hear(pool, 1, "b")
    assert not hear(pool, 0, "b")


def test_client_does_not_go_where_its_cluster_never_was(pool):
    pool.at(ADDRESSES[0]).mark_bad()
    assert not hear(pool, 1, "b")
    assert not hear(pool, 2, "b")
    assert not hear(pool, 1, "b")


def test_client_never_goes_back(pool):
    for nth in range(3):
        hear(pool, nth, "b")
    assert pool.cluster == "b"
    for nth in range(3):
        assert not hear(pool, nth, "a")
    assert hear(pool, 0, "b")


# The client continues, and none of its state from the old cluster reaches the new one.
# guarantee: exactly-once
def test_client_goes_on_where_its_cluster_was_replaced(place):
    with place.client() as client:
        old_id = client.state.get_object_id("a", "A")
        client.state.set(old_id, "key", b"old")
        place.replace()
        give_out(lambda name: place.new.state.get_object_id(name, "A"), old_id)
        with pytest.raises(OtherCluster, match="look up ids again"):
            client.state.set(old_id, "key", b"stray")
        new_id = client.state.get_object_id("a", "A")
        with pytest.raises(OtherCluster):
            client.state.get(old_id, "key")
        with pytest.raises(OtherCluster):
            client.state.list_objects_page(old_id)
        assert client.state.get(new_id, "key") is None
        assert client.state.set(new_id, "key", b"new").written
    assert place.new.state.get(new_id, "key").value == b"new"
    assert place.old.state.get(old_id, "key").value == b"old"


# guarantee: three-outcomes
def test_write_that_was_on_its_way_is_unknown(place):
    with place.client(deadline=NEVER) as client:
        object_id = client.state.get_object_id("a", "A")
        place.proxies.flow(down=Flow.DROP)
        carried = sum(proxy.bytes_up for proxy in place.proxies)
        request = state_pb2.SetStateRequest(
            namespace=place.namespace, object_id=object_id, name="key", value=b"1"
        )
        began = time.monotonic()
        writing = client.engine.write(calls.SET_STATE, request)
        wait_until(lambda: sum(p.bytes_up for p in place.proxies) > carried, "it was sent")
        place.replace()
        with pytest.raises(OutcomeUnknown, match="cluster"):
            writing.result()
        # The outcome can never be learned, so the client does not wait for it.
        assert time.monotonic() - began < bound(5.0)


# A write that was definitely not applied is sent to the new cluster, in a new session.
# guarantee: exactly-once
def test_write_that_never_was_sent_is_carried_out_in_the_new_cluster(place):
    with place.client(deadline=HANG) as client:
        client.state.get_object_id("a", "A")
        session = client.engine.runtime.sessions._current
        place.proxies.refuse()
        wait_until_disconnected(client)
        request = state_pb2.GetObjectIdRequest(
            namespace=place.namespace, name="late", class_name="A"
        )
        writing = client.engine.write(calls.GET_OBJECT_ID, request)
        place.replace()
        made = writing.result()
        assert made.object_id == place.new.state.find_object_id("late", "A")
        assert place.old.state.find_object_id("late", "A") is None
        assert client.engine.runtime.sessions._current.cluster == made.header.cluster_id
        assert session.cluster != made.header.cluster_id


# Work that depends on the lease stops, and the master can start over.
# guarantee: holder-knows-first
def test_lease_goes_with_its_cluster(place):
    instance = Instance.random()
    with place.client() as client:
        lease = client.hold_lease("m", instance, NEVER)
        fence = lease.claim(client.changesources.find_id("source"))
        place.replace()
        give_out(place.new.changesources.find_id, fence.changesource_id)
        source = client.changesources.find_id("source")
        assert lease.wait_lost(bound(2.0)) == Loss.ENDED
        with pytest.raises(LeaseLost):
            lease.claim(source)
        with pytest.raises(OtherCluster):
            client.changesources.release(fence)
        with pytest.raises(OtherCluster):
            client.masters.keep_alive(lease.lease.id)
        with client.hold_lease("m", instance, NEVER) as anew:
            assert anew.claim(source).changesource_id == source


# The cursor means nothing in the new cluster; the watcher reads the state again.
# guarantee: bounded-watch-history
def test_watch_ends_with_its_cluster(place):
    with place.client() as client:
        watch = client.watch()
        object_id = client.state.get_object_id("a", "A")
        assert watch.next().event.object_id == object_id
        place.replace()
        with pytest.raises(Compacted, match="has replaced cluster"):
            watch.next()
        with pytest.raises(Compacted):
            client.watch(from_revision=watch.revision + 1)
        place.new.state.get_object_id("b", "A")
        with client.watch() as anew, client.watch(from_revision=anew.revision + 1) as behind:
            object_id = client.state.get_object_id("a", "A")
            assert anew.next().event.object_id == behind.next().event.object_id == object_id


# A child inherits its parent's lookups, whichever cluster it finds.
def test_forked_child_does_not_use_its_parents_ids_elsewhere(place):
    with place.client() as client:
        old_id = client.state.get_object_id("a", "A")
        place.replace()
        give_out(lambda name: place.new.state.get_object_id(name, "A"), old_id)

        def check():
            new_id = client.state.get_object_id("a", "A")
            with pytest.raises(OtherCluster):
                client.state.get(old_id, "key")
            assert client.state.get(new_id, "key") is None

            def check_again():
                assert client.state.get(new_id, "key") is None
                with pytest.raises(OtherCluster):
                    client.state.get(old_id, "key")

            assert in_child(check_again) == 0

        assert in_child(check) == 0


# With two live clusters, even the first call must not pick one at random.
def test_endpoints_of_two_clusters_are_refused(cluster, hidden_cluster, namespace):
    mixed = [cluster.endpoints[0], hidden_cluster.direct[0]]
    ids = [Client(address).cluster.members().header.cluster_id for address in mixed]
    with Client(mixed, namespace=namespace) as client:
        for _ in range(2):
            with pytest.raises(Refused, match="two clusters") as refused:
                client.state.get_object_id("a", "A")
            assert refused.value.reason == "TWO_CLUSTERS"
            assert all(named in str(refused.value) for named in (*mixed, *ids))
        with pytest.raises(Refused, match="two clusters"):
            client.watch()
        # A node that is asked directly reports its own identity.
        assert [client.cluster.status(one).header.cluster_id for one in mixed] == ids


# A node without a leader replies for its cluster, but answers no call.
def test_two_clusters_are_refused_if_the_first_has_no_leader(cluster, faulty_cluster, caplog):
    faulty_cluster.kill(1, 2)
    with Proxy(cluster.endpoints[0]) as late:
        late.refuse()
        mixed = [faulty_cluster.endpoints[0], late.address]
        with Client(mixed) as client:

            def call():
                with hurried(expiring(1.0), client), pytest.raises(HoldfastError) as failed:
                    client.state.get_object_id("a", "A")
                return failed.value

            wait_until(lambda: call() and client.engine.runtime.pool.cluster, "the first replies")
            late.listen()
            refused = wait_until(lambda: isinstance(e := call(), Refused) and e, "it is refused")
    assert refused.reason == "TWO_CLUSTERS"
    assert all(address in str(refused) for address in mixed)
    assert "one cluster only" not in caplog.text


# A client whose cluster is down does not switch to another cluster that answers.
@pytest.mark.usefixtures("early_last_copy")
def test_client_waits_for_its_cluster_beside_another_one(place, three_nodes):
    own, other = place.proxies[:2], place.proxies[2]
    other.refuse()
    with place.client() as client:
        object_id = client.state.get_object_id("a", "A")
        before = client.engine.runtime.pool.cluster
        for proxy in own:
            proxy.refuse()
        wait_until_disconnected(client)
        other.lead_to(three_nodes.endpoints[2])
        other.listen()
        with (
            hurried(expiring(1.0), client),
            pytest.raises(NotApplied, match="belongs to cluster") as refused,
        ):
            client.state.get_object_id("b", "A")
        there = place.new.cluster.members().header.cluster_id
        assert before in str(refused.value)
        assert there in str(refused.value)
        for proxy in own:
            proxy.listen()
        assert client.state.set(object_id, "key", b"1").written
    assert place.new.state.find_object_id("b", "A") is None
