"""Masters share a lock for two builds, despite master and cluster faults."""

# guarantee: lost-locks-are-reported, lock-capacity

from __future__ import annotations

import collections
import contextlib
import signal
import time

import pytest

from holdfast.buildbot.locks.calls import STOP_S
from tests.support.buildbot.cut import CUT
from tests.support.buildbot.masters import now
from tests.support.cluster import QUICK_ELECTIONS, run_cluster
from tests.support.scale import HANG, bound, report
from tests.system.buildbot.shared.farm import GRACE, LEASE, RETRY, SUCCESS

BUILDS = 50


@contextlib.contextmanager
def inside(farm, host):
    """Waits until a build of this master is inside, and keeps it there."""
    held = farm.path / f"held-worker-{host.name}"
    held.unlink(missing_ok=True)
    with farm.holding(f"worker-{host.name}"):
        farm.wait(held.exists, f"{host.name} has its turn")
        yield


def retried(farm, host):
    """The states of the builds of a master that ended with RETRY."""
    query = "SELECT state_string FROM builds WHERE masterid = :id AND results = :results"
    return farm.column(query, id=host.id, results=RETRY)


def test_slots_of_a_killed_master_go_to_another_only_after_the_grace(new_farm):
    with new_farm(a={"has_lock": True}, b={"has_lock": True}) as farm:
        killed, other = farm.hosts
        (farm.path / "seconds").write_text("0")
        farm.start(killed)
        with farm.holding("worker-a"), farm.cluster.client(namespace=farm.namespace) as client:
            for nth in range(3):
                killed.hook(f"r{nth}", project=f"locked-{nth}")
            farm.wait(lambda: len(farm.lines("entered")) == 2, "two builds are inside")
            farm.start(other)
            farm.wait(lambda: len(client.locks.get("two").waiters) == 2, "both masters queue")
            since = killed.kill()
            farm.wait(lambda: len(farm.lines("entered")) > 2, "the next build enters")
            assert now() - since >= GRACE + STOP_S
        farm.check()
        assert {place for _, place in farm.lines("entered")} == {1, 2}
        assert len(retried(farm, killed)) == 2
        assert all(farm.results(f"r{nth}")[-1] == SUCCESS for nth in range(3))


@pytest.mark.full
@pytest.mark.timeout(10 * HANG)
def test_never_more_than_two_builds_are_inside(new_farm):
    options = {"has_lock": True, "can_be_cut": True}
    with new_farm(a=options, b=options, c=options) as farm:
        frozen, killed, cut_off = farm.hosts
        (farm.path / "seconds").write_text("2")
        farm.start()
        for nth in range(BUILDS):
            farm.hosts[nth % 3].hook(f"r{nth}", project=f"locked-{nth % 3}")

        with inside(farm, frozen):
            frozen.signal(signal.SIGSTOP)
            time.sleep(0.9 * GRACE)
            print(farm.cluster.run("lock", "show", "two", "--namespace", farm.namespace))
            frozen.signal(signal.SIGCONT)

        with inside(farm, cut_off):
            (cut_off.path / CUT).touch()
            since = now()
            farm.wait(lambda: retried(farm, cut_off), "it stops its build")
            report("locks: from a cut until the build is stopped, s", round(now() - since, 1))
            # Long enough for the cluster to give its locks to the others.
            time.sleep(10)
        (cut_off.path / CUT).unlink()

        with inside(farm, killed), farm.cluster.client(namespace=farm.namespace) as client:
            pid, since = killed.process.pid, killed.kill()

            def holders():
                lock = client.locks.get("two")
                return [one.requester.pid for one in lock.holders] if lock else []

            farm.wait(lambda: pid not in holders(), "its lock is free")
            assert now() - since >= GRACE + LEASE / 2
            report("locks: from a kill until the lock is free, s", round(now() - since, 1))

        farm.settle(5 * HANG)
        entered = farm.lines("entered")
        places = collections.Counter(place for _, place in entered)
        report("locks: entries by place; None is a third build inside", dict(places))
        report("locks: entries by worker", dict(collections.Counter(w for w, _ in entered)))
        report("locks: retried", {host.name: retried(farm, host) for host in farm.hosts})
        assert set(places) == {1, 2}
        assert all(farm.results(f"r{nth}")[-1] == SUCCESS for nth in range(BUILDS))
        assert retried(farm, frozen) == []
        assert retried(farm, killed)
        assert all("lost the lock 'two'" in state for state in retried(farm, cut_off))
        farm.check(repeats=2)


@pytest.mark.full
@pytest.mark.timeout(10 * HANG)
def test_builds_wait_while_the_cluster_is_away_and_start_when_it_is_back(new_farm):
    with (
        run_cluster(3, QUICK_ELECTIONS) as cluster,
        new_farm(cluster, a={"has_lock": True}, b={"has_lock": True}) as farm,
    ):
        (farm.path / "seconds").write_text("0")
        farm.start()
        with farm.holding("worker-a"), farm.holding("worker-b"):
            for nth in range(6):
                farm.hosts[0].hook(f"r{nth}", project=f"locked-{nth % 3}")
            with cluster.client(namespace=farm.namespace) as client:
                farm.wait(lambda: len(farm.lines("entered")) == 2, "two builds are inside")
                farm.wait(lambda: len(client.locks.get("two").waiters) == 2, "both masters queue")
            since = now()
            cluster.kill()
            farm.hosts[0].hook("no lock")
            farm.wait(lambda: farm.results("no lock") == [SUCCESS], "other builds go on")
            farm.wait(lambda: sum(len(retried(farm, one)) for one in farm.hosts) == 2, "both stop")
            assert now() - since >= GRACE
            # Until the leases of the waiters are lost, too.
            time.sleep(2 * STOP_S)
            assert len(farm.lines("entered")) == 2
        cluster.up()
        since = now()
        farm.wait(lambda: len(farm.lines("entered")) > 2, "the next build enters", bound(GRACE))
        report("locks: from the cluster's return until a build enters, s", round(now() - since, 1))
        farm.check()
        assert all(farm.results(f"r{nth}")[-1] == SUCCESS for nth in range(6))
        assert None not in [place for _, place in farm.lines("entered")]
