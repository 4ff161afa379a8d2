"""A watch yields every change exactly once and in order, whatever happens to the nodes."""

# guarantee: ordered-watches

from __future__ import annotations

import threading
import time

import pytest

from holdfast import Client, Compacted, CreationLost, NotApplied, Unavailable
from holdfast._engine import task
from holdfast.instance import Instance
from holdfast.lease import Loss
from holdfast.stm import Store, decode_key, encode_prefix
from holdfast.watch import (
    ChangeSourceChanged,
    ChangeSourceFilter,
    MasterChanged,
    MasterFilter,
    ObjectCreated,
    StateDeleted,
    StateFilter,
    StatePut,
    VariableFilter,
)
from tests.support.cluster import run_cluster, wait_until
from tests.support.fork import in_child
from tests.support.patience import hurried
from tests.support.proxy import Flow
from tests.support.scale import HANG, NEVER, bound, expiring, lasting, report, scale
from tests.support.threads import begin


# guarantee: ordered-watches
def test_changes_come_in_order(client):
    with client.watch() as watch:
        object_id = client.state.get_object_id("a", "A")
        first = client.state.set(object_id, "key", b"\x00")
        client.state.delete(object_id, "key")
        source = client.changesources.find_id("repo")
        lease = client.masters.open_lease("one", Instance.random(), 60.0)
        fence = client.changesources.claim(lease.id, source)
        changes = [watch.next() for _ in range(7)]
    events = [change.event for change in changes]
    assert events[:3] == [
        ObjectCreated(object_id, "a", "A"),
        StatePut(object_id, "key", b"\x00"),
        StateDeleted(object_id, "key"),
    ]
    assert changes[1].revision == first.mod_revision
    assert ChangeSourceChanged(source, "repo", None, None, None) in events
    assert ChangeSourceChanged(source, "repo", lease.master_id, fence.token, None) in events
    assert MasterChanged(lease.master_id, "one", True, lease.id, 1) in events
    revisions = [change.revision for change in changes]
    assert revisions == sorted(revisions)


# guarantee: ordered-watches
def test_filters_and_where_to_begin(client, object_id):
    written = [client.state.set(object_id, f"key-{n}", b"%d" % n) for n in range(3)]
    client.state.set(object_id, "other", b"x")
    client.masters.find_id("one")
    begin = written[1].mod_revision
    with client.watch(StateFilter(object_id, "key-"), from_revision=begin) as watch:
        changes = [next(watch), next(watch)]
    assert [change.event.name for change in changes] == ["key-1", "key-2"]
    assert watch.revision >= begin
    with client.watch(MasterFilter(), ChangeSourceFilter()) as watch:
        client.state.set(object_id, "key-0", b"again")
        client.changesources.find_id("repo")
        assert isinstance(next(watch).event, ChangeSourceChanged)


def test_keys_of_variables_are_encoded_and_decoded(client):
    with client.watch(VariableFilter(encode_prefix("job"))) as watch:
        for key in ("other", "job1"):
            Store(client).transact(lambda it, key=key: it.put(key, 1))
        assert decode_key(next(watch).event.key) == "job1"


# A stream that breaks or falls silent resumes on another node.
# guarantee: ordered-watches, bounded-watch-history
@pytest.mark.parametrize("fault", ["cut", "hold", "kill"])
def test_watch_goes_on_elsewhere(request, namespace, fault):
    hidden_cluster = request.getfixturevalue(
        "electing_cluster" if fault == "kill" else "hidden_cluster"
    )
    rounds = scale(20, 1)
    with (
        hidden_cluster.client(namespace=namespace) as client,
        hidden_cluster.direct_client(namespace=namespace, deadline=HANG) as writer,
    ):
        object_id = writer.state.get_object_id("a", "A")
        watch = client.watch(StateFilter(object_id))
        seen = []
        for n in range(rounds):
            writer.state.set(object_id, "key", b"%d" % (2 * n))
            seen.append(next(watch))
            node = hidden_cluster.endpoints.index(watch._core._stream.endpoint)
            proxy = hidden_cluster.proxies[node]
            if fault == "kill":
                hidden_cluster.kill(node)
            elif fault == "hold":
                proxy.down = Flow.HOLD
            else:
                proxy.cut()
            writer.state.set(object_id, "key", b"%d" % (2 * n + 1))
            seen.append(next(watch))
            proxy.down = Flow.PASS
            if fault == "kill":
                hidden_cluster.start(node)
        watch.close()
    assert [int(change.event.value) for change in seen] == list(range(2 * rounds))
    revisions = [change.revision for change in seen]
    assert revisions == sorted(set(revisions))
    report(f"python: watches that went on after {fault}", rounds)


