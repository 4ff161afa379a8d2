"""Builds take numbers, run steps and report only while their master has the role."""

from __future__ import annotations

import json

import pytest
from buildbot.locks import MasterLock
from buildbot.process.results import CANCELLED, RETRY, SUCCESS
from buildbot.schedulers.triggerable import Triggerable
from buildbot.steps.master import MasterShellCommand
from buildbot.steps.trigger import Trigger
from buildbot.worker import Worker
from buildbot.worker.latent import AbstractLatentWorker
from buildbot.worker.local import LocalWorker
from twisted.internet import defer

from holdfast.buildbot.gates.latent import has_instance
from holdfast.buildbot.separate.checkpoints import duties
from holdfast.buildbot.separate.checkpoints.interrupted import ON_MASTER
from holdfast.buildbot.separate.checkpoints.notices import STOPPED, Board
from holdfast.errors import HoldfastError

from .parts import QUEUEING, Reporter, Step, builder, scheduler
from .rig import CHECKPOINT, GRACE_S

TWO_STEPS = {
    "builders": lambda: [builder("job", Step(name="job"), Step(name="tidy", alwaysRun=True))]
}
CLAIMED = "select brid from buildrequest_claims"
REPORTING = {"services": lambda: [Reporter(name="reporter")]}


class Upload(Step, MasterShellCommand):
    """A command on the master."""


class Stubborn(Step):
    def interrupt(self, _reason):
        self.master.rig.steps.append("interrupt")


class Instance(AbstractLatentWorker):
    """Never logs in. Only the master that has started it can stop it."""

    def start_instance(self, _build):
        return defer.succeed(True)

    def stop_instance(self, _fast=False):
        return defer.succeed(None) if has_instance(self) else defer.Deferred()


def test_step_needs_a_fenced_write_even_if_the_master_believes_in_its_claim(site):
    a, b = site.pair(**TWO_STEPS, **REPORTING)
    a.begin(), a.link.expire(), site.wait()
    assert (a.role, b.role) == ("active", "active")
    a.finish("job")
    assert (a.steps, a.results, a.reports, a.role) == (["job r"], [RETRY], [], "standby")
    assert (b.steps, b.reports) == (["job r", "tidy r"], [SUCCESS])
    _fence, writes = json.loads(site.node.values["journal"]["step"]["value"])
    assert (writes, b.checkpoint()["numbers"]) == (len(b.steps), {})


def test_outage_delays_the_next_step_and_the_report_and_repeats_nothing(site):
    a = site.start("a", **TWO_STEPS, **REPORTING)
    a.holds.add("tidy"), a.begin(), a.cut(), a.finish("job")
    assert (a.steps, a.sql("select id from steps where name = 'tidy'")) == (["job r"], [])
    a.reconnect(), a.cut(), a.finish("tidy")
    assert (a.results, a.reports) == ([SUCCESS], [])
    a.hook("next")
    assert (bool(a.master.workers.workers["w"].conn), a.sql(CLAIMED)) == (True, [1])
    a.control("buildrequests/2", "cancel")
    with a.delaying(CHECKPOINT):
        a.reconnect()
        assert a.reports == []
    assert (a.steps, a.reports) == (["job r", "tidy r"], [SUCCESS])
    assert "restored or emptied" not in site.log


def test_step_waits_if_the_claim_ends_while_its_write_is_under_way(site):
    a = site.start("a", **TWO_STEPS)
    a.begin()
    delay = a.link.faults[f"answer to {CHECKPOINT}"] = defer.Deferred()
    a.finish("job"), a.cut()
    delay.callback(None), site.wait()
    assert a.steps == ["job r"]
    a.reconnect()
    assert (a.steps, a.results) == (["job r", "tidy r"], [SUCCESS])


