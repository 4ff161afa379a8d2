"""The smallest site of 0.4.0's page keeps working: one node, two masters and HAProxy."""

from __future__ import annotations

import time

import pytest

from tests.support.scale import bound, report

from . import page
from .machines import wait
from .rig import RETRY, SUCCESS, request, running


@pytest.mark.full
def test_crash_of_the_active_master_costs_seconds(tmp_path):
    [(_, before), (_, after)] = page.blocks("One machine", page.BY_HAND)
    history = "".join(commands for _, commands in page.blocks("6. The history", page.BY_HAND))
    with running(tmp_path, ["ci-1"]) as rig:
        [machine] = rig.machines
        rig.install_by_hand()
        rig.start_stock_master()
        machine.run(before)
        rig.stop_stock_master()
        machine.run(history.replace("ci-1,ci-2,ci-3", "/run/postgresql"))
        machine.run(after)
        rig.point_name_at(machine.address)
        wait(lambda: all(request(rig.address, port, "/") for port in (8011, 8012)), "both run")
        rig.wait_for_workers()
        assert rig.results("history", "quick") == [SUCCESS]

        with rig.long_build("killed"):
            active = "master" if machine.run("ss -Hlt sport 9990") else "spare"
            machine.run(f"systemctl kill --signal=KILL buildbot@{active}")
            began = time.time()
            wait(lambda: len(rig.starts("long")) == 2, "the build runs again")
        assert rig.results("killed", "long") == [RETRY, SUCCESS]
        seconds = rig.starts("long")[-1][0] - began
        report("site on one machine, kill -9", f"the build runs again after {seconds:.0f} s")
        assert seconds < bound(15)