# A child resumes from its parent's position on a new stream, and the parent continues too.
# guarantee: fork-and-signal-safety
def test_watch_goes_on_in_a_forked_child(client, monkeypatch):
    # The child must not wait until its parent's stream counts as silent.
    monkeypatch.setattr("holdfast.watch._SILENCE_SECONDS", NEVER)
    object_id = client.state.get_object_id("a", "A")
    watch = client.watch(StateFilter(object_id))
    client.state.set(object_id, "key", b"0")
    assert next(watch).event.value == b"0"
    client.state.set(object_id, "key", b"1")

    def check():
        began = time.monotonic()
        assert next(watch).event.value == b"1"
        assert time.monotonic() - began < bound(0.5)

    assert in_child(check) == 0
    assert next(watch).event.value == b"1"
    watch.close()


# 64 MiB are remembered, and 70 are written.
# guarantee: bounded-watch-history
def test_history_is_bounded_and_says_where_it_begins():
    with run_cluster(1) as cluster, cluster.client() as client:
        object_id = client.state.get_object_id("a", "A")
        first = client.state.set(object_id, "key", b"first").mod_revision
        for n in range(70):
            last = client.state.set(object_id, "key", bytes([n]) * (1 << 20)).mod_revision
        with pytest.raises(Compacted) as refused:
            next(client.watch(StateFilter(object_id), from_revision=first))
        oldest = refused.value.oldest
        assert first < oldest <= last
        with client.watch(StateFilter(object_id), from_revision=oldest) as watch:
            assert next(watch).revision == oldest
        with pytest.raises(Compacted):
            next(client.watch(StateFilter(object_id), from_revision=oldest - 1))


def test_watch_says_when_no_node_can_be_reached(hidden_cluster, namespace):
    with hidden_cluster.client(namespace=namespace) as client:
        object_id = client.state.get_object_id("a", "A")
        with client.watch(StateFilter(object_id)) as watch:
            hidden_cluster.proxies.refuse()
            with hurried(expiring(0.5), client), pytest.raises(Unavailable, match="refused"):
                watch.next()
            hidden_cluster.mend()
            client.state.set(object_id, "key", b"1")
            assert next(watch).event.value == b"1"


def test_watch_of_an_address_that_is_none_says_so():
    with pytest.raises(Unavailable, match="not of the form host:port"):
        Client("nonsense").watch()


# guarantee: compute-once
def test_exclusive_create_runs_in_one_place_at_a_time(cluster, client, object_id):
    running, ran = threading.Lock(), []

    def create(creator):
        assert running.acquire(blocking=False), "two run at a time"
        ran.append(creator.token)
        assert creator.is_live
        running.release()
        return b"made"

    def ask():
        with cluster.client(namespace=client.namespace) as own:
            return own.state.create_exclusive(object_id, "key", create)

    callers = [begin(ask) for _ in range(scale(16, 6))]
    results = [caller.result() for caller in callers]
    assert len(ran) == 1
    assert sorted(result.created for result in results) == [False] * (len(callers) - 1) + [True]
    assert {result.value for result in results} == {b"made"}


# guarantee: compute-once
def test_next_one_creates_when_a_creator_fails(client, object_id):
    def fail(_):
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        client.state.create_exclusive(object_id, "key", fail)
    created = client.state.create_exclusive(object_id, "key", lambda _: b"made")
    assert (created.created, created.value) == (True, b"made")


# The right is renewed while the callback runs, and another client's plain write wins.
# guarantee: compute-once
def test_creator_keeps_its_right_and_is_told_when_it_is_lost(client, object_id):
    def create(creator):
        first_end = creator._life.until
        wait_until(lambda: creator._life.until > first_end + 0.3, "it is renewed")
        client.state.set(object_id, "key", b"plain")
        wait_until(lambda: not creator.is_live, "it is told", bound(1))
        assert creator._life.loss() == Loss.ENDED
        return b"made"

    created = client.state.create_exclusive(object_id, "key", create, ttl=lasting(1.0))
    assert (created.created, created.value) == (False, b"plain")


# guarantee: compute-once
def test_whoever_waits_for_a_creator_gives_up_in_time(client, object_id, cluster):
    with cluster.client(namespace=client.namespace) as other:
        has_right, may_end = threading.Event(), threading.Event()

        def create(_):
            has_right.set()
            may_end.wait()
            return b"made"

        creating = threading.Thread(
            target=lambda: other.state.create_exclusive(object_id, "key", create)
        )
        creating.start()
        assert has_right.wait(HANG)
        try:
            with pytest.raises(NotApplied, match="still creating"):
                client.state.create_exclusive(object_id, "key", lambda _: b"2", wait=expiring(0.3))
            # A right that was never granted is refused.
            with pytest.raises(CreationLost):
                task.start(
                    client.state._core.create_under(object_id, "key", b"3", fence=None, token=10**9)
                ).result()
        finally:
            may_end.set()
            creating.join()
    assert client.state.get(object_id, "key").value == b"made"
