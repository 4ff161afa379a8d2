"""Neither a step that blocks its master nor files that cannot start halt a site."""

# guarantee: deploys-report-their-outcome

from __future__ import annotations

import pytest

from .machines import wait
from .rig import SUCCESS

pytestmark = pytest.mark.full

BLOCKING = """
import time
from buildbot.process.buildstep import BuildStep

class Blocking(BuildStep):
    def run(self):
        time.sleep(90)
        return util.SUCCESS

factory = util.BuildFactory([Blocking()])
c['builders'].append(util.BuilderConfig('blocking', workernames=['w1'], factory=factory))
c['schedulers'].append(schedulers.SingleBranchScheduler(
    'blocking', builderNames=['blocking'], change_filter=util.ChangeFilter(project='blocking')))
"""
RUN = "systemctl show --value --property InvocationID buildbot@master"


@pytest.fixture(scope="module")
def rig(machines):
    machines.start_stock_master()
    machines.old.run("cat >>/srv/master/master.cfg", BLOCKING)
    machines.move_to_three_machines()
    return machines


def test_step_that_blocks_its_master_for_90_s_passes(rig):
    runs = [one.run(RUN) for one in rig.machines]
    with rig.long_build("beside"):
        assert rig.hook("slow", "blocking")
        wait(lambda: set(rig.results("slow", "blocking")) - {None}, "the step ends")
    assert rig.results("slow", "blocking") == rig.results("beside", "long") == [SUCCESS]
    assert [one.run(RUN) for one in rig.machines] == runs


def test_each_machine_goes_back_from_files_that_cannot_start(rig):
    active = rig.active()
    for machine in rig.machines:
        machine.run("cat >>master/master.cfg", "c['www']['plugins'] = {'missing': {}}\n")
        done = machine.attempt("holdfast-site up")
        code, said = (0, "Pending") if machine is active else (1, "files that ran are back")
        assert (done.returncode, said in done.stdout + done.stderr) == (code, True), done
    active.run("systemctl kill --signal=KILL buildbot@master")
    wait(lambda: rig.check()[1].count("files that ran are back") == 3, "all have gone back")
    rig.build("on the old files")
    assert rig.check()[0] == 1
    for machine in rig.machines:
        machine.run("sed -i '$d' master/master.cfg; holdfast-site up")
    rig.wait_for_yes()
