"""A service runs where its claim is, through stops, reconfigurations and hand-overs."""

# guarantee: silent-masters-are-replaced, custom-code-runs-unchanged

from __future__ import annotations

from contextvars import Context

import pytest
from buildbot.process.properties import renderer
from buildbot.util.service import BuildbotService
from buildbot.util.twisted import async_to_deferred

from holdfast.buildbot.shared.one import HoldfastOne
from holdfast.buildbot.shared.services.claims import EVICTION_S
from holdfast.buildbot.shared.services.holder import RELEASED
from holdfast.buildbot.shared.services.scheduler import LEAVING_S

from .masters import RIVAL
from .services import Poller, Scheduler

both_kinds = pytest.mark.parametrize("kind", [Scheduler, Poller])


@both_kinds
def test_service_runs_on_one_master_and_moves_at_once_when_that_stops(site, kind):
    owner, heir = site.start(first := kind()), site.start(second := kind())
    site.wait()
    listed, other = ["schedulers", "change_sources"][:: 1 if kind is Scheduler else -1]
    assert (owner.status[listed], owner.status[other], heir.status[listed]) == (
        [first.name],
        [],
        [],
    )
    assert owner.stop()
    assert (first.active, second.active, site.owners()) == (False, True, [heir.masterid])
    assert (first.events.count("activate"), first.events.count("deactivate")) == (1, 1)
    assert site.said("now runs on this master") == 1


def test_only_a_wrapped_service_runs_on_one_master(site):
    bots, plain = ([BuildbotService(name=name) for _ in range(2)] for name in ("bot", "plain"))
    owner, _ = (site.start(HoldfastOne(bot), other) for bot, other in zip(bots, plain))
    assert [one.running for one in (*bots, *plain)] == [1, 0, 1, 1]
    owner.stop()
    assert [one.running for one in bots] == [0, 1]


@both_kinds
def test_idle_service_steps_down_without_releasing_the_claim_of_another_master(site, kind):
    master, releases = site.start(one := kind()), []
    master.mq.startConsuming(lambda *_: releases.append(1), RELEASED)
    site.give_claims_to_rival()
    site.wait(2, 2)
    assert not one.active
    assert master.stop()
    assert (site.owners(), releases, one.events.count("deactivate")) == ([RIVAL], [], 1)


def test_sweep_asks_for_no_claim_that_another_master_has(site):
    site.start(Scheduler())
    site.give_claims_to_rival()
    site.wait()
    assert not site.statements("WHERE scheduler_masters.schedulerid", during=site.wait)


def test_service_steps_down_once_however_long_that_takes(site):
    site.start(one := Scheduler({"deactivate": (pause := site.pause())}))
    site.free_claims()
    site.wait(2, 2)
    pause.end()
    assert one.events == ["activate", "deactivate", "activate"]


@both_kinds
def test_resting_master_claims_nothing_until_it_resumes(site, kind):
    master = site.start(kind())
    master.claims.rest()
    assert master.reconfigure(Scheduler(), Poller())
    site.wait()
    assert site.owners() == []
    master.claims.resume()
    site.settle()
    assert site.owners() == [master.masterid] * 2


def test_service_that_resumes_while_it_steps_down_waits_for_its_deactivation(site):
    master = site.start(one := Poller(on={"deactivate": (pause := site.pause())}))
    master.claims.rest()
    site.settle()
    master.claims.resume()
    site.wait()
    assert not one.active
    pause.end()
    assert (one.active, site.owners()) == (True, [master.masterid])


@pytest.mark.parametrize("has_resumed", [False, True])
def test_eviction_fences_out_a_resting_service_that_hangs(site, has_resumed):
    master = site.start(Scheduler({"a": (pause := site.pause())}), Poller())
    master.push("a")
    master.claims.rest()
    evicted = site.begin(master.claims.evict())
    if has_resumed:
        master.claims.resume()
    site.wait(EVICTION_S)
    assert (evicted, len(site.owners())) == ([None], 2 * has_resumed)
    pause.end()
    assert site.built() == ["a"] * has_resumed


@pytest.mark.parametrize("is_reconfiguring", [False, True])
def test_service_that_restarts_itself_still_follows_its_claim(site, is_reconfiguring):
    async def restart(one):
        await one.stopService()
        await one.startService()

    master = site.start(one := Scheduler({"reconfigure": restart}), Poller())
    assert (
        master.reconfigure(Scheduler(reason="new"), Poller())
        if is_reconfiguring
        else site.begin(restart(one))
    )
    master.push("a")
    site.give_claims_to_rival()
    site.wait()
    assert (site.built(), one.active) == (["a"], False)


def test_service_that_is_removed_and_added_again_stops_once(site):
    master = site.start(one := Scheduler())
    site.result(one.disownServiceParent())
    site.result(one.setServiceParent(master.scheduler_manager))
    master.push("a")
    site.wait()
    assert master.status["schedulers"] == [one.name]
    assert master.stop()
    assert one.events == ["activate", "deactivate", "activate", "a", "deactivate"]


@pytest.mark.parametrize("busy", ["deactivate", "reconfigure"])
def test_stop_waits_for_a_step_down_or_reconfiguration(site, busy):
    master = site.start(one := Scheduler({busy: (pause := site.pause())}))
    if busy == "deactivate":
        master.claims.rest()
        stopped = site.begin(one.stopService())
    else:
        master.reconfigure(Scheduler(reason="new"))
        stopped = site.begin(one.disownServiceParent())
    assert (stopped, site.owners()) == ([], [master.masterid])
    pause.end()
    assert (len(stopped), site.owners()) == (1, [])


@pytest.mark.parametrize("is_stopping", [False, True])
def test_scheduler_can_reactivate_itself_in_the_middle_of_its_work(site, is_stopping):
    async def reactivate(*_):
        await pause()
        for call in (one.deactivate, one.activate):
            # A plain callback of Twisted has no context.
            await (call() if is_stopping else Context().run(call))
        return ["b"]

    pause, master = site.pause(), site.start(one := Scheduler())
    built = site.begin(one.build("own", builderNames=renderer(async_to_deferred(reactivate))))
    if is_stopping:
        master.claims.rest()
    pause.end()
    assert built
    assert one.events == ["activate", "deactivate", "activate", *["deactivate"] * is_stopping]


@pytest.mark.parametrize("cause", ["removal", "switch", "reconfiguration"])
def test_deactivation_waits_for_the_work_in_hand(site, cause):
    on = {"reconfigure": lambda one: one.deactivate()}
    pause, master = site.pause(), site.start(one := Scheduler(on))
    builders = renderer(lambda _: pause().addCallback(lambda _: ["b"]))
    site.begin(one.build("own", builderNames=builders))
    if cause == "switch":
        site.begin(master.data.updates.schedulerEnable(one.serviceid, False))
    else:
        master.reconfigure(*([] if cause == "removal" else [Scheduler(reason="new")]))
    assert "deactivate" not in one.events
    pause.end()
    assert (len(site.built()), one.events[-1]) == (1, "deactivate")


@pytest.mark.parametrize(
    ("is_last", "is_stuck", "built"),
    [(True, False, "abcd"), (False, False, "ab"), (True, True, "a")],
)
def test_only_the_last_master_finishes_a_long_backlog_at_its_stop(site, is_last, is_stuck, built):
    master = site.start(Scheduler(dict.fromkeys("abcd", pause := site.pause())))
    if not is_last:
        site.start()
    master.push(*"abcd")
    stopped = master.stop()
    if not is_stuck:
        pause.let_one_pass()
    site.wait(LEAVING_S)
    pause.end()
    assert (stopped, site.built()) == ([None], list(built))
