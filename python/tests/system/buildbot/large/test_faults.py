"""A site with 250 workers, 500 builders, 150 schedulers and 40 pollers builds everything once."""

# guarantee: large-sites

from __future__ import annotations

import os
import time

import pytest

from tests.support.scale import report, scale

from .parts import LONG, POLLERS, PUSHED
from .rig import RESULTS, Standby, Supervised

pytestmark = pytest.mark.full
UNITS = scale(10, 1)


@pytest.mark.parametrize("setup", [Supervised, Standby])
def test_push_restart_and_kill(site, cluster, tmp_path, setup):
    with setup(site, cluster, tmp_path, UNITS) as large:
        large.start()
        large.send("main", "push")
        large.wait_reported("push", PUSHED)

        tries = 1 if large.drains else 2
        with large.building("restart"):
            large.restart()
            large.wait_lines("began", "restart", tries * LONG)
        large.restore_standby()
        large.wait_quiet()

        with large.building("kill"):
            killed = time.monotonic()
            large.kill()
            large.wait_lines("began", "kill", 2 * LONG)
            late = f"{time.monotonic() - killed:.0f} s, at load {os.getloadavg()[0]:.1f}"
            report(f"{large.name}: the last of {LONG * UNITS} retries begins after", late)
        large.restore_standby()

        for repository in large.repositories:
            repository.commit()
        large.hook("poller")
        builds = PUSHED + 2 * LONG + POLLERS
        large.wait_reported("", builds)
        large.wait_quiet()
        large.check()
    assert len(large.lines("began")) == (tries + 2) * LONG * UNITS
    # No report of a success is in flight at either fault, so none may repeat.
    for name in RESULTS:
        assert len(large.lines(name)) == len(set(large.lines(name))) == builds * UNITS, name
