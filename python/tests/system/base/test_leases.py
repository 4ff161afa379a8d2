"""A holder learns that its lease is lost before the cluster reassigns its claims."""

# guarantee: holder-knows-first

from __future__ import annotations

import gc
import signal
import subprocess
import sys
import textwrap
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from holdfast import Client, LeaseHeld, LeaseLost
from holdfast._engine import boottime, task
from holdfast.instance import Instance
from holdfast.lease import Loss
from tests.support.cluster import wait_until
from tests.support.fork import in_child
from tests.support.patience import wait_until_attached
from tests.support.proxy import Flow
from tests.support.scale import HANG, NEVER, bound, lasting, report, scale, summary


def _hold(client, name, ttl=NEVER, **options):
    return client.hold_lease(name, Instance.random(), ttl, **options)


@pytest.fixture
def source(client):
    return client.changesources.find_id("repo")


# guarantee: one-lease-per-master, lease-grace
@pytest.mark.parametrize("has_grace", [False, True])
def test_lease_is_renewed_for_as_long_as_it_is_held(client, has_grace):
    ttl = lasting(scale(0.5, 1.0))
    with _hold(client, "one", ttl=ttl, grace=ttl if has_grace else 0.0) as lease:
        source = client.changesources.find_id("repo")
        fence = lease.claim(source)
        assert lease.wait_lost(scale(3.4, 1.2) * ttl) is None
        assert lease.is_live
        assert 0 < lease.remaining < ttl
        assert lease.claim(source) == fence
    assert not lease.is_live
    assert client.changesources.get(source).claimant is None
    with pytest.raises(LeaseLost):
        lease.claim(source)
    with pytest.raises(LeaseLost):
        lease.close()


# guarantee: one-lease-per-master
def test_second_instance_is_refused_and_the_same_one_takes_over(client):
    instance = Instance.random()
    first = client.hold_lease("one", instance, lasting(1.5))
    with pytest.raises(LeaseHeld, match="'one' is run by another instance"):
        _hold(client, "one")
    source = client.changesources.find_id("repo")
    fence = first.claim(source)
    second = client.hold_lease("one", instance, 60.0)
    assert first.wait_lost(bound(1.0)) == Loss.ENDED
    assert not client.changesources.release(fence)
    assert second.claim(source).token > fence.token
    second.close()


# The loss is reported on a separate thread, even if the program never checks.
# guarantee: deactivation-frees-claims
def test_owner_is_told_when_the_cluster_ends_the_lease(client):
    told = []
    has_told = threading.Event()

    def tell(loss):
        told.append((loss, threading.current_thread().name))
        has_told.set()

    lease = _hold(client, "one", ttl=lasting(1.5))
    lease.on_lost(tell)
    assert client.masters.set_state(lease.master_id, False)
    assert has_told.wait(bound(1.0))
    assert told == [(Loss.ENDED, "holdfast-lost")]
    with pytest.raises(LeaseLost, match=f"lease {lease.lease.id} is lost"):
        lease.check()


# The loss is reported when it happens, even if the next renewal is far off.
# guarantee: holder-knows-first
def test_loss_is_told_whatever_the_renewals_wait_for(client, monkeypatch):
    monkeypatch.setattr("holdfast.lease.TICK", 3600.0)
    lease = _hold(client, "one")
    lease._core.life.shorten(boottime.now() + 0.2)
    assert lease.wait_lost(HANG) == Loss.EXPIRED


# There are never two owners, even if the holder is cut off.
# guarantee: holder-knows-first, one-owner
def test_holder_that_is_cut_off_knows_before_another_owns(hidden_cluster, namespace):
    margins = []
    instance = Instance.random()
    for _ in range(scale(20, 1)):
        hidden_cluster.mend()
        with hidden_cluster.client(namespace=namespace) as client:
            lease = client.hold_lease("one", instance, lasting(scale(1.0, 1.5)))
            source = client.changesources.find_id("repo")
            lease.claim(source)
            lost_at = []
            lease.on_lost(lambda _, lost_at=lost_at: lost_at.append(boottime.now()))
            with hidden_cluster.direct_client(namespace=namespace) as other:
                rival = _hold(other, "two")
                hidden_cluster.proxies.flow(down=Flow.HOLD)
                fence = rival.await_claim(source)
                owned_at = boottime.now()
                assert not lease.is_live
                assert lease._core.life.until < owned_at
                wait_until(lambda lost_at=lost_at: lost_at, "the loss was told")
                margins.append(owned_at - lost_at[0])
                hidden_cluster.proxies.flow(down=Flow.PASS)  # late replies do not revive the lease
                assert lease.wait_lost(0) == Loss.EXPIRED
                assert rival.release(fence)
                rival.close()
    # The callback runs on a thread, which a loaded machine may delay.
    assert -min(margins) < bound(0)
    report("python: a holder knew of its loss before the next owner by", summary(margins))


