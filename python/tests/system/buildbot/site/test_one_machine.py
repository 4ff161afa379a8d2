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
    [(_, before), (_, after)] = page.blocks("One machine", "170ce3fa")
    history = "".join(commands for _, commands in page.blocks("6. The history"))
    with running(tmp_path, count=1) as rig:
        [machine] = rig.machines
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


@pytest.mark.full
def test_new_site_from_the_sample_has_a_standby(tmp_path):
    [(_, before), (_, after)] = page.blocks("One machine", "170ce3fa")
    [(_, create), (_, worker)] = page.blocks("A new site")
    history = "".join(commands for _, commands in page.blocks("6. The history"))
    with running(tmp_path, count=1) as rig:
        [machine] = rig.machines
        # The machines reach neither Debian's packages nor the sample's repository.
        machine.run(before + create.replace("apt-get install -y git\n", ""))
        machine.run("cat >>/srv/master/master.cfg", "c['change_source'] = []\n")
        machine.run(history.replace("ci-1,ci-2,ci-3", "/run/postgresql").replace("old:", ""))
        machine.run(after)
        rig.point_name_at(machine.address)
        rig.old.run("PATH=/opt/buildbot/bin:$PATH\n" + worker.replace("PASSWORD", "pass"))

        def masters_of_the_worker():
            return [at["masterid"] for one in rig.api("workers") for at in one["connected_to"]]

        [first] = wait(masters_of_the_worker, "the worker connects")
        wait(lambda: "standby" in machine.run("holdfast master list"), "a master stands by")
        active = "master" if machine.run("ss -Hlt sport 9990") else "spare"
        machine.run(f"systemctl stop buildbot@{active}")
        wait(lambda: set(masters_of_the_worker()) - {first}, "the worker follows the role")
