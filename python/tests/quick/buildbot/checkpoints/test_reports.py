"""Reporters and pages tell the truth about builds from before a failover or an outage."""

# ruff: noqa: N802
from __future__ import annotations

import pytest
from buildbot.process.results import FAILURE, SUCCESS
from buildbot.reporters.base import ReporterBase
from buildbot.reporters.generators.buildset import BuildSetStatusGenerator
from buildbot.reporters.message import MessageFormatter
from buildbot.schedulers.basic import AnyBranchScheduler
from twisted.internet import task

from holdfast.buildbot.separate.checkpoints import role

from .parts import QUEUEING, Reporter, builder, scheduler

TWO_BUILDERS = {
    "builders": lambda: [builder(), builder("slow")],
    "schedulers": lambda: [AnyBranchScheduler(name="both", builderNames=["job", "slow"])],
}


class Mailer(ReporterBase):
    """Records the recipients of one mail for each buildset."""

    def sendMessage(self, reports):
        self.master.rig.reports += [sorted(one["users"]) for one in reports]


def mailing(mode="failing"):
    def services():
        text = MessageFormatter(template="text", subject="subject")
        return [Mailer(generators=[BuildSetStatusGenerator(mode=[mode], message_formatter=text)])]

    return {"services": services}


def push(master, *authors, branch="main"):
    for one in authors:
        assert master.hook(one, author=one, branch=branch).code == 200


def move(old, new):
    """Moves the role, and lets the old master confirm that its builds have ended."""
    old.site.wait(role.HEAD_START_S), old.cut(), old.reconnect()
    assert new.role == "active"


def pair(site, **config):
    return site.pair(plugin={"preferred": False}, **config)


@pytest.mark.parametrize("arrives", ["before the move", "after the move"])
def test_former_master_blames_nobody_from_before_a_green_build_that_it_missed(site, arrives):
    a, b = pair(site, **mailing())
    a.holds.add("job"), push(a, "ann")
    move(a, b)
    push(b, "pull", branch="pull")
    if arrives == "before the move":
        b.holds.add("job"), push(b, "guilty")
    move(b, a)
    if arrives == "after the move":
        push(a, "guilty")
    a.finish("job", FAILURE)
    assert a.reports == [["guilty"]]


def test_blame_list_does_not_bypass_the_last_green_build(site):
    a, b = pair(site, **mailing())
    push(a, "ann", "bob"), move(a, b), move(b, a)
    push(a, "green"), push(a, "pull", branch="pull"), move(a, b)
    b.holds.add("job"), push(b, "suspect"), b.finish("job", FAILURE)
    a.holds.add("job"), b.holds.add("job"), push(b, "guilty"), move(b, a)
    a.finish("job", FAILURE)
    assert a.reports in ([["guilty"]], [["guilty", "suspect"]])


def test_changes_that_wait_for_another_builder_are_not_blamed(site):
    schedulers = {"schedulers": lambda: [scheduler(), scheduler("slow", treeStableTimer=3600)]}
    a, b = pair(site, **{**TWO_BUILDERS, **schedulers}, **mailing())
    push(a, "ann", "bob"), push(a, "pull", branch="pull")
    a.holds.add("job"), b.holds.add("job"), push(a, "guilty"), move(a, b)
    b.finish("job", FAILURE)
    assert b.reports == [["guilty"]]


def test_cached_change_does_not_lead_past_a_missed_green_build(site):
    a, b = pair(site, **mailing(), caches=lambda: {"chdicts": 100})
    a.holds.add("job"), b.holds.add("job")
    push(a, "ann"), push(a, "pull", branch="pull"), push(a, "bob", "eve"), move(a, b)
    for _ in ("ann", "pull"):
        b.running.pop("job").callback(SUCCESS), site.wait()
    move(b, a)
    for _ in ("bob", "eve"):
        a.running.pop("job").callback(FAILURE), site.wait()
    assert a.reports == [["bob"], ["bob", "eve"]]


@pytest.mark.parametrize("waited_s", [0, 5])
def test_changes_that_a_timer_merges_are_blamed_together(site, waited_s):
    config = {**mailing(), "schedulers": lambda: [scheduler(treeStableTimer=5)]}
    a, b = site.start("a", **config, **QUEUEING), site.start("b", **config)
    b.holds.add("job"), push(a, "ann", "bob"), site.wait(waited_s), a.kill(), site.wait(5)
    b.finish("job", FAILURE)
    assert b.reports == [["ann", "bob"]]


def test_changes_that_a_slow_collapse_merges_are_blamed_together(site):
    def slowly(master, *_):
        return task.deferLater(master.reactor, 2, lambda: True)

    a = site.start("a", builders=lambda: [builder(collapseRequests=slowly)], **QUEUEING)
    for author in ("ann", "bob", "cy"):
        a.hook(author, author=author, branch="main"), site.wait(5)
    a.kill()
    b = site.start("b", **mailing("passing"))
    assert (b.steps, b.reports) == (["job cy"], [["ann", "bob", "cy"]])


def test_restart_shortens_no_blame_list(site):
    a = site.start("a", **mailing())
    a.holds.add("job"), push(a, "ann"), a.finish("job", FAILURE)
    a.control("workers/w", "pause"), push(a, "bob")
    a = a.restart()
    a.holds.add("job"), a.control("workers/w", "unpause"), a.finish("job", FAILURE)
    assert a.reports == [["ann", "bob"]]


def test_builder_that_turned_red_before_the_move_is_a_problem_of_its_buildset(site):
    a, b = pair(site, **TWO_BUILDERS, **mailing("problem"))
    push(a, "ann")
    a.holds.update(["job", "slow"]), push(a, "guilty"), a.finish("job", FAILURE)
    move(a, b)
    assert (a.reports, b.reports) == ([], [["guilty"]])


def test_reports_that_an_outage_has_held_keep_their_order(site):
    a = site.start("a", **TWO_BUILDERS, services=lambda: [Reporter(name="reporter")])
    a.holds.add("slow"), a.begin(), a.cut()
    a.finish("job", FAILURE), a.finish("slow")
    assert a.reports == []
    a.reconnect()
    assert a.reports == [FAILURE, SUCCESS]


def test_build_that_ran_elsewhere_names_the_master_with_its_logs(site):
    summaries = "select state_string from builds order by id"
    a, b = pair(site)
    a.begin(), b.holds.add("job"), move(a, b), b.finish("job", FAILURE)
    interrupted, failed = b.sql(summaries)
    assert (interrupted, "logs" in failed) == ("interrupted (logs on a)", False)
    move(b, a), b.kill()
    assert a.sql(summaries)[1:] == [f"{failed} (logs on b)"]
    assert a.replace("c").sql(summaries) == [f"{failed} (logs on b)"]
