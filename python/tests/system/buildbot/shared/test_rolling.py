"""Masters and nodes are restarted one by one under load. At full scale there are ten masters."""

from __future__ import annotations

import itertools
import threading

import pytest

from tests.support.checkout import PREVIOUS
from tests.support.cluster import LATE_ELECTIONS, run_cluster
from tests.support.scale import HANG, report, scale

from .farm import RETRY, SUCCESS

PERIOD = scale(2, 4)
"""The time between two hooks, in seconds."""


@pytest.mark.timeout(30 * HANG)
def test_rolling_restarts_lose_and_double_nothing(new_farm):
    hosts = {f"m{nth}": {} for nth in range(scale(10, 2))}
    with run_cluster(3, LATE_ELECTIONS) as cluster, new_farm(cluster, **hosts) as farm:
        for host in farm.hosts:
            farm.start(host)
        restart_all(farm, cluster, PERIOD)


@pytest.mark.full
def test_upgrade_from_the_previous_release_loses_and_doubles_nothing(new_farm):
    with run_cluster(3, LATE_ELECTIONS) as cluster, new_farm(cluster, a={}, b={}) as farm:
        for host in farm.hosts:
            host.start_released(PREVIOUS)
        count = restart_all(farm, cluster, 1, hooks_after_each=30)
        assert not any(host.is_released() for host in farm.hosts)
        report(
            f"upgrade of two masters from {PREVIOUS}",
            f"{count} hooks, each scheduled once and built",
        )


def restart_all(farm, cluster, period, hooks_after_each=0):
    """Restarts the masters and then the nodes, under hooks. Returns the number of hooks."""
    accepted, is_over, serving = [], threading.Event(), threading.Lock()
    target = [farm.hosts[0]]

    def send():
        for nth in itertools.takewhile(lambda _: not is_over.wait(period), itertools.count()):
            with serving:
                target[0].hook(f"rolling-{nth}", "quick")
            accepted.append(f"rolling-{nth}")

    thread = threading.Thread(target=send)
    thread.start()
    try:
        for host, other in zip(farm.hosts, [*farm.hosts[1:], farm.hosts[0]]):
            with serving:
                target[0] = other
            with farm.holding("main"):
                other.hook(f"held-{host.name}")
                farm.running(f"held-{host.name}")
                assert not host.errors(), host.errors()
                host.stop()
            assert host.process.returncode == 0
            # Buildbot itself logs a traceback when it interrupts a step that is just starting.
            assert "/holdfast/buildbot/" not in host.log(), host.errors()
            host.excuse_errors()
            farm.start(host)
            count = len(accepted) + hooks_after_each
            farm.wait(lambda count=count: len(accepted) >= count, "more hooks are accepted")
        for node in cluster.nodes:
            cluster.stop(node)
            cluster.up()
        assert thread.is_alive()
    finally:
        is_over.set()
        thread.join()

    accepted += [f"held-{name}" for name in farm.names]

    def scheduled():
        return sorted(farm.scheduled("all") + farm.scheduled("quick"))

    farm.wait(lambda: set(scheduled()) == set(accepted), "all are scheduled")
    farm.check()
    assert scheduled() == sorted(accepted)
    for revision in accepted:
        *interrupted, last = farm.results(revision)
        assert last == SUCCESS
        assert set(interrupted) <= {RETRY}
    assert not any("is silent" in host.log() for host in farm.hosts)
    return len(accepted)
