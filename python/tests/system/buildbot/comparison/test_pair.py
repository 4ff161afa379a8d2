"""Each request ends as on stock Buildbot, with a standby behind the shipped proxy."""

# guarantee: site-policy-is-kept

from __future__ import annotations

import pytest

from tests.support.scale import HANG
from tests.system.buildbot.standby.rig import Rig

from .scenario import Scenario


class Compared(Rig):
    PARTS = "tests.system.buildbot.comparison.pair"


@pytest.mark.full
def test_one_stock_master(site, server, cluster, tmp_path):
    with Compared(site, tmp_path, server, cluster, a={"plugin": None}) as rig:
        rig.start()
        with Scenario(rig.path, *rig.hosts[0].ports) as scenario:
            scenario.play("stock")
        assert "holdfast]" not in rig.hosts[0].log()


@pytest.fixture(scope="module")
def rig(site, server, cluster, tmp_path_factory):
    with Compared(site, tmp_path_factory.mktemp("rig"), server, cluster, a={}, b={}) as rig:
        rig.start()
        rig.front.start()
        yield rig
        for host in rig.hosts:
            assert "[holdfast] while" not in host.log()


@pytest.fixture(scope="module")
def scenario(rig):
    with Scenario(rig.path, *rig.front.ports) as scenario:
        yield scenario


@pytest.mark.full
def test_healthy_pair(rig, scenario):
    rig.pair()
    scenario.play("healthy")


def test_kill(rig, scenario):
    active, heir = rig.pair()

    def kill():
        active.kill()
        rig.wait_active(heir)

    scenario.play("kill", kill, interrupts=True)


def test_drain(rig, scenario):
    active, heir = rig.pair()
    scenario.play("drain", lambda: rig.drain(active, heir))
    assert active.process.wait(HANG) == 0