@pytest.mark.parametrize("cluster_is", ["away", "failing", "slow"])
def test_user_can_stop_a_build_that_waits_for_the_cluster(site, cluster_is):
    a = site.start("a", builders=lambda: [builder("job", Step(name="job"), Step(name="deploy"))])
    a.begin()
    delay = defer.Deferred()
    if cluster_is == "away":
        a.cut()
    else:
        a.link.faults[CHECKPOINT] = delay if cluster_is == "slow" else HoldfastError("no answer")
    a.finish("job")
    assert a.results == [None]
    a.control("builds/1", "stop")
    delay.callback(None), site.wait()
    assert (a.steps, a.results) == (["job r"], [CANCELLED])


def test_user_can_cancel_one_of_the_builds_that_wait_for_their_numbers(site):
    a = site.start(
        "a",
        builders=lambda: [builder(), builder("other")],
        schedulers=lambda: [scheduler(), scheduler("other")],
    )
    quota, site.node.quota = site.node.quota, 0
    a.hook("r")
    [request] = a.sql(
        "select r.id from buildrequests r join builders b on b.id = builderid where name = 'job'"
    )
    assert (a.results, len(a.sql(CLAIMED))) == ([], 2)
    a.control(f"buildrequests/{request}", "cancel")
    assert a.sql("select results from buildrequests where complete") == [CANCELLED]
    site.node.quota = quota
    site.wait()
    assert (a.steps, a.results) == (["other r"], [SUCCESS])


def test_heirs_skip_a_number_that_a_dead_master_may_have_used(site):
    a = site.start("a")
    with site.blocking(a.master.db.builds, "addBuild"):
        a.hook("r"), a.cut()
    c = a.replace(**QUEUEING).replace("c", workers=lambda: [LocalWorker("w")])
    assert [one.sql("select number from builds") for one in (a, c)] == [[1], [2]]
    assert c.sql("select value from build_properties where name = 'buildnumber'") == ["2"]
    assert (a.steps, c.steps) == ([], ["job r"])


@pytest.mark.parametrize("has_builder", [True, False])
def test_replaced_master_stops_its_build_and_then_its_heir_repeats_it(site, has_builder):
    a, b = site.pair(**TWO_STEPS)
    a.begin(), a.cut()
    if not has_builder:
        a.reconfigure(builders=lambda: [builder("new")], schedulers=lambda: [scheduler("new")])
    assert (b.steps, a.results) == ([], [None])
    assert "request 1 waits: a command of a may still run on 'w'" in b.warnings
    a.reconnect()
    assert (a.steps, a.results, a.status["workers"]) == (["job r"], [RETRY], 0)
    assert a.sql("select id from steps where name = 'tidy'") == []
    assert (b.steps, b.warnings) == (["job r", "tidy r"], "")
    if not has_builder:
        # Buildbot cannot free the request of a removed builder, but the heir has it.
        site.expect_errors("_resubmit_buildreqs")


def test_replaced_master_gives_no_number_to_a_build_that_was_just_starting(site):
    a = site.start("a")
    with site.blocking(a.master.data.updates, "claimBuildRequests"):
        a.hook("r"), a.cut(), site.start("b", **QUEUEING), a.reconnect()
        assert STOPPED + "a" not in site.node.values["board"]
    assert (a.results, STOPPED + "a" in site.node.values["board"]) == ([], True)


def test_stop_confirms_the_end_of_latent_builds_but_not_of_their_instances(site):
    a = site.start("a", workers=lambda: [Instance("w", "secret"), Worker("lost", "secret")])
    a.hook("r")
    assert a.stop() == [None]
    notice = json.loads(site.node.values["board"][STOPPED + "a"]["value"])
    assert notice["workers"] == [ON_MASTER, "w"]
    assert "its old instance may still run" in a.replace().warnings


