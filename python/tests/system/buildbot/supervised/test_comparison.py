"""Under the supervisor, each request ends as on stock Buildbot."""

# guarantee: site-policy-is-kept, drop-in-supervisor

from __future__ import annotations

import os
import signal

import pytest

from tests.support.scale import HANG

from ..comparison.scenario import Scenario

CONFIG = """
from tests.system.buildbot.comparison.stock import configuration
BuildmasterConfig = configuration({!r}, db_url={!r}, workers_port={}, web_port={})
"""


@pytest.mark.full
@pytest.mark.timeout(20 * HANG)
def test_healthy_after_a_kill_and_through_a_restart(new_rig):
    with new_rig() as rig:
        config = CONFIG.format(str(rig.path), rig.url, rig.pb, rig.web)
        (rig.directory / "master.cfg").write_text(config)
        rig.run("start")

        def kill():
            os.kill(killed := rig.active(), signal.SIGKILL)
            rig.active(but=killed)

        with Scenario(rig.path, rig.pb, rig.web) as scenario:
            scenario.play("healthy")
            scenario.play("kill", kill, interrupts=True)
            rig.wait_healthy()
            scenario.play("restart", lambda: rig.run("restart"))
        rig.wait_healthy()
        assert rig.status()["warnings"] == []
        assert "[holdfast] while" not in rig.log()
