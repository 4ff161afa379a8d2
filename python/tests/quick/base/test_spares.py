"""Locks that are taken in quick succession share a lease, and behave as if each had its own."""

# guarantee: lock-slots, fenced-locks

from __future__ import annotations

import pytest

from holdfast import LeaseLost, StaleFence
from holdfast._engine import task, waiting
from holdfast._engine.plans import Unary
from holdfast._lease import spares
from tests.support.cluster import wait_until
from tests.support.fork import start_for_result
from tests.support.scale import HANG, NEVER
from tests.support.threads import begin


@pytest.fixture(autouse=True)
def _lasting_spares(monkeypatch):
    monkeypatch.setattr(spares, "SECONDS", NEVER)
    monkeypatch.setattr(spares, "_spares", {})


def use(client, **options):
    """Takes and releases a lock, and returns the id of its lease."""
    with client.locks.hold("job", **{"ttl": NEVER, **options}):
        return client.locks.get("job").holders[0].lease_id


def spare_of(client):
    """Leaves a spare, and returns its id."""
    use(client)
    return use(client)


def is_open(client, lease):
    try:
        client.masters.keep_alive(lease)
    except LeaseLost:
        return False
    return True


@pytest.fixture
def other(cluster, namespace):
    with cluster.client(namespace=namespace) as other:
        yield other


def test_only_a_repeated_use_leaves_a_spare(client):
    assert not is_open(client, use(client))
    spare = use(client)
    assert client.locks.get("job") is None
    assert [use(client), use(client)] == [spare, spare]


def test_lock_under_a_spare_takes_two_writes(client, monkeypatch):
    spare_of(client)
    names, plan = [], Unary.__init__
    monkeypatch.setattr(Unary, "__init__", lambda *all_: names.append(all_[1].name) or plan(*all_))
    client.locks.hold("job", ttl=NEVER).release()
    assert names == ["Acquire", "ReleaseLock"]


# guarantee: fork-and-signal-safety
def test_forked_child_leaves_the_spare_to_its_parent(client):
    spare = spare_of(client)
    assert start_for_result(lambda: [use(client), client.close()])()[0] != spare
    assert use(client) == spare


def test_earlier_holder_of_the_lease_stays_lost(client, object_id):
    spare = spare_of(client)
    with client.locks.hold("job", ttl=NEVER) as earlier:
        pass
    with client.locks.hold("job", ttl=NEVER) as later:
        assert (earlier.is_live, later.is_live) == (False, True)
        with pytest.raises(StaleFence):
            client.state.set(object_id, "key", b"1", fence=earlier.fence)
        with pytest.raises(LeaseLost):
            earlier.release()
        assert client.locks.get("job").holders[0].lease_id == spare


def test_spare_serves_only_its_own_client_and_times(client, other):
    spare = spare_of(client)
    assert spare not in (use(other), use(client, ttl=NEVER / 2), use(client, grace=NEVER / 2))
    assert use(client) == spare


def test_spare_does_not_wait_in_a_queue(client, other):
    spare = spare_of(client)
    with other.locks.hold("job", ttl=NEVER):
        waiter = begin(lambda: use(client))
        wait_until(lambda: client.locks.get("job").waiting, "it waits")
    lease = waiter.result(HANG)
    assert lease != spare
    assert not is_open(client, lease)
    wait_until(lambda: not is_open(client, spare), "the spare is closed")


def test_spare_that_the_cluster_has_ended_is_replaced(client, other):
    spare = spare_of(client)
    other.masters.close_lease(spare)
    assert use(client, wait=0.0) != spare


@pytest.mark.parametrize("how", ["fence", "lease"])
def test_release_reports_a_loss(client, other, how):
    spare = spare_of(client)
    lock = client.locks.hold("job", ttl=NEVER)
    other.locks.release(lock.fence) if how == "fence" else other.masters.close_lease(spare)
    with pytest.raises(LeaseLost):
        lock.release()
    assert not is_open(client, spare)


def test_spare_ends_after_its_time(client, monkeypatch):
    spare = spare_of(client)
    with client.locks.hold("job", ttl=NEVER):
        monkeypatch.setattr(spares, "SECONDS", 0.0)
    wait_until(lambda: not spares.here()._kept, "it is forgotten")
    assert not is_open(client, spare)


def test_spare_ends_with_its_client(client, other):
    spare = spare_of(client)
    client.close()
    assert not is_open(other, spare)
    assert use(client) != spare


def test_release_that_meets_the_end_of_its_client_leaves_no_spare(client, other):
    spare = spare_of(client)
    lock = client.locks.hold("job", ttl=NEVER)

    async def both():
        lock._core.give_up()
        await task.wait(client.engine.close())

    waiting.run(both)
    assert not is_open(other, spare)


def test_spare_does_not_keep_its_namespace_from_removal(client, other, namespace):
    spare_of(client)
    assert other.removal.remove_namespace(namespace)
