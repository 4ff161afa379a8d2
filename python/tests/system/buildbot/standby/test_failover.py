"""When the role moves, when it stays, and what the heir waits for."""

# guarantee: one-active-master, fast-standby-takeover

from __future__ import annotations

import signal
import time

import pytest

from tests.support.buildbot.masters import now
from tests.support.cluster import run_cluster
from tests.support.proxy import Flow
from tests.support.scale import HANG, NEVER, bound, is_timed, lasting, report, scale, summary
from tests.system.buildbot.shared.farm import RETRY, SUCCESS

TIMES = scale(5, 1)


@pytest.fixture(scope="module")
def rig(new_rig, postgresql):
    hosts = {"a": {"has_proxy": True}, "b": {"has_proxy": True}}
    with run_cluster(3) as cluster, new_rig(postgresql, cluster, lease=6, **hosts) as rig:
        rig.open()
        yield rig
        rig.check(repeats=2 * TIMES)


def drop_packets(host):
    """To both ends, dropped packets are bytes that arrive late: TCP sends them again."""
    host.proxy.up = host.proxy.down = Flow.HOLD


def pass_packets(host):
    host.proxy.up = host.proxy.down = Flow.PASS


@pytest.mark.timed
def test_killed_master_is_followed_within_seconds(rig):
    schedulers, builds = [], []
    for nth in range(TIMES):
        old, heir = rig.pair()
        with rig.building("locked", f"killed-{nth}"):
            killed = old.kill()
            rig.wait_active(heir)
            schedulers.append(now() - killed)
            rig.wait_workers(heir, ["one"])
            returned = now()
            rig.wait_begun(f"killed-{nth}")
            builds.append(now() - returned)
        assert rig.wait_results(f"killed-{nth}", RETRY, SUCCESS) == [old, heir]
    report("standby: from a kill until the schedulers run", summary(schedulers))
    report("standby: from a worker's return until its build runs", summary(builds))
    assert max(schedulers + builds) < bound(5)


def test_frozen_master_loses_its_workers_before_its_lock_is_entered(rig):
    schedulers, workers = [], []
    for nth in range(TIMES):
        old, heir = rig.pair()
        with rig.building("locked", f"frozen-{nth}"):
            frozen = old.signal(signal.SIGSTOP)
            # The heir's local worker is there before the proxy cuts the old command off.
            heir.hook(f"eager-{nth}", "local-locked")
            rig.wait_active(heir)
            schedulers.append(now() - frozen)
            rig.wait_workers(heir)
            workers.append(now() - frozen - schedulers[-1])
        assert rig.wait_results(f"frozen-{nth}", RETRY, SUCCESS) == [old, heir]
        rig.wait_results(f"eager-{nth}", SUCCESS)
        rig.settle()
        tables = ("builds", "steps", "logs", "connected_workers", "scheduler_masters")
        before = [set(rig.sql(f"SELECT * FROM {one}")) for one in tables]
        old.signal(signal.SIGCONT)
        assert old.process.wait(HANG) == 75
        old.excuse_errors()
        assert [set(rig.sql(f"SELECT * FROM {one}")) for one in tables] == before
    report("standby: from a freeze until the schedulers run", summary(schedulers))
    report("standby: from then until the workers have moved", summary(workers))
    assert rig.lease - 2 < min(schedulers) <= max(schedulers) < bound(rig.lease + 3)
    assert max(workers) < bound(15)


def restart_nodes(rig, _active):
    for node in range(3):
        rig.cluster.kill(node)
        rig.cluster.start(node)
        time.sleep(scale(4, 1))


def lose_the_cluster(rig, _active):
    for node in range(2):
        rig.cluster.kill(node)
    time.sleep(rig.lease + 1)
    for node in range(2):
        rig.cluster.start(node)


def stop_the_database(rig, _active):
    rig.server.stop()
    time.sleep(30)
    rig.server.start()


def return_late_to_the_database(rig, active):
    for host in rig.hosts:
        drop_packets(host)
    time.sleep(scale(30, rig.lease + 1))
    pass_packets(next(one for one in rig.hosts if one is not active))
    time.sleep(rig.lease * scale(1.7, 1.25))
    pass_packets(active)


def block_the_reactor(rig, active):
    active.write_config(blocks_s=scale(30, rig.lease + 2))
    active.forget_log()
    active.signal(signal.SIGHUP)
    active.wait_log("Loading configuration")
    restart_nodes(rig, active)
    active.wait_log("configuration update complete")
    active.write_config(blocks_s=0)


