"""A scheduler gets each change exactly once, and writes only under its claim."""

# guarantee: fenced-database-writes, changes-are-scheduled-once

from __future__ import annotations

from contextvars import copy_context

import pytest
from buildbot.changes.filter import ChangeFilter
from buildbot.schedulers.dependent import Dependent
from buildbot.schedulers.forcesched import ForceScheduler
from buildbot.schedulers.triggerable import Triggerable
from twisted.internet.defer import FirstError

from holdfast.buildbot.shared.database.feed import Listing
from holdfast.buildbot.shared.services.holder import Holder, TenureEnded
from holdfast.buildbot.shared.services.scheduler import LAZY_S

from .masters import RIVAL, START
from .services import Scheduler, sources

WRITES = {
    "state": lambda one: one.setState("key", 1),
    "buildset": lambda one: one.build("own"),
}


def stored_cursor(site):
    return site.state("ledgers")["1"]["cursors"]["changes"][0]


def test_each_change_is_built_once_whoever_was_down_when_it_came(site):
    web, owner = site.start(), site.start(Scheduler())
    web.push("a")
    assert site.built() == ["a"]
    site.running.remove(owner)
    web.push("b", "c", "d")
    site.start(Scheduler(), name=owner.name)
    assert site.built() == ["a", "b", "c", "d"]
    assert not site.said("skips")


def test_change_that_commits_after_a_later_one_is_built(site):
    master = site.start(Scheduler({"a": (pause := site.pause())}))
    master.push("a", "slow", "b")
    # No listing has a negative id.
    site.sql("UPDATE changes SET changeid = -2 WHERE changeid = 2")
    site.restart(master, Scheduler())
    site.sql("UPDATE changes SET changeid = 2 WHERE changeid = -2")
    site.wait()
    assert pause.waiting
    assert site.built() == ["a", "b", "slow"]


def test_listing_that_was_read_for_a_later_ledger_does_not_reorder_the_changes(site):
    web, owner = site.start(), site.start(Scheduler())
    web.mq.impl.bus = None
    web.push("a", "b")
    [holder] = owner.claims.holders(Holder)
    holder.offer({"changes": Listing(floor=1, ids=[2], at=START)}, is_enabled=True)
    site.settle()
    site.wait()
    assert site.built() == ["a", "b"]


def test_change_in_hand_is_left_to_the_next_owner_when_the_claim_is_lost(site):
    master = site.start(one := Scheduler({"a": lambda _: site.give_claims_to_rival()}))
    master.push("a")
    assert (site.built(), one.active, site.owners()) == ([], False, [RIVAL])
    one.on.clear()
    site.free_claims()
    site.wait()
    assert (site.built(), site.state("skipped")) == (["a"], {})


def test_scheduler_gets_no_further_change_once_it_knows_of_the_loss(site):
    # The reconfiguration holds up its deactivation.
    master = site.start(one := Scheduler({"reconfigure": site.pause()}))
    master.reconfigure(Scheduler(reason="new"))
    site.give_claims_to_rival()
    site.wait()
    master.push("a")
    assert one.events == ["activate", "reconfigure"]


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_write_from_a_schedulers_own_timer_needs_the_claim(site, write):
    site.start(one := Scheduler())
    site.give_claims_to_rival()
    with pytest.raises((TenureEnded, FirstError), match="no longer runs"):
        site.result(write(one))
    assert (site.built(), site.state("scheduler")) == ([], {})
    site.settle()
    assert not one.active


def test_task_that_outlives_its_change_writes_only_until_that_tenure_ends(site):
    tasks = []
    master = site.start(one := Scheduler({"a": lambda _: tasks.append(copy_context())}))
    master.push("a")
    writes = [
        lambda: master.db.state.setState(one.objectid, "key", 1),
        lambda: master.data.updates.addBuildset(False, sourcestamps=sources("own"), builderids=[1]),
    ]
    for write in writes:
        site.result(tasks[0].run(write))
    assert (site.state("scheduler"), site.state("ledgers")["1"]["made"]) == ({"key": 1}, {})
    site.free_claims()
    site.wait()
    for write in writes:
        with pytest.raises(TenureEnded):
            site.result(tasks[0].run(write))
    site.settle()
    assert (site.built(), one.events) == (["a", "own"], ["activate", "a", "deactivate", "activate"])


def test_heir_adds_only_the_missing_buildsets_of_a_change(site):
    def building(*revisions):
        async def build(one):
            await one.setState("runs", await one.getState("runs", 0) + 1)
            for revision in revisions:
                answers.append(await one.build(revision))

        return Scheduler({"a": build})

    answers = []
    master = site.start(building("x", "x", "y"))
    master.add_change("a")
    site.until(lambda: answers)
    site.restart(master, building("y", "x", "x"))
    assert (site.built(), site.state("scheduler")) == (["x", "y", "x", "a"], {"runs": 1})
    assert answers[2] == answers[0]


