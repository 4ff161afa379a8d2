"""A site fails over although its cluster refuses new data."""

# guarantee: bounded-resources

from __future__ import annotations

import contextlib
import itertools
import shutil
import subprocess
import time

import pytest
from patroni.postgresql.mpp import get_mpp

from holdfast.errors import LimitReached
from holdfast.patroni.store import Holdfast
from tests.support.checkout import binary
from tests.support.cluster import run_cluster, wait_until
from tests.support.scale import HANG, NEVER, report, scale

from .patronis import primary_and_replica
from .rig import Rig


class LockingRig(Rig):
    PARTS = "tests.system.buildbot.standby.full_site"


def fill_quota(cluster):
    """Fills it from the namespace of the locks, until not even the smallest value fits."""
    with cluster.client() as client:
        pile, names = client.state.get_object_id("pile", "Test"), map(str, itertools.count())
        for size in (1 << 18, 1 << 14, 1 << 10, 1 << 6, 1):
            with contextlib.suppress(LimitReached):
                while True:
                    client.state.set(pile, next(names), bytes(size))
    return "the quota is full"


def lower_two_disks(cluster):
    """Gives the followers a floor that leaves no room for overwrites either."""
    floor = 5 * shutil.disk_usage(cluster.directory).free // 2
    cluster.environment["HOLDFAST_DISK_FLOOR_BYTES"] = str(floor)
    for node in cluster.followers():
        cluster.stop(node)
        cluster.up()
    return "disk space is low on n2 and n3"


def status(cluster):
    command = [binary(), "status", "--endpoints", cluster.text]
    done = subprocess.run(command, env=cluster.environment, capture_output=True, timeout=HANG)
    return done.stdout.decode()


def is_refused(cluster, name):
    with cluster.client() as client:
        try:
            client.state.get_object_id(name, "Test")
        except LimitReached:
            return True
    return False


def flood_with_locks(cluster):
    with cluster.client(namespace="flood") as client, contextlib.ExitStack() as held:
        for nth in range(1000):
            try:
                held.enter_context(client.locks.hold(f"{nth:01000}", ttl=NEVER))
            except LimitReached as error:
                assert "its share of their reserve is 1,048,576" in str(error)  # noqa: PT017
                assert nth > 100
                assert cluster.run("lock", "nightly", "--once-per", "1d", "--", "echo", "ran")
                return
    pytest.fail("no lock was refused")


def promote_a_replica(cluster):
    def member(name):
        config = {"name": name, "scope": "db", "ttl": NEVER, "retry_timeout": HANG}
        return Holdfast({**config, "endpoints": cluster.text}, get_mpp(config))

    primary, replica = member("a"), member("b")
    assert primary.acquire_leader_lock()
    assert primary.delete_leader(primary.get_cluster().leader)
    assert replica.acquire_leader_lock()
    assert replica.touch_member({"role": "primary"})
    assert replica.set_history_value('[[1,2,"promoted"]]')
    assert primary.get_cluster().leader.data == {"role": "primary"}


@pytest.fixture(params=scale([fill_quota, lower_two_disks], [fill_quota]))
def fill(request, monkeypatch):
    """A function that fills a cluster, and says why it is full."""
    monkeypatch.setenv("HOLDFAST_QUOTA_BYTES", "1MiB" if request.param is fill_quota else "1GiB")

    def fill(cluster):
        why, names = request.param(cluster), map(str, itertools.count())
        wait_until(lambda: is_refused(cluster, next(names)), "new data is refused")
        return why

    return fill


def test_full_cluster_still_coordinates(fill, site, server, tmp_path):
    with run_cluster() as cluster, LockingRig(site, tmp_path, server, cluster, a={}, b={}) as rig:
        rig.open()
        old, heir = rig.pair()
        why = fill(cluster)
        refusal = f"Writes that add data are refused: {why}."
        wait_until(lambda: refusal in status(cluster).partition("\n")[0], refusal)
        if "quota" in why:
            wait_until(lambda: "largest namespaces: default " in status(cluster), "it is named")

        flood_with_locks(cluster)
        promote_a_replica(cluster)
        old.kill()
        rig.wait_active(heir)
        rig.wait_workers(heir)
        assert rig.build("deploy", "full") is heir
        assert "messages do not reach" not in heir.log()
        assert all(process.poll() is None for process in cluster.processes.values())


@pytest.mark.full
def test_real_patroni_promotes_a_replica_in_a_full_cluster(fill):
    with run_cluster() as cluster, primary_and_replica(cluster.text) as (primary, replica):
        why = fill(cluster)
        began = time.monotonic()
        primary.stop()
        replica.wait_for("INSERT INTO marks VALUES (2); SELECT count(*) = 2 FROM marks")
        report(f"a replica is promoted while {why}", f"{time.monotonic() - began:.1f} s")
        assert is_refused(cluster, "after the promotion")
