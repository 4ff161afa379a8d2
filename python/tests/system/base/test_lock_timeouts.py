"""A positive time-out also bounds reaching the cluster, and an outage never reads as busy."""

# guarantee: lock-slots

from __future__ import annotations

import time

import pytest

from holdfast import Client, LockTaken, NotApplied, OutcomeUnknown, Unavailable
from holdfast._lease import lock_request as _lock_request
from holdfast.locks import Locks
from holdfast.watch import LockFilter
from tests.support.cluster import wait_until
from tests.support.proxy import Flow
from tests.support.scale import HANG, NEVER, bound, expiring, report
from tests.support.threads import begin

ALLOWANCE = _lock_request.ALLOWANCE


@pytest.fixture
def client(hidden_cluster, namespace):
    """A client whose own deadline never ends a call."""
    with hidden_cluster.client(namespace=namespace, deadline=NEVER) as client:
        yield client
        hidden_cluster.mend()


@pytest.fixture
def fall_silent(hidden_cluster, monkeypatch):
    def fall_silent(allowance=0.1):
        monkeypatch.setattr(_lock_request, "ALLOWANCE", allowance)
        hidden_cluster.proxies.flow(down=Flow.HOLD)

    return fall_silent


def test_first_call_ends_after_the_allowance(client, fall_silent):
    fall_silent(ALLOWANCE)
    began = time.monotonic()
    with pytest.raises(NotApplied):
        begin(client.locks.lock("job").acquire, timeout=0.5).result(HANG)
    took = time.monotonic() - began
    report("acquire(timeout=0.5) while no node answers", f"{took:.2f} s")
    assert 2.49 < took < bound(2.7)


@pytest.mark.parametrize("ahead", ["nothing", "acquire", "release"])
def test_outage_is_not_busy_whatever_the_object_waits_for(client, fall_silent, ahead):
    lock = client.locks.lock("job", ttl=NEVER)
    lock.acquire()
    if ahead != "release":
        lock.release()
    fall_silent()
    if ahead != "nothing":
        begin(getattr(lock, ahead))
    wait_until(lambda: len(lock._core._queue.places) == (ahead == "acquire"), "it is under way")
    with pytest.raises((NotApplied, OutcomeUnknown)):
        begin(lock.acquire, timeout=0.01).result(HANG)


def test_late_grant_is_given_back(client, hidden_cluster, fall_silent, monkeypatch):
    client.state.get_object_id("opens the session", "Test")
    open_lease = Locks.open_lease

    async def open_and_fall_silent(locks, request):
        lease = await open_lease(locks, request)
        fall_silent(expiring(0.5) - request.wait_left())
        return lease

    monkeypatch.setattr(Locks, "open_lease", open_and_fall_silent)
    with (
        hidden_cluster.direct_client(namespace=client.namespace) as other,
        other.watch(LockFilter("job")) as watch,
    ):
        with pytest.raises(OutcomeUnknown):
            begin(client.locks.hold, "job", ttl=NEVER, wait=0.01).result(HANG)
        hidden_cluster.mend()
        assert [begin(watch.next).result(HANG).event.token is None for _ in range(2)] == [
            False,
            True,
        ]


def test_waiter_does_not_wait_to_leave_the_queue(client, fall_silent, monkeypatch):
    async def wait_in_silence(*_):
        fall_silent(-NEVER)
        raise TimeoutError

    client.locks.hold("job", ttl=NEVER)
    monkeypatch.setattr("holdfast.locks._await_grant", wait_in_silence)
    with pytest.raises(LockTaken):
        begin(client.locks.hold, "job", ttl=NEVER, wait=NEVER).result(HANG)


def test_zero_asks_once_within_the_deadline(client, monkeypatch):
    monkeypatch.setattr(_lock_request, "ALLOWANCE", 0.0)
    assert client.locks.lock("job").acquire(timeout=0)


def test_message_tells_lack_of_time_from_lack_of_endpoints(hidden_cluster):
    with pytest.raises(Unavailable, match="the time ran out before the first attempt"):
        Client(hidden_cluster.endpoints, deadline=1e-9).locks.get("job")
    with pytest.raises(Unavailable, match="no endpoints to try"):
        Client([]).locks.get("job")