_HOLDER = """
    import sys, time
    from holdfast import Client
    from holdfast._engine import boottime
    from holdfast.instance import Instance
    from tests.support.patience import wait_until_attached
    from tests.support.scale import HANG
    endpoints, namespace, name, ttl, grace = sys.argv[1:]
    client = Client(endpoints, namespace=namespace, deadline=HANG)
    lease = client.hold_lease(name, Instance.random(), float(ttl), grace=float(grace))
    if float(grace):
        wait_until_attached(lease._core.life)
    source = client.changesources.find_id("repo")
    lease.claim(source)
    print("holds", flush=True)
    for line in sys.stdin:
        print(lease.is_live, lease.wait_lost(0), flush=True)
"""


class _Holder:
    """A process that holds a lease and a claim, and reports on request whether it still does."""

    def __init__(self, endpoints, namespace, name, ttl, grace=0.0):
        command = [sys.executable, "-c", textwrap.dedent(_HOLDER)]
        self.process = subprocess.Popen(
            [*command, ",".join(endpoints), namespace, name, str(ttl), str(grace)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        assert self.process.stdout.readline() == "holds\n"

    def ask(self):
        self.process.stdin.write("?\n")
        self.process.stdin.flush()
        return self.process.stdout.readline().split()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()
        self.process.stdin.close()
        self.process.stdout.close()


# A stopped process that resumes finds its lease lost before it does anything else.
# guarantee: holder-knows-first
def test_stopped_process_does_not_believe_in_its_lease(cluster, client, namespace, source):
    with (
        _Holder(cluster.endpoints, namespace, "one", lasting(1.0)) as holder,
        _hold(client, "two") as rival,
    ):
        assert holder.ask()[0] == "True"
        holder.process.send_signal(signal.SIGSTOP)
        rival.await_claim(source)
        holder.process.send_signal(signal.SIGCONT)
        assert holder.ask() == ["False", "Loss.EXPIRED"]


# guarantee: prompt-takeover
def test_waiting_master_owns_after_a_kill(cluster, client, namespace, source):
    took = []
    for _ in range(scale(10, 1)):
        with (
            _Holder(cluster.endpoints, namespace, "one", lasting(1.0)) as holder,
            ThreadPoolExecutor(1) as threads,
            _hold(client, "two") as rival,
        ):
            waiting = threads.submit(rival.await_claim, source)
            _wait_until_queued(client, source, rival)
            assert client.changesources.get(source).claimant.lease_remaining <= lasting(1.0)
            holder.process.kill()
            began = time.monotonic()
            fence = waiting.result(bound(10))
            took.append(time.monotonic() - began)
            rival.release(fence)
    report("python: take-over from a killed holder, ttl 1 s", summary(took))
    assert max(took) < bound(1.35)


def _wait_until_queued(client, source, holder):
    """Waits until a lease is in the queue; asking again keeps its place."""

    def is_queued():
        asked = client.changesources.await_claim(holder.lease.id, source)
        return getattr(asked, "ahead", None) is not None

    wait_until(is_queued, "it is in the queue")


# guarantee: lease-grace
def test_grace_frees_what_a_killed_holder_had(cluster, client, namespace, source):
    took = []
    for _ in range(scale(10, 1)):
        with (
            _Holder(cluster.endpoints, namespace, "one", NEVER, lasting(1.0)) as holder,
            _hold(client, "two") as rival,
        ):
            assert holder.ask()[0] == "True"
            wait_until(lambda: _has_full_time(client, source), "it has its full time", bound(2))
            holder.process.kill()
            began = time.monotonic()
            fence = rival.await_claim(source)
            took.append(time.monotonic() - began)
            rival.release(fence)
    report("python: take-over from a killed holder, ttl 600 s, grace 1 s", summary(took))
    assert max(took) < bound(2.0)


def _has_full_time(client, source):
    # An attached lease is renewed for its full time, so it is long again after the first renewal.
    return client.changesources.get(source).claimant.lease_remaining > HANG


# A broken connection does not end the lease, as long as another node is reachable.
# guarantee: lease-grace
def test_lease_with_grace_outlives_broken_connections(hidden_cluster, namespace):
    with hidden_cluster.client(namespace=namespace) as client:
        lease = _hold(client, "one", ttl=10.0, grace=lasting(2.0))
        ends = boottime.now() + scale(10, 1.5) * lasting(2.0)
        while boottime.now() < ends:
            assert lease.wait_lost(0.7) is None
            hidden_cluster.proxies.cut()
        assert lease.is_live
        lease.close()


# A node that shuts down cleanly does not shorten the lease.
# guarantee: lease-grace, graceful-shutdown
def test_lease_with_grace_outlives_nodes_that_stop(electing_cluster, namespace, caplog):
    with electing_cluster.client(namespace=namespace) as client:
        lease = _hold(client, "one", ttl=10.0, grace=lasting(3.0))
        for node in list(range(3)) * scale(3, 1):
            electing_cluster.stop(node)
            assert lease.wait_lost(1.0) is None
            electing_cluster.up()
        assert lease.is_live
        lease.close()
    assert "has failed" not in caplog.text


# The node announces its shutdown, so the holder need not renew first to detach from it.
# guarantee: lease-grace, graceful-shutdown
@pytest.mark.usefixtures("no_probes")
def test_node_that_stops_ends_the_count_of_the_grace(electing_cluster, namespace):
    proxy, address = electing_cluster.proxies[0], electing_cluster.endpoints[0]
    with Client(address, namespace=namespace) as client:
        lease = _hold(client, "one", grace=120.0)
        life = lease._core.life
        wait_until(lambda: life._ends[1] is not None, "the only node it knows is told")
        client.masters.find_id("two")  # once this is answered, the notice has arrived
        proxy.up = Flow.HOLD
        electing_cluster.stop(0)
        wait_until(lambda: life._ends[1] is None, "no node can shrink it")
        assert lease.is_live
        electing_cluster.mend()
        lease.close()


# A node that sees a connection break cannot end a lease that has been renewed since.
# guarantee: lease-grace
def test_renewal_that_no_node_was_told_of_ends_the_count_of_the_grace(
    hidden_cluster, namespace, monkeypatch
):
    monkeypatch.setattr("holdfast._lease.attach.pause", lambda _: 3600.0)  # never reattach
    with hidden_cluster.client(namespace=namespace) as client:
        lease = _hold(client, "one", grace=120.0)
        life = lease._core.life
        wait_until(lambda: life._ends[1] is not None, "a node is told")
        hidden_cluster.proxies.cut()
        wait_until(lambda: life._ends[1] is None, "no node can shrink it")
        assert lease.remaining < 120.0
        lease.close()


# A holder that is cut off for the grace period stops by itself, long before the TTL.
# guarantee: lease-grace
def test_holder_with_grace_stops_when_it_is_cut_off(hidden_cluster, namespace):
    with hidden_cluster.client(namespace=namespace) as client:
        lease = _hold(client, "one", grace=lasting(1.0))
        wait_until_attached(lease._core.life)
        hidden_cluster.proxies.refuse()
        began = time.monotonic()
        assert lease.wait_lost(bound(2.0)) == Loss.EXPIRED
        assert time.monotonic() - began < bound(1.0)


# The end of a lease, even by a fault, leaves the client's connections open.
def test_end_of_a_lease_closes_no_connection_of_its_client(client):
    lease = _hold(client, "one", lasting(1.5))
    links = [endpoint.link for endpoint in client.engine.runtime.pool.in_order()]
    connections = [link.connection for link in links if link is not None]
    client.masters.set_state(lease.master_id, False)
    assert lease.wait_lost(bound(1.0)) == Loss.ENDED
    del lease, links
    gc.collect()
    client.masters.find_id("two")
    assert [one.is_open for one in connections] == [True] * len(connections) != []


# guarantee: fair-claim-queue
def test_line_is_served_in_order_and_left_when_cancelled(client, source):
    owner, first, second, third = (_hold(client, name) for name in ("o", "1", "2", "3"))
    fence = owner.claim(source)
    cores = [lease._core.await_claim(source) for lease in (first, second, third)]
    waiting = []
    for core, lease in zip(cores, (first, second, third)):
        waiting.append(task.start(core))
        _wait_until_queued(client, source, lease)
    assert waiting[1].cancel()
    wait_until(
        lambda: client.changesources.await_claim(third.lease.id, source).ahead == 1,
        "the second has left the queue",
    )
    assert owner.release(fence)
    fence = waiting[0].result(HANG)
    assert client.changesources.get(source).claimant.lease_id == first.lease.id
    first.close()
    assert waiting[2].result(HANG).token > fence.token
    assert client.changesources.get(source).claimant.lease_id == third.lease.id
    for lease in (owner, second, third):
        lease.close()


def test_owning_gives_back_in_the_end(client, source):
    with _hold(client, "one") as lease:
        with lease.owning(source) as fence:
            assert client.changesources.get(source).claimant.token == fence.token
        assert client.changesources.get(source).claimant is None


# guarantee: exactly-once, holder-knows-first
def test_lease_does_not_cross_a_fork(client):
    with _hold(client, "one") as lease:

        def check():
            assert not lease.is_live
            with pytest.raises(LeaseLost):
                lease.check()
            assert lease.wait_lost() == Loss.CLOSED

        assert in_child(check) == 0
        assert lease.is_live
