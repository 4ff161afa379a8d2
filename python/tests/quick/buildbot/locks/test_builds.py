"""Real builds and steps take, wait for, lose and free a ``HoldfastLock``."""

from __future__ import annotations

import pytest
from buildbot.locks import MasterLock
from buildbot.process.results import CANCELLED, RETRY, SUCCESS
from buildbot.schedulers.triggerable import Triggerable
from buildbot.steps.trigger import Trigger
from buildbot.worker.local import LocalWorker
from twisted.internet import defer

from holdfast.buildbot import HoldfastLock
from holdfast.buildbot.locks import service

from ..checkpoints.parts import Step, builder, scheduler
from .queues import Cluster, Queues

BUILD = "build 1 (id 1) of job"


@pytest.fixture
def queues(site, monkeypatch):
    made = Queues(site.clock)
    monkeypatch.setattr(service, "LockCluster", lambda settings, _: Cluster(made, settings))
    monkeypatch.setattr(service, "deferred_of", defer.ensureDeferred)
    return made


def db(count=1, of=1):
    return [HoldfastLock("db", of).access("counting", count)]


PLACES = {
    "builder": {"builders": lambda: [builder(locks=db())]},
    "worker": {"workers": lambda: [LocalWorker("w", locks=db())]},
    "step": {"builders": lambda: [builder("job", Step(name="job", locks=db()))]},
}


@pytest.mark.parametrize("place", PLACES)
def test_work_keeps_its_place_in_the_queue_and_frees_the_lock_at_its_end(site, queues, place):
    a, rival = site.start("a", **PLACES[place]), queues.rival("db")
    a.holds.add("job")
    a.hook("r")
    queues.rival("db", "later")
    site.wait(service.SWEEP_S)
    assert (a.steps, a.results) == ([], [None] if place == "step" else [])
    rival.free()
    site.wait()
    assert queues.labels("db") == [f"{BUILD}, step job" if place == "step" else BUILD, "later"]
    a.finish("job")
    assert (a.results, queues.labels("db"), len(queues.places)) == ([SUCCESS], ["later"], 3)


@pytest.mark.parametrize(
    ("place", "button", "results"),
    [("builder", ("buildrequests/1", "cancel"), []), ("step", ("builds/1", "stop"), [CANCELLED])],
)
def test_cancelled_work_leaves_the_queue(site, queues, place, button, results):
    a, _ = site.start("a", **PLACES[place]), queues.rival("db")
    a.hook("r")
    assert len(queues.of("db")) == 2
    a.control(*button)
    site.wait(service.SWEEP_S)
    assert (a.results, queues.labels("db")) == (results, ["rival"])


@pytest.mark.parametrize("is_told", [True, False])
def test_build_that_loses_its_lock_runs_no_further_step_and_is_retried(site, queues, is_told):
    steps = Step(name="job"), Step(name="tidy", alwaysRun=True)
    a = site.start("a", builders=lambda: [builder("job", *steps, locks=db())])
    a.begin()
    [held], _ = queues.of("db"), queues.rival("db")
    if is_told:
        held.expire()
        site.wait()
    else:
        held.free()
        a.finish("job")
    assert (a.results, a.steps) == ([RETRY], ["job r"])
    assert queues.labels("db") == ["rival", "next build of job"]


def test_access_without_units_does_not_queue(site, queues):
    job = builder("job", Step(name="job", locks=db(0)))
    a = site.start("a", builders=lambda: [job])
    a.hook("r")
    assert (a.results, queues.places) == ([SUCCESS], [])


def test_request_does_not_queue_while_a_master_lock_holds_it_back(site, queues):
    own = MasterLock("own", maxCount=0).access("counting")
    a = site.start("a", builders=lambda: [builder(locks=[*db(), own])])
    a.hook("r")
    assert (a.results, queues.places) == ([], [])


def test_triggered_build_passes_a_waiter_that_its_parent_blocks(site, queues):
    locks = db(of=2)
    steps = Step(name="job"), Trigger(schedulerNames=["child"], waitForFinish=True)
    a = site.start(
        "a",
        builders=lambda: [builder("job", *steps, locks=locks), builder("child", locks=locks)],
        schedulers=lambda: [scheduler(), scheduler("child", Triggerable)],
    )
    a.begin()
    queues.rival("db")
    a.finish("job")
    site.wait()
    assert (a.results, queues.labels("db")) == ([SUCCESS, SUCCESS], ["rival"])


def test_triggered_build_passes_nobody_if_its_parent_has_no_lock(site, queues):
    trigger = Trigger(schedulerNames=["child"], waitForFinish=True)
    a = site.start(
        "a",
        builders=lambda: [builder("job", trigger), builder("child", locks=db(of=2))],
        schedulers=lambda: [scheduler(), scheduler("child", Triggerable)],
    )
    queues.rival("db")
    a.hook("r")
    assert queues.labels("db") == ["rival", "next build of child"]


def test_reconfiguration_keeps_a_place_in_the_queue_and_a_stop_leaves_it(site, queues):
    a, _ = site.start("a", **PLACES["builder"]), queues.rival("db")
    a.hook("r")
    queues.rival("db", "later")
    a.reconfigure()
    assert queues.labels("db") == ["rival", "next build of job", "later"]
    a.stop()
    assert queues.labels("db") == ["rival", "later"]