@pytest.mark.parametrize(
    ("arguments", "fields", "is_handed"),
    [
        ({"change_filter": ChangeFilter(branch="main")}, {"branch": "other"}, False),
        ({}, {"codebase": "unknown"}, False),
        ({"fileIsImportant": lambda one: one.files, "onlyImportant": True}, {}, False),
        ({"fileIsImportant": lambda one: one.files}, {}, True),
    ],
    ids=["filter", "codebase", "only important", "unimportant"],
)
def test_filters_apply_and_an_ignored_change_costs_no_write(site, arguments, fields, is_handed):
    master = site.start(one := Scheduler(**arguments))
    master.push("a", **fields)
    assert ("a" in one.events, stored_cursor(site)) == (is_handed, int(is_handed))
    master.push("b", files=["main.c"])
    assert site.built() == ["b"]


def test_change_counts_as_handled_only_when_an_overridden_callback_has_built_it(site):
    class Own(Scheduler):
        def _changeCallback(self, *arguments):  # noqa: N802
            self.events.append("own")
            return super()._changeCallback(*arguments)

    site.start(one := Own({"a": (pause := site.pause())})).push("a")
    assert (one.events, stored_cursor(site)) == (["activate", "own", "a"], 0)
    pause.end()
    assert (site.built(), stored_cursor(site)) == (["a"], 1)


def test_ignored_changes_are_recorded_after_a_while_and_only_once(site):
    site.start(Scheduler()).push("a", codebase="unknown")
    site.wait(LAZY_S + 1)
    assert stored_cursor(site) == 1
    site.sql("DELETE FROM object_state WHERE value_json LIKE '%cursors%'")
    site.wait(LAZY_S + 1)
    assert site.state("ledgers") == {}


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_own_consumer_of_changes_is_not_repeated_after_it_has_written(site, write):
    def subscribe(one):
        return one.master.mq.startConsuming(lambda *_: write(one), ("changes", None, "new"))

    site.start(Scheduler({"activate": subscribe})).push("a", codebase="unknown")
    assert stored_cursor(site) == 1


@pytest.mark.parametrize(
    ("kind", "key"), [(Scheduler, ("buildsets", None, "complete")), (Dependent, ("own", None, "x"))]
)
def test_other_subscriptions_get_buildbots_messages(site, kind, key):
    class Listening(kind):
        def activate(self):
            return self.master.mq.startConsuming(lambda _, message: heard.append(message), key)

    heard = []
    master = site.start(Listening(*(["d", Scheduler(), ["b"]] if kind is Dependent else [])))
    master.mq.produce((key[0], "1", key[2]), {"bsid": 1})
    assert heard == [{"bsid": 1}]


def test_scheduler_that_subscribes_at_its_start_is_fed_only_under_its_claim(site):
    class Early(Scheduler):
        async def startService(self):  # noqa: N802
            await self.startConsumingChanges()
            await super().startService()

        async def startConsumingChanges(self):  # noqa: N802
            await self.setState("has_started", True)
            await super().startConsumingChanges()

        def activate(self):
            pass

    site.start(Early())
    site.start(Early()).push("a")
    assert site.built() == ["a"]


def test_forced_and_triggered_builds_need_no_claim(site):
    both = [kind(name=kind.__name__, builderNames=["b"]) for kind in (ForceScheduler, Triggerable)]
    site.start(*both)
    site.give_claims_to_rival()
    for one in both:
        site.result(one.addBuildsetForSourceStamps(sourcestamps=sources("a")))
    assert (site.built(), site.state("ledgers")) == (["a", "a"], {})


def test_scheduler_can_be_called_on_a_master_that_does_not_run_it(site):
    site.start(Scheduler())
    site.start(idle := Scheduler())
    for call in (idle.activate, idle.deactivate, lambda: idle.build("own")):
        site.result(call())
    assert (idle.events, site.built()) == (["deactivate"], ["own"])


def test_disabled_scheduler_drops_the_changes_of_that_time(site):
    master = site.start(one := Scheduler())
    for is_enabled, revision in [(False, "a"), (True, "b")]:
        site.begin(master.data.updates.schedulerEnable(one.serviceid, is_enabled))
        master.push(revision)
    assert one.events == ["activate", "deactivate", "activate", "b"]


def test_change_waits_for_a_scheduler_that_subscribes_anew_in_a_reconfiguration(site):
    async def unsubscribe(one):
        await one.deactivate()
        await pause()

    pause, master = site.pause(), site.start(Scheduler({"reconfigure": unsubscribe}))
    master.reconfigure(Scheduler(reason="new"))
    master.push("a")
    assert site.built() == []
    pause.end()
    assert site.built() == ["a"]


def test_dependent_follows_a_buildset_that_ended_without_a_message(site):
    site.start(upstream := Scheduler(), Dependent("d", upstream, ["b"])).push("a", "b")
    site.wait()
    assert site.state("d") == {"upstream_bsids": [1, 2]}
    site.sql("UPDATE buildsets SET complete = 1, results = 0 WHERE id = 2")
    site.wait(2, 2)
    assert (site.built(), site.state("d")) == (["a", "b", "b"], {"upstream_bsids": [1]})
