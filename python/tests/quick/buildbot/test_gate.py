"""Whatever the plug-in holds back, a request gets only a worker that the site has chosen.

The distributor and its chooser are Buildbot's. The builder and the database are stand-ins.
"""

# guarantee: site-policy-is-kept

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from buildbot.data.base import ListResult
from buildbot.locks import MasterLock, RealMasterLock
from buildbot.process.buildrequestdistributor import BasicBuildChooser, BuildRequestDistributor
from twisted.internet import defer

from holdfast.buildbot.adapter.gate import Gate, Hold
from holdfast.buildbot.adapter.patches import Patches
from holdfast.buildbot.gates.locks import Locks


class Site:
    """One builder. ``wishes`` has the workers that ``nextWorker`` gives each request, in order."""

    def __init__(self, wishes, can_start=lambda _request, _worker: True):
        self.calls, self.wishes, self.can_start = [], wishes, can_start
        self.master = SimpleNamespace(botmaster=Mock(), config=Mock())
        self.brd = self.master.botmaster.brd = BuildRequestDistributor(self.master.botmaster)
        self.brd.BuildChooser = self._chooser
        self.name, self.workers = "builder", [Mock(worker=name) for name in "abc"]
        self.config = SimpleNamespace(nextWorker=self._next_worker, nextBuild=self._next_build)
        self.started = {}

    def hold(self, **rules):
        Gate.of(self.master).add(lambda *_: defer.succeed(Hold(**rules)))

    def run(self):
        """Runs a pass; returns the worker of each request that has started."""
        chooser = self.brd.createBuildChooser(self, self.master)
        while (choice := chooser.chooseNextBuild().result) != (None, None):
            self.started[choice[1][0].id] = choice[0].worker
        return self.started

    def getAvailableWorkers(self):  # noqa: N802
        return [one for one in self.workers if one.worker not in self.started.values()]

    def canStartBuild(self, slot, request):  # noqa: N802
        self.calls.append(("canStartBuild", request.id, slot.worker))
        return self.can_start(request.id, slot.worker)

    def _next_build(self, _builder, requests):
        self.calls.append(("nextBuild", [one.id for one in requests]))
        return requests[0]

    def _next_worker(self, _builder, slots, request):
        offered = {one.worker: one for one in slots}
        self.calls.append(("nextWorker", request.id, "".join(offered)))
        return next((offered[name] for name in self.wishes[request.id] if name in offered), None)

    def _chooser(self, builder, master):
        chooser = BasicBuildChooser(builder, master)
        rows = [{"buildrequestid": one, "waited_for": False} for one in self.wishes]
        chooser.unclaimedBrdicts = ListResult(rows)
        chooser.breqCache = {one: Mock(id=one) for one in self.wishes}
        return chooser


def test_site_gets_the_calls_of_stock_buildbot_while_nothing_is_held():
    """That includes the worker that the site's own refusal passes on, and the end at request 3."""
    wishes = {1: "ab", 2: "c", 3: "", 4: "c"}
    stock, gated = (Site(wishes, lambda *pair: pair != (1, "a")) for _ in range(2))
    gated.hold()
    assert stock.run() == gated.run() == {1: "b", 2: "a"}
    assert stock.calls == gated.calls


@pytest.mark.parametrize(
    "method",
    [
        "chooseNextBuild",
        "_fetchUnclaimedBrdicts",
        "_getNextUnclaimedBuildRequest",
        "_popNextWorker",
    ],
)
def test_chooser_of_a_site_may_answer_without_a_deferred(monkeypatch, method):
    """Buildbot yields these answers, so it takes plain values too."""
    stock = getattr(BasicBuildChooser, method)
    monkeypatch.setattr(BasicBuildChooser, method, lambda *call: stock(*call).result)
    site = Site({1: "ab", 2: "a"})
    site.hold(pair=lambda request, worker: (request.id, worker) == (1, "a"))
    assert site.run() == {1: "b", 2: "a"}


def test_held_request_is_hidden_and_passes_no_worker_on():
    site = Site({1: "ab", 2: "c"})
    site.hold(request=lambda request: request.id == 1)
    assert site.run() == {2: "c"}
    assert site.calls[:2] == [("nextBuild", [2]), ("nextWorker", 2, "abc")]


def test_held_worker_is_as_if_busy():
    """Buildbot builds nothing behind a request that gets no worker."""
    site = Site({1: "ab", 2: "a", 3: "c"})
    site.hold(pair=lambda _, worker: worker == "a")
    assert site.run() == {1: "b"}


@pytest.mark.parametrize(("wish", "started"), [("ab", {1: "b", 2: "c"}), ("a", {2: "c"})])
def test_reserved_worker_needs_the_sites_consent_and_blocks_no_other_request(wish, started):
    site = Site({1: wish, 2: "bc"})
    site.hold(pair=lambda request, worker: (request.id == 1) != (worker == "b"))
    assert site.run() == started


def test_hold_that_begins_during_the_choice_passes_no_worker_on():
    site = Site({1: "ab", 2: "c"})
    site.hold(at_last=lambda request, _: defer.succeed(request.id == 1))
    assert site.run() == {2: "c"}
    assert ("nextWorker", 2, "abc") in site.calls


def test_lock_that_another_master_has_passes_no_worker_on():
    lock, access = RealMasterLock("db"), MasterLock("db").access("exclusive")
    site = Site(
        {1: "ab", 2: "c"}, lambda request, _: request == 2 or lock.isAvailable(None, access)
    )
    Gate.of(site.master)
    Locks(site.master, Patches()).update([{"db": 1}], has_turn=True)
    site.master.botmaster.addService(lock)
    assert site.run() == {2: "c"}


@pytest.mark.parametrize("function", ["nextBuild", "nextWorker", "canStartBuild"])
def test_function_that_does_not_answer_is_named_and_can_be_abandoned(function):
    site, answer = Site({1: "a"}), defer.Deferred()
    owner = site if function == "canStartBuild" else site.config
    answers = getattr(owner, function)
    setattr(owner, function, lambda *given: answer.addCallback(lambda _: answers(*given)))
    gate, site.brd.active = Gate.of(site.master), True
    choice = site.brd.createBuildChooser(site, site.master).chooseNextBuild()
    assert gate.unanswered(0) == [f"{function} of the builder 'builder'"]
    assert gate.unanswered(3600) == []
    gate.abandon()
    answer.callback(None)
    assert (choice.result, gate.is_starting, gate.unanswered(0)) == ((None, None), False, [])


def test_order_of_builders_that_does_not_come_can_be_abandoned():
    site = Site({})
    site.brd.parent, site.master.botmaster.builders = Mock(), {}
    site.brd.master.config.prioritizeBuilders = lambda *_: defer.Deferred()
    gate = Gate.of(site.master)
    order = site.brd._sortBuilders(["builder"])
    assert gate.unanswered(0) == ["prioritizeBuilders"]
    gate.is_closed = True
    gate.abandon()
    assert order.result == site.brd._sortBuilders(["builder"]).result == ["builder"]
