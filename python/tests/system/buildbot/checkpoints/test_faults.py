"""A fault loses no accepted work, and repeats only what was running."""

# guarantee: work-survives-its-master

from __future__ import annotations

import signal
import time

import pytest

from tests.support.buildbot.cut import CUT
from tests.support.checkout import PREVIOUS
from tests.support.cluster import QUICK_ELECTIONS, run_cluster
from tests.support.scale import bound, report, scale

from .rig import Rig
from .work import Work

LEASE = 10
DIE_WHILE_ADOPTING = """
    import os
    from holdfast.buildbot.separate.checkpoints import {module}
    {module}.{function} = lambda *_: os._exit(9)
"""


@pytest.fixture(scope="module")
def rig(site, tmp_path_factory):
    path = tmp_path_factory.mktemp("faults")
    with run_cluster(elections=QUICK_ELECTIONS) as cluster, Rig(site, path, cluster) as made:
        yield made.start()


def wait_for_retries(rig, work, heir):
    """Returns how long the first retry took to begin."""
    began, before = time.monotonic(), len(rig.steps("begin"))
    rig.wait(lambda: rig.steps("begin")[before:], "a build runs")
    took = time.monotonic() - began
    rig.wait(lambda: rig.steps("begin", "test", work.named("old"))[1:], "the retry")
    assert rig.steps("begin")[-1].master == heir.name
    return took


def kill(rig, work, active, standby):
    active.kill()
    took = wait_for_retries(rig, work, standby)
    report("builds run after a kill", f"{took:.1f} s")
    work.finish(standby)
    active.renew().run_as("standby")
    assert took < bound(10)


def kill_with_leader(rig, work, active, standby):
    """The dead master returns, and builds nothing of its past."""
    leader = rig.cluster.leader()
    active.kill()
    rig.cluster.kill(leader)
    took = wait_for_retries(rig, work, standby)
    report("builds run after losing the leader too", f"{took:.1f} s")
    rig.cluster.up()
    active.run_as("standby")
    work.finish(standby)
    assert not active.unfinished()
    # The node that would have seen the connection end may be the dead one.
    assert took < bound(LEASE + 10)


def freeze(rig, work, active, standby):
    active.signal(signal.SIGSTOP)
    took = wait_for_retries(rig, work, standby)
    report("builds run after a freeze", f"{took:.1f} s")
    active.signal(signal.SIGCONT)
    work.finish(standby)
    rig.wait(lambda: not active.unfinished(), "the woken master drops its work")
    assert took < bound(LEASE + 10)


def partition(rig, work, active, standby):
    (active.path / CUT).touch()
    assert active.push("job", "unconfirmed") == 503
    wait_for_retries(rig, work, standby)
    (active.path / CUT).unlink()
    active.wait_log("change 'unconfirmed' on the branch 'job' is dropped")
    work.finish(standby)


def sigterm(rig, work, active, standby):
    active.begin_to_stop()
    wait_for_retries(rig, work, standby)
    active.wait_stopped()
    work.finish(standby)
    active.renew().run_as("standby")


def clean_stop(rig, work, active, standby):
    active.signal(signal.SIGUSR1)
    active.wait_log("build(s) to finish")
    rig.release()
    active.wait_stopped()
    work.finish(standby.wait_role("active"), interruptions=0)
    active.run_as("standby")


def heir_dies(rig, work, active, standby):
    """Once inside its transaction, and once after its first checkpoint."""
    standby.ask(DIE_WHILE_ADOPTING.format(module="adopting", function="_set_schedulers"))
    active.kill()
    standby.wait_stopped()
    standby.set(DIE_WHILE_ADOPTING.format(module="duties", function="Duties.start")).start()
    standby.wait_stopped()
    assert standby.process.returncode == 9
    standby.set().start()
    wait_for_retries(rig, work, standby)
    work.finish(standby)
    active.run_as("standby")


def outage(rig, work, active, standby):
    active.forget_log()
    rig.cluster.kill()
    active.wait_log("has lost its claim")
    begun = rig.steps("begin")
    rig.release()
    rig.wait_ended("test", work.named("old"))
    assert active.force("refused") == (503, None)
    assert standby.push("job", "refused") == 503
    assert rig.steps("begin") == begun
    rig.cluster.up()
    active.wait_log("this master is the active one")
    work.finish(active, interruptions=0)


def off_and_on(rig, work, active, standby):
    standby.stop()
    active.stop()
    active.set(standby=False).start().wait_log("the unfinished work stays with this master")
    wait_for_retries(rig, work, active)
    rig.wait(lambda: len(rig.steps("begin", "child", work.named("parent"))) == 2, "the child")
    active.kill()
    active.set().start().wait_log("this master is the active one")
    standby.run_as("standby")
    work.finish(active, interruptions=2)


FAULTS = [
    kill_with_leader,
    freeze,
    kill,
    partition,
    sigterm,
    clean_stop,
    heir_dies,
    outage,
    off_and_on,
]


@pytest.mark.parametrize("fault", scale(FAULTS, FAULTS[:2]))
def test_fault_strikes_work_of_every_kind(rig, fault):
    pair = rig.pair()
    fault(rig, Work(rig, *pair), *pair)


@pytest.mark.full
def test_work_passes_to_and_from_a_master_of_the_previous_release(rig):
    new, old = rig.pair()
    old.stop()
    old.start_released(PREVIOUS).wait_role("standby")
    for active, standby in ((new, old), (old, new)):
        work = Work(rig, active, standby)
        active.kill()
        wait_for_retries(rig, work, standby)
        work.finish(standby)
        active.set().run_as("standby")
