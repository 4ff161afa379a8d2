"""While an open grant has lapsed, the writes that have no grant of their own carry it."""

# guarantee: fenced-writes

from __future__ import annotations

import contextlib
import contextvars
import gc

import pytest

from holdfast import LeaseLost, LockLost, StaleFence, unfenced
from holdfast._engine import pending, scope
from holdfast._lease import keeper
from holdfast.instance import Instance
from holdfast.lease import Loss
from holdfast.persistence import Object, StoreRefused, make_store
from holdfast.stm import Store
from tests.support.claims import Source
from tests.support.cluster import run_cluster, wait_until
from tests.support.fork import in_child
from tests.support.scale import HANG, NEVER


def write(client):
    return client.state.object("a", "A").set("key", 1)


def lapsed(client, name="job"):
    """A lock that the cluster has ended, and whose holder knows it."""
    held = client.locks.hold(name, ttl=NEVER)
    held._lease.life.end(Loss.EXPIRED)
    client.masters.close_lease(held._lease.lease.id)
    return held


def test_it_acts_before_any_timer_has_run(client, monkeypatch):
    # As right after a freeze: nothing has renewed the lease, or has looked at the clock.
    monkeypatch.setattr(keeper, "keep", lambda _: None)
    with client.locks.hold("other", ttl=NEVER):
        pass
    held = client.locks.hold("job", ttl=1)
    wait_until(lambda: client.locks.get("job") is None, "the lock has expired")
    message = (
        "lock 'job'; all threads carry that lost fence until the program releases it; .*unfenced"
    )
    with pytest.raises(LockLost, match=message):
        write(client)
    assert not held.is_live


def test_it_covers_every_client_store_and_namespace_of_the_cluster(cluster, client, object_id):
    held = lapsed(client)
    with cluster.client(namespace=f"{client.namespace}-other") as other, pytest.raises(StaleFence):
        write(other)
    with pytest.raises(StaleFence):
        Store(client).transact(lambda it: it.put("key", 1))
    with pytest.raises(StoreRefused):
        make_store(f"holdfast://{cluster.text}/{client.namespace}").save(Object("Job"))
    with pytest.raises(StaleFence):
        client.state.create_exclusive(object_id, "new", lambda _: pytest.fail("it has run"))
    with run_cluster(1) as unrelated, unrelated.client(namespace=client.namespace) as other:
        write(other)
    assert not held.is_live


def test_it_spares_writes_with_a_grant_of_their_own_and_a_forked_child(client, object_id):
    held = lapsed(client)
    with unfenced():
        write(client)
    with client.locks.hold("other", ttl=NEVER) as other:
        write(client)
        contextvars.Context().run(client.state.set, object_id, "n", b"1", fence=other.fence)
    client.standby("s", "m", ttl=NEVER).run(lambda _: write(client))
    assert in_child(lambda: write(client)) == 0
    with pytest.raises(StaleFence):
        write(client)
    assert not held.is_live


@pytest.mark.parametrize(
    "let_go",
    [
        pytest.param(lambda _, held: held.release(), id="released"),
        pytest.param(lambda own, held: own.locks.release(held.fence), id="by its fence"),
        pytest.param(lambda own, _: own.locks.hold("job").release(), id="acquired again"),
        pytest.param(lambda own, _: own.close(), id="client closed"),
    ],
)
def test_a_lock_stops_counting(client, let_go):
    held = lapsed(client)
    with pytest.raises(StaleFence):
        write(client)
    with contextlib.suppress(LeaseLost):
        let_go(client, held)
    write(client)


def test_a_forgotten_lock_stops_counting_without_the_garbage_collector(client):
    def job():
        _held = lapsed(client)
        return write(client)

    def passes(call):
        with contextlib.suppress(StaleFence):
            return call()

    gc.disable()
    try:
        assert not passes(job)
        wait_until(lambda: passes(lambda: write(client)), "a write passes")
    finally:
        gc.enable()


def test_a_claim_stops_counting_when_its_lease_is_closed(client):
    source = Source(client)
    with client.hold_lease("m", Instance.random(), NEVER) as lease:
        held = lease.hold_claim(source.id)
        source.take()
        assert held.wait_lost(HANG)
        with pytest.raises(StaleFence):
            write(client)
    write(client)


def test_closing_the_client_releases_a_lock_but_ends_no_block(client):
    held = client.locks.hold("job", ttl=NEVER)
    client.close()
    write(client)
    with contextlib.suppress(LeaseLost), client.locks.hold("job", ttl=NEVER):
        client.close()
        with pytest.raises(StaleFence, match="until its block ends"):
            contextvars.Context().run(write, client)
    assert not held.is_live


def test_a_newer_grant_replaces_no_live_slot(client, monkeypatch):
    sent, send = [], pending.Write

    def note(call, request, *others, **options):
        sent.extend(one.token for one in getattr(request, "fences", ()))
        return send(call, request, *others, **options)

    monkeypatch.setattr(pending, "Write", note)
    older, newer = (client.locks.hold("job", slots=2, ttl=NEVER) for _ in range(2))
    with older, newer:
        write(client)
    assert sent == [older.fence.token, newer.fence.token]


def test_the_grants_of_a_job_that_keeps_failing_do_not_pile_up(client):
    def run():
        with contextlib.suppress(ZeroDivisionError), client.locks.lock("job", ttl=NEVER):
            write(client)
            runs.append(contextvars.copy_context())
            raise ZeroDivisionError

    runs = [contextvars.copy_context()]
    for _ in range(5):
        runs[-1].run(run)
    assert len(runs[-1].run(scope.current).grants) == 2