def test_replaced_master_ends_a_trigger_whose_child_never_starts(site):
    a = site.start(
        "a",
        builders=lambda: [
            builder("job", Trigger(["child", "stuck"], waitForFinish=True)),
            builder("child"),
            builder("stuck", canStartBuild=lambda *_: False),
        ],
        schedulers=lambda: [scheduler(), *(scheduler(x, Triggerable) for x in ("child", "stuck"))],
    )
    a.begin("child"), a.cut(), site.start("b", **QUEUEING), a.reconnect()
    assert (a.results, a.role) == ([RETRY, CANCELLED], "standby")


def test_replaced_master_exits_if_its_build_does_not_stop(site, monkeypatch):
    monkeypatch.setattr(duties, "END_S", 3)
    a, b = site.pair(builders=lambda: [builder("job", Stubborn(name="job"))])
    a.begin(), a.cut(), a.reconnect()
    assert a.exit_code is None
    site.wait(duties.END_S)
    assert (a.exit_code, a.steps, b.steps) == (duties.EXIT_CODE, ["job r", "interrupt"], [])


def test_stop_leaves_a_stubborn_build_to_buildbot(site, monkeypatch):
    monkeypatch.setattr(duties, "END_S", 3)
    a = site.start("a", builders=lambda: [builder("job", Stubborn(name="job"))])
    a.begin()
    stopped = a.stop()
    site.wait(duties.STOP_S)
    assert (a.exit_code, a.role) == (None, None)
    a.finish("job")
    assert stopped


@pytest.mark.parametrize(("has_claim", "reports"), [(True, [SUCCESS]), (False, [])])
def test_stopping_master_reports_only_under_its_claim(site, has_claim, reports):
    a = site.start("a", **REPORTING)
    a.begin()
    with a.delaying(CHECKPOINT):
        stopped = a.stop()
        if not has_claim:
            a.cut()
        a.finish("job")
    assert (stopped, a.results, a.reports) == ([None], [SUCCESS], reports)


def test_heirs_hold_the_builder_and_the_locks_of_a_dead_master_for_the_grace(site):
    lock = MasterLock("lock").access("exclusive")
    a = site.start("a", builders=lambda: [builder("job", Step(name="job", locks=[lock]))])
    a.begin()
    c = a.replace().replace(
        "c",
        builders=lambda: [builder(), builder("locked", locks=[lock]), builder("free")],
        schedulers=lambda: [scheduler(one) for one in ("job", "locked", "free")],
    )
    c.hook("new")
    assert c.steps == ["free new"]
    site.wait(GRACE_S)
    assert [one for one in c.steps if "job" in one] == ["job r", "job new"]
    assert "locked new" in c.steps


def test_only_a_notice_for_the_same_tenure_and_place_ends_the_wait(site):
    a = site.start(
        "a", builders=lambda: [builder("job", Step(name="first"), Upload(name="job", command="x"))]
    )
    a.begin("first"), a.holds.add("job")
    # The master dies in the step, before its next round could write a checkpoint.
    a.running["first"].callback(SUCCESS), site.wait(0.01)
    assert a.steps == ["first r", "job r"]
    b = a.replace()
    [leftover] = b.checkpoint()["leftovers"].values()
    tenure = leftover["epoch"]
    for whose, worker in (("earlier", ON_MASTER), (tenure, "w"), (tenure, ON_MASTER)):
        assert b.steps == []
        site.run(Board(b.link, None).put(STOPPED + "a", tenure=whose, workers=[worker]))
    assert b.steps == ["first r", "job r"]


@pytest.mark.parametrize(("is_orderly", "role"), [(False, "standby"), (True, "active")])
def test_build_that_was_cut_off_three_times_is_left_to_its_master(site, is_orderly, role):
    a = site.start("a")
    a.begin()
    for _ in range(2):
        a.kill()
        a = site.create("a", a.database)
        a.holds.add("job"), site.run(a.master.startService())
        assert (a.steps, a.status["takeover"]) == (["job r"], None)
    if is_orderly:
        a.stop()
    assert a.replace(**QUEUEING).role == role