def set_lease(rig, host, seconds):
    def is_in_its_row():
        row = rig.rows("members")[str(host.id)]
        return row["lease_s"] == seconds and row["lease_id"]

    host.reconfigure(plugin={**rig.plugin, "lease": seconds})
    rig.wait(is_in_its_row, "the other master can see the new lease")


def freeze_briefly(rig, active):
    # On a loaded machine, the freeze and a late renewal could outlast the usual lease.
    set_lease(rig, active, rig.lease if is_timed() else NEVER)
    active.signal(signal.SIGSTOP)
    time.sleep(rig.lease / 2)
    active.signal(signal.SIGCONT)
    set_lease(rig, active, rig.lease)


@pytest.mark.parametrize(
    "trouble",
    [
        freeze_briefly,
        block_the_reactor,
        # The active master must reconnect within the rest of two leases.
        pytest.param(return_late_to_the_database, marks=pytest.mark.timed),
        *(
            pytest.param(one, marks=pytest.mark.full)
            for one in (restart_nodes, lose_the_cluster, stop_the_database)
        ),
    ],
)
def test_role_and_builds_stay(rig, trouble):
    active, standby = rig.pair()
    with rig.building("locked", trouble.__name__):
        trouble(rig, active)
        assert rig.build("quick", f"after-{trouble.__name__}") is active
        time.sleep(scale(rig.lease + 3, 0))
    assert rig.wait_results(trouble.__name__, SUCCESS) == [active]
    assert standby.is_running


def test_role_leaves_a_master_that_alone_lacks_the_database(rig):
    old, heir = rig.pair()
    with rig.building("locked", "cut off"):
        drop_packets(old)
        assert old.process.wait(HANG) == 75
        pass_packets(old)
    assert rig.wait_results("cut off", RETRY, SUCCESS) == [old, heir]


def test_hook_waits_for_the_only_master_while_that_is_busy(rig):
    active, standby = rig.pair()
    standby.stop()
    active.signal(signal.SIGSTOP)
    rig.wait(lambda: not any(rig.front.is_up("requests", one) for one in rig.hosts), "all are down")
    rig.front.spawn(["sh", "-c", f"sleep 1; kill -CONT {active.process.pid}"])
    assert rig.build("quick", "patient") is active


@pytest.mark.full
def test_master_that_is_blocked_for_over_a_minute_stays_active(rig):
    active, _ = rig.pair()
    with rig.building("locked", "blocked"):
        active.ask("import time; time.sleep(75)", 75 + HANG)
    assert rig.wait_results("blocked", SUCCESS) == [active]
    assert rig.active() is active


def test_watchdog_gives_the_role_away(rig):
    old, heir = rig.pair()
    old.reconfigure(plugin={**rig.plugin, "watchdog": lasting(3)})
    old.ask("import time; master.reactor.callLater(0.1, time.sleep, 600)")
    rig.wait_workers(heir)
    old.kill()
    old.write_config(plugin=rig.plugin)


@pytest.mark.full
def test_master_without_the_setting_keeps_its_workers_while_the_site_moves_to_a_standby(rig):
    plain, first = rig.hosts
    for host in rig.hosts:
        host.stop()
    plain.write_config(plugin={**rig.plugin, "standby": False})
    rig.start(plain)
    with rig.building("locked", "moving"):
        rig.start(first)
        first.wait_log("this master is the active one")
        # Longer than the proxy needs to cut workers off.
        time.sleep(4)
        plain.signal(signal.SIGUSR1)
    assert plain.process.wait(HANG) == 0
    assert rig.wait_results("moving", SUCCESS) == [plain]
    plain.write_config(plugin=rig.plugin)
    assert rig.pair() == (first, plain)


@pytest.mark.full
def test_large_site_builds_again_within_seconds(new_rig, postgresql):
    large, names = {"many": (1000, 50)}, [f"w{nth}" for nth in range(50)]
    with new_rig(postgresql, a=large, b=large) as rig:
        rig.open()
        rig.start_workers(*names)
        old, heir = rig.pair()
        rig.wait_workers(old, names)
        with rig.building("many", "many"):
            commands = "SELECT id FROM logs WHERE name = 'stdio'"
            rig.wait(lambda: len(rig.sql(commands)) == 5, "five builds run")
            killed = old.kill()
            rig.wait_active(heir)
            schedulers = now() - killed
            rig.wait(lambda: len(rig.sql(commands)) == 10, "they run again")
            builds = now() - killed
        report("standby: 1,000 builders", f"schedulers {schedulers:.1f} s, builds {builds:.1f} s")
        assert schedulers < bound(5)
        assert builds < bound(20)
        rig.check()
