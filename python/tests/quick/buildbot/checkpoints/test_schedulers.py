"""Only the active master adds buildsets, and its heir does what its schedulers still owed."""

# ruff: noqa: N802
from __future__ import annotations

import pytest
from buildbot.changes.filter import ChangeFilter
from buildbot.schedulers.basic import AnyBranchScheduler
from buildbot.schedulers.dependent import Dependent
from buildbot.schedulers.timed import Periodic
from twisted.internet import defer, task

from holdfast.buildbot.separate.checkpoints import schedulers
from holdfast.buildbot.separate.checkpoints.refusals import Refusal

from .parts import QUEUEING, builder, scheduler
from .rig import CHECKPOINT


class Hanging(AnyBranchScheduler):
    def gotChange(self, _change, _important):
        return defer.Deferred()


class Slow(AnyBranchScheduler):
    def gotChange(self, *arguments):
        delay = schedulers.REST_S / 2
        return task.deferLater(self.master.reactor, delay, super().gotChange, *arguments)


def pipeline(kind=AnyBranchScheduler):
    def make():
        job = scheduler(kind=kind, change_filter=ChangeFilter(branch=None))
        return [job, scheduler("deploy", Dependent, upstream=job)]

    return {"builders": lambda: [builder(), builder("deploy")], "schedulers": make}


def add_buildset(master, name, **more):
    stamp = {"codebase": "", "repository": "", "project": "", "revision": name}
    add, ids = master.master.data.updates.addBuildset, master.sql("select id from builders")
    return master.site.run(
        add(waited_for=False, scheduler=name, sourcestamps=[stamp], builderids=ids[:1], **more)
    )


def buildsets(master):
    return master.sql("select count(*) from buildsets")[0]


def test_forced_build_is_answered_when_the_cluster_has_it(site):
    a, b = site.pair(**QUEUEING)
    assert b.control("workers/w", "pause").code == 503
    assert isinstance(add_buildset(b, "job")[0], Refusal)
    with a.delaying(CHECKPOINT):
        answer = a.force("confirmed")
        assert answer.code is None
    with a.delaying(CHECKPOINT):
        unconfirmed = a.force("unconfirmed")
        a.cut()
    assert (answer.code, unconfirmed.code) == (200, 503)
    assert b.sql("select revision from sourcestamps") == ["confirmed"]


def test_paused_master_refuses_users_but_not_its_own_schedulers_and_builds(site):
    a = site.start("a", **QUEUEING)
    a.cut()
    assert a.force("r").code == 503
    assert isinstance(add_buildset(a, "rebuild", parent_buildid=1)[0], Refusal)
    assert buildsets(a) == 0
    assert add_buildset(a, "job") == [(1, {1: 1})]
    assert add_buildset(a, "trigger", parent_buildid=1) == [(2, {1: 2})]


def test_scheduler_does_not_wait_for_the_cluster(site):
    a = site.start("a", **QUEUEING)
    with a.delaying(CHECKPOINT):
        a.hook("1", "2")
        assert buildsets(a) == 2


@pytest.mark.parametrize(("kind", "waits"), [(AnyBranchScheduler, 0), (Slow, 0.5), (Hanging, 1)])
def test_checkpoint_waits_briefly_for_a_busy_scheduler(site, kind, waits):
    a = site.start("a", **QUEUEING, schedulers=lambda: [scheduler(kind=kind)])
    began, adding = a.reactor.seconds(), a.master.data.updates.addChange(revision="r")
    [ended] = site.run(adding.addCallback(lambda _: a.reactor.seconds()))
    assert ended - began == pytest.approx(waits * schedulers.REST_S, abs=0.1)


def test_heir_delivers_an_owed_change_when_the_dependent_listens(site):
    a = site.start("a", **pipeline(Hanging))
    assert a.hook("r").code == 200
    b = a.replace(**pipeline())
    assert (b.steps, b.checkpoint()["hangs"]) == (["job r", "deploy r"], {})
    assert "owed/job" not in b.checkpoint()


def test_heir_without_the_scheduler_names_the_change(site):
    a = site.start("a", **QUEUEING, **pipeline(Hanging))
    a.hook("r")
    b = a.replace(schedulers=lambda: [scheduler("deploy")], builders=lambda: [builder("deploy")])
    assert "has no scheduler 'job' for the changes [1]" in site.log
    assert "owed/job" not in b.checkpoint()


def test_change_that_hangs_a_scheduler_twice_is_skipped(site, monkeypatch):
    monkeypatch.setattr(schedulers, "HUNG_S", 3)
    a = site.start("a", **QUEUEING, **pipeline(Hanging))
    a.hook("r")
    for _ in range(schedulers.HANGS_MAX):
        assert a.warnings == ""
        site.wait(schedulers.HUNG_S)
        assert "'job' has not finished with change 1" in a.warnings
        a = a.restart()
    assert "'job' skips change 1" in site.log
    assert "owed/job" not in a.checkpoint()


def test_heir_follows_the_upstream_buildsets_of_a_busy_dependent(site):
    a = site.start("a", **QUEUEING, **pipeline())
    a.master.scheduler_manager.namedServices["deploy"]._subscription_lock.acquire()
    a.hook("r"), add_buildset(a, "unrelated")
    followed = "select value_json from object_state where name = 'upstream_bsids'"
    assert (a.sql(followed), a.replace().sql(followed)) == (["[]"], ["[1]"])


def test_heir_finishes_a_buildset_whose_builds_have_ended(site):
    a = site.start("a", **pipeline())
    with site.blocking(a.master.data.updates, "maybeBuildsetComplete"):
        a.hook("r"), a.kill()
    assert (a.steps, site.start("b", **pipeline()).steps) == (["job r"], ["deploy r"])


def test_timer_fires_on_one_master_also_if_it_is_cut_off_meanwhile(site):
    a, b = site.pair(
        **QUEUEING, schedulers=lambda: [scheduler(kind=Periodic, periodicBuildTimer=10)]
    )
    assert (buildsets(a), buildsets(b), b.status["schedulers"]) == (1, 0, [])
    with site.blocking(a.master.db.buildsets, "addBuildset"):
        site.wait(9), a.cut()
        assert buildsets(b) == 2
    a.reconnect(), site.wait(10)
    assert (buildsets(a), buildsets(b), a.status["schedulers"]) == (2, 3, [])


def test_hook_waits_in_the_inbox_until_the_schedulers_have_started(site):
    a = site.create("a", **QUEUEING)
    with site.blocking(a.master.data.updates, "trySetSchedulerMaster"):
        site.run(a.master.startService())
        assert (a.role, a.hook("r").code, a.changes) == ("standby", 200, [])
    assert (a.role, buildsets(a)) == ("active", 1)
