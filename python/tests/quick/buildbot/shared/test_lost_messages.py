"""The database makes up for a lost message, and overrules a false one."""

from __future__ import annotations

from types import SimpleNamespace

from buildbot.schedulers.triggerable import Triggerable
from twisted.internet import defer

from holdfast.buildbot.core.loops import SWEEP_S
from holdfast.buildbot.shared.messages.backlog import THOROUGH

from .services import sources


def request(master):
    """Adds a build request, and sends no message."""
    master.site.result(master.db.buildsets.addBuildset(sources("a"), "", {}, [1], waited_for=False))


def test_builder_gets_one_pass_for_a_new_request_when_it_has_a_worker(site):
    master, workers, passes = site.start(), [], []
    builder = master.botmaster.builders["b"] = SimpleNamespace(name="b", building=[], config=None)
    builder.getAvailableWorkers = workers.copy
    master.botmaster.getBuilderById = {1: builder}.get
    master.botmaster.brd.maybeStartBuildsOn = lambda names: defer.succeed(passes.append(names))
    request(master)
    site.wait()
    workers.append("w")
    master.initLock.acquire()
    site.wait()
    assert passes == []
    master.initLock.release()
    site.wait()
    assert site.statements("sum(buildrequests.id)", during=site.wait) == []
    assert passes == [["b"]]


def test_trigger_gets_its_result_from_the_database(site):
    master = site.start(scheduler := Triggerable(name="child", builderNames=["b"]))
    results = site.begin(scheduler.trigger(True, sources("a"))[1])
    master.mq.produce(("buildsets", "1", "complete"), {"bsid": 1, "results": 0})
    site.settle()
    assert results == []
    site.sql("UPDATE buildrequests SET complete = 1, results = 2")
    site.wait(*[SWEEP_S] * THOROUGH)
    assert results == [(2, {1: 1})]


def test_end_of_a_request_counts_only_if_the_database_has_it(site):
    master = site.start()
    request(master)
    ended = site.begin(master.mq.waitUntilEvent(("buildrequests", None, "complete"), bool))
    for brid in "12":
        master.mq.produce(("buildrequests", brid, "complete"), {})
    site.settle()
    assert ended == []
    site.begin(master.data.updates.completeBuildRequests([1], 0))
    assert len(ended) == 1
    other = site.begin(master.mq.waitUntilEvent(("own", "event"), bool))
    master.mq.produce(("own", "event"), {})
    assert other == [(("own", "event"), {})]
