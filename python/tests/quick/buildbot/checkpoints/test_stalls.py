"""A master warns of work that stands still, and never of work that only waits."""

# guarantee: stalls-are-reported

from __future__ import annotations

import pytest
from buildbot.locks import MasterLock
from buildbot.schedulers.forcesched import ForceScheduler
from twisted.internet import defer, task

from holdfast.buildbot import remarks
from holdfast.buildbot.core import stalls
from holdfast.buildbot.supervisor import status

from .parts import Reporter, builder, scheduler

LONG_S = 14
"""Longer than a stall takes to show, with one check a second."""
JOB = "select id from schedulers where name = 'job'"
MAIL = {"services": lambda: [Reporter(name="mail")]}


@pytest.fixture(autouse=True)
def _one_check_a_second(monkeypatch):
    """The masters' other loops would make five simulated minutes slow."""
    for name in ("STALLED_S", "ASK_S", "CHECK_S"):
        monkeypatch.setattr(stalls, name, getattr(stalls, name) / stalls.CHECK_S)


def duties_of(master):
    return master.master.service_manager.namedServices["Holdfast"].layout._duties


def change_lock(master):
    return master.master.scheduler_manager.namedServices["job"]._change_consumption_lock


def strict_exit_code(warnings):
    said = {"verdict": "healthy", "restart": None, "warnings": warnings}
    said["warning_kinds"] = remarks.kinds(warnings)
    assert status.exit_code(said, is_strict=False) == 0
    return status.exit_code(said, is_strict=True)


def assert_no_stall(site):
    site.wait(2 * LONG_S)
    assert "stalled" not in site.log


@pytest.mark.parametrize(
    ("lock_of", "start", "code"),
    [
        (change_lock, "stalled scheduler: a change waits for 'job',", 1),
        (lambda a: duties_of(a)._builds._looking, "stalled distributor: 'job' could", 1),
        (lambda a: a.master.botmaster.brd.activity_lock, "stalled distributor: 'job' could", 1),
        (lambda a: duties_of(a)._steps._reporting, "stalled reporter: an event waits for", 0),
    ],
    ids=["scheduler", "logins", "distributor", "reporter"],
)
def test_lock_that_stays_taken_is_reported_until_it_is_free(site, lock_of, start, code):
    a = site.start("a", **MAIL)
    lock_of(a).acquire()
    (worker := a.master.workers.workers["w"]).pause("test")
    a.hook("r")
    worker.unpause()
    site.wait(LONG_S)
    [warning] = a.master.service_manager.namedServices["Holdfast"].layout.stalls.warnings()
    assert a.status["stalled"] == [warning]
    assert (site.log.count(warning), strict_exit_code([warning])) == (1, code)
    assert warning.startswith(start)
    lock_of(a).release()
    site.wait(3)
    assert (a.reports, a.status.get("stalled")) == ([0], None)


def test_queue_behind_a_long_build_is_no_stall(site):
    a = site.start("a")
    a.begin()
    a.hook("s", "t")
    assert_no_stall(site)


def test_held_lock_is_no_stall(site):
    locks, names = [MasterLock("lock").access("exclusive")], ["job", "other"]
    a = site.start(
        "a",
        builders=lambda: [builder(name, locks=locks) for name in names],
        schedulers=lambda: list(map(scheduler, names)),
    )
    a.holds.update(names)
    a.hook("r", "s")
    assert_no_stall(site)
    assert len(a.steps) == 1


def test_paused_worker_is_no_stall(site):
    a = site.start("a")
    a.master.workers.workers["w"].pause("test")
    a.hook("r")
    assert_no_stall(site)
    assert not a.steps


def test_refusal_is_no_stall_and_costs_one_pass_until_its_own_queue_changes(site):
    asked, names = [], ["job", "other"]
    a = site.start(
        "a",
        builders=lambda: [builder(x, canStartBuild=lambda *_, x=x: asked.append(x)) for x in names],
        schedulers=lambda: [scheduler("other"), ForceScheduler(name="force", builderNames=["job"])],
    )
    a.force("r")
    for wanted in (names, ["other", "other"]):
        a.hook("r"), asked.clear()
        assert_no_stall(site)
        assert sorted(asked) == wanted


@pytest.mark.parametrize("function", ["canStartBuild", "prioritizeBuilders"])
def test_later_pass_that_hangs_on_a_refused_queue_is_a_stall(site, function):
    a = site.start("a", builders=lambda: [builder(canStartBuild=lambda *_: False)])
    a.hook("r"), site.wait(LONG_S)
    owner = a.master.config.builders[0] if function == "canStartBuild" else a.master.config
    setattr(owner, function, lambda *_: defer.Deferred())
    a.master.botmaster.maybeStartBuildsForBuilder("job")
    site.wait(LONG_S)
    assert "stalled distributor" in site.log


def test_long_pass_over_a_long_queue_is_no_stall(site):
    def refuse_slowly(*_):
        return task.deferLater(site.clock, LONG_S / 2, bool)

    a = site.start("a", builders=lambda: [builder(canStartBuild=refuse_slowly)])
    a.hook(*"rstuvw")
    assert_no_stall(site)
    assert a.master.botmaster.brd.active


def test_slow_scheduler_with_a_backlog_is_no_stall(site):
    a = site.start("a")
    slow = a.master.scheduler_manager.namedServices["job"]
    slow.gotChange = lambda *_: task.deferLater(site.clock, LONG_S / 2)
    a.hook(*"rstuvw")
    assert_no_stall(site)
    assert change_lock(a).waiting


def test_mail_server_that_hangs_is_no_stall(site):
    a = site.start("a", **MAIL)
    with site.blocking(a.master.service_manager.namedServices["mail"], "generate"):
        a.hook("r", "s")
        assert_no_stall(site)


@pytest.mark.parametrize("case", ["standby", "clean stop", "disabled"])
def test_scheduler_is_exempt(site, case):
    a = site.start("a")
    change_lock(a).acquire()
    a.hook("r")
    if case == "standby":
        a.cut()
        a.link.expire()
        site.start("b")
        a.reconnect()
    elif case == "clean stop":
        a.master.botmaster.shuttingDown = True
    else:
        site.run(a.master.data.updates.schedulerEnable(*a.sql(JOB), False))
    assert_no_stall(site)
    assert (a.role == "standby") is (case == "standby")


@pytest.mark.parametrize("is_running", [True, False])
def test_check_that_hangs_is_reported_and_not_piled_up(site, monkeypatch, is_running):
    a, reads = site.start("a"), []
    checks = stalls.Stalls(a.master, lambda: True)
    checks.watch_reporters(lambda: reads.append(1) or defer.Deferred())
    with monkeypatch.context() as patch:
        patch.setattr(a.master, "running", is_running)
        for _ in range(LONG_S):
            site.run(checks._round())
    assert (len(reads), len(checks.warnings())) == (is_running, is_running)


def test_time_starts_anew_after_an_outage(site):
    a = site.start("a")
    change_lock(a).acquire()
    a.hook("r")
    site.wait(LONG_S / 2)
    a.cut()
    assert_no_stall(site)
    a.reconnect()
    site.wait(LONG_S / 2)
    assert "stalled" not in a.status
    site.wait(LONG_S / 2)
    assert "stalled" in a.status
