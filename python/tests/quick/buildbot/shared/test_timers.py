"""A scheduler's timer builds once, after the newest changes, and only under its claim."""

# guarantee: fenced-database-writes, changes-are-scheduled-once

from __future__ import annotations

import pytest
from buildbot.process.properties import renderer
from buildbot.schedulers.timed import NightlyTriggerable, Periodic
from sqlalchemy.exc import OperationalError

from .services import Scheduler, Scripted, fail, share_an_outage, sources

TIMER_S = 60


class Regular(Scripted, Periodic):
    def __init__(self, on=None):
        super().__init__(on, name="regular", builderNames=["b"], periodicBuildTimer=TIMER_S)


def stable(on=None, **arguments):
    return Scheduler(on, treeStableTimer=TIMER_S, **arguments)


def nightly(builders=("b",)):
    return NightlyTriggerable(name="nightly", builderNames=builders, minute="*")


def trigger(site, scheduler, revision):
    site.result(scheduler.trigger(False, sources(revision))[1])


def collected(site):
    return site.sql("SELECT changeid FROM scheduler_changes ORDER BY 1")


@pytest.mark.parametrize("make", [stable, Regular])
def test_timer_is_not_repeated_after_a_death_right_after_its_buildset(site, make):
    master = site.start(make())
    master.push("a")
    before = len(site.built())
    site.tick(TIMER_S)
    site.until(lambda: len(site.built()) > before)
    site.restart(master, make())
    assert (len(site.built()), collected(site)) == (before + 1, [])


def test_timer_is_left_to_the_next_owner_when_the_claim_is_lost(site):
    site.start(stable()).push("a")
    site.give_claims_to_rival()
    site.wait(TIMER_S)
    assert site.built() == []
    site.free_claims()
    site.wait(2, TIMER_S)
    assert site.built() == ["a"]


def test_timer_that_waits_for_its_turn_does_not_run_after_a_removal(site):
    master = site.start(stable({"b": (pause := site.pause())}))
    master.push("a")
    master.push("b", branch="other")
    site.wait(TIMER_S)
    master.reconfigure()
    pause.end()
    assert site.built() == []


def test_change_whose_message_was_lost_still_restarts_the_timer(site):
    web, _ = site.start(), site.start(stable())
    web.push("a")
    site.wait(TIMER_S - 1)
    web.mq.impl.bus = None
    web.push("b")
    site.wait(1)
    assert site.built() == []
    site.wait(TIMER_S)
    assert site.built() == ["b"]


def test_timer_keeps_the_older_changes_of_another_branch(site):
    master = site.start(stable(fileIsImportant=lambda change: change.branch == "main"))
    master.push("a", branch="other")
    master.push("b")
    site.wait(TIMER_S)
    assert (site.built(), collected(site)) == (["b"], [1])


@pytest.mark.parametrize(
    ("read", "is_own", "less_than"),
    [(["x"], True, None), ([], True, 2), (["x"], False, 2), (["main", "x"], True, 2)],
    ids=["all", "unread", "of another scheduler", "after two reads"],
)
def test_other_flushes_of_a_site_work_as_on_stock(site, read, is_own, less_than):
    async def flush(one):
        schedulerid = one.serviceid if is_own else one.serviceid + 1
        await schedulers.classifyChanges(schedulerid, {1: True})
        for branch in read:
            await schedulers.getChangeClassifications(one.serviceid, branch=branch)
        await schedulers.flushChangeClassifications(schedulerid, less_than)

    master = site.start(Scheduler({"a": flush}))
    schedulers = master.db.schedulers
    master.push("a")
    assert (site.built(), collected(site)) == (["a"], [])


def test_sites_code_can_end_a_stable_timer_early(site):
    site.start(stable({"b": lambda one: one.stableTimerFired(("", "", "", "main"))})).push("a", "b")
    assert site.built() == ["a"]


def test_sites_code_can_make_a_timed_scheduler_build(site):
    class Eager(Regular):
        async def activate(self):
            await super().activate()
            await self._actuate()

        async def getNextBuildTime(self, _last):  # noqa: N802
            return None

    site.start(Eager())
    assert len(site.built()) == 1


def test_timer_can_build_without_naming_changes(site):
    class Plain(Regular):
        def startBuild(self):  # noqa: N802
            return self.addBuildsetForChanges()

    site.start(Plain())
    assert len(site.built()) == 1


def test_sites_code_can_build_changes_outside_a_timer(site):
    site.start(one := stable()).push("a")
    site.result(one.addBuildsetForChanges(changeids=[1]))
    assert (site.built(), collected(site)) == (["a"], [1])


@pytest.mark.parametrize(
    ("mishap", "error", "built"),
    [(share_an_outage, OperationalError, ["a"]), (fail, ValueError, [])],
)
def test_timer_is_repeated_only_after_an_outage(site, mishap, error, built):
    mishaps = [mishap]
    site.start(stable(priority=lambda *_: mishaps.pop()() if mishaps else 0)).push("a")
    site.wait(TIMER_S, TIMER_S)
    assert (site.take_errors(), site.built()) == ([error], built)


def test_outage_while_a_change_is_built_costs_no_claim(site):
    site.start(one := Scheduler(priority=share_an_outage)).push("a")
    assert (site.built(), one.events.count("activate")) == ([], 1)


def test_nightly_builds_each_trigger_of_any_master_once(site):
    pause = site.pause()
    site.start(owner := nightly(renderer(lambda _: pause().addCallback(lambda _: ["b"]))))
    site.start(other := nightly())
    trigger(site, other, "a")
    site.wait(TIMER_S)
    assert pause.waiting
    trigger(site, owner, "b")
    assert site.state("nightly")["lastTrigger"][0] == sources("b")
    pause.end()
    site.wait(TIMER_S, TIMER_S)
    assert site.built() == ["a", "b"]


def test_nightly_builds_a_trigger_in_buildbots_old_format(site):
    master = site.start(one := nightly())
    site.result(one.setState("lastTrigger", [{"": sources("a")[0]}, {}]))
    site.restart(master, nightly())
    site.wait(TIMER_S)
    assert site.built() == ["a"]
