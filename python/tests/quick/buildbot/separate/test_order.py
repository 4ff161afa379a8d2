"""What becomes of a request when another master has run a newer revision."""

# guarantee: old-commits-do-not-run-last

from __future__ import annotations

from types import SimpleNamespace

import pytest
from buildbot.config import BuilderConfig
from buildbot.process.factory import BuildFactory
from buildbot.process.results import CANCELLED, FAILURE, RETRY, SKIPPED, SUCCESS
from buildbot.schedulers.basic import AnyBranchScheduler
from buildbot.schedulers.dependent import Dependent
from buildbot.schedulers.forcesched import ForceScheduler
from buildbot.schedulers.triggerable import Triggerable
from buildbot.schedulers.trysched import Try_Jobdir
from buildbot.steps.shell import ShellCommand
from buildbot.util import epoch2datetime

from holdfast.buildbot.core.cluster import Cluster, ClusterSettings
from holdfast.buildbot.core.loops import SWEEP_S
from holdfast.buildbot.separate.order import keeper
from holdfast.buildbot.separate.order.board import INBOX_CLASS
from holdfast.buildbot.separate.order.history import RECENT_CHANGES

from .surroundings import Pool, other_cluster
from .world import Master


class Site:
    """A master with the builder ``b``. The test plays its schedulers and its distributor."""

    def __init__(self, world, cluster, name):
        self.run, self.name = world.result, name
        master = self.master = Master(world.master.basedir, world.reactor)
        self.pool, self.updates = Pool(master), master.data.updates
        master.name, master.services = name, [master.mq]
        self.run(master.open())
        push = AnyBranchScheduler(name="push", builderNames=["b"])
        force = ForceScheduler(name="force", builderNames=["b"])
        others = Try_Jobdir("try", ["b"], "jobs"), Triggerable("child", ["b"])
        self.schedule(push, force, *others)
        self.add_dependent("after-force", "force")
        self.config = SimpleNamespace(collapseRequests=None)
        builder = SimpleNamespace(config=self.config)
        master.botmaster.builders["b"] = builder
        self.builderid = self.run(self.updates.findBuilderId("b"))
        self.workerid = self.run(self.updates.findWorkerId("w"))
        settings = ClusterSettings(
            cluster.endpoints, world.client.namespace, credential=cluster.credential
        )
        self.cluster = Cluster(settings, master)
        self.finder, self.url = "poller", "r"
        self.keeper = keeper.Keeper(
            master, self.cluster, lambda: False, lambda _id: self.finder, frozenset(["poller"])
        )
        self.run(self.keeper.start())

    def schedule(self, *schedulers):
        for one in schedulers:
            self.master.scheduler_manager.namedServices[one.name] = one
            self.master.config.schedulers[one.name] = one

    def add_dependent(self, name, upstream):
        """Buildbot sets the name of the upstream scheduler only at the start."""
        dependent = Dependent(name, self.master.scheduler_manager.namedServices[upstream], ["b"])
        dependent.upstream_name = upstream
        self.schedule(dependent)

    def find(self, revision, branch="main", **more):
        """Adds a change; returns its source stamp."""
        stamp = {"revision": revision, "branch": branch, "repository": self.url, "project": ""}
        self.run(self.updates.addChange(author="a", comments="", **stamp, **more))
        return {**stamp, "codebase": ""}

    def request(self, stamp, scheduler="push", properties=(), **more):
        given = {"scheduler": (scheduler, "Scheduler"), **dict(properties)}
        more = {"waited_for": False, "builderids": [self.builderid], **more}
        _, brids = self.run(
            self.updates.addBuildset(sourcestamps=[stamp], properties=given, **more)
        )
        return brids[more["builderids"][0]]

    def push(self, revision, branch="main", **more):
        return self.request(self.find(revision, branch), **more)

    def begin(self, brid):
        """Returns the build, or None if the request may not start."""
        if not self.run(self.updates.claimBuildRequests([brid], claimed_at=epoch2datetime(1))):
            return None
        return self.run(self.updates.addBuild(self.builderid, brid, self.workerid))[0], brid

    def end(self, build, results=SUCCESS):
        buildid, brid = build
        self.run(self.updates.finishBuild(buildid, results))
        if results != RETRY:
            self.run(self.updates.completeBuildRequests([brid], results))

    def build(self, revision, results=SUCCESS, **more):
        self.end(self.begin(self.push(revision, **more)), results)

    def build_all(self):
        """Builds the waiting requests in their order; returns the revisions that have run."""
        ran, requests = [], self.master.db.buildrequests
        while waiting := self.run(requests.getBuildRequests(claimed=False)):
            first = min(waiting, key=lambda one: one.buildrequestid)
            if build := self.begin(first.buildrequestid):
                self.end(build)
                buildset = self.run(self.master.data.get(("buildsets", first.buildsetid)))
                ran.append(buildset["sourcestamps"][0]["revision"])
        return ran

    def results(self, brid):
        return self.run(self.master.db.buildrequests.getBuildRequest(brid)).results


@pytest.fixture
def sites(world, cluster, monkeypatch):
    # Buildbot's own collapsing would merge the waiting requests.
    collapse = "buildbot.process.buildrequest.BuildRequestCollapser.collapse"
    monkeypatch.setattr(collapse, lambda _self: [])
    both = Site(world, cluster, "a"), Site(world, cluster, "b")
    yield both
    for one in both:
        one.keeper.stop(), one.cluster.close()


@pytest.mark.parametrize("results", [SUCCESS, FAILURE])
def test_request_is_skipped_if_its_builder_would_collapse_it_into_a_finished_run(sites, results):
    a, b = sites
    old, elsewhere = a.push("old"), a.push("other", "release")
    b.build("new", results)
    assert a.build_all() == ["other"]
    assert (a.results(old), a.results(elsewhere)) == (SKIPPED, SUCCESS)


@pytest.mark.parametrize("why", ["builder", "site", "function", "properties", "running", "gate"])
def test_any_other_is_built_and_the_newest_revision_follows_once(sites, why):
    a, b = sites
    a.config.collapseRequests = {"builder": False, "function": lambda *_: True}.get(why)
    a.master.config.collapseRequests = False if why == "site" else None
    if why == "gate":
        a.add_dependent("deploy", "push")
    a.push("older"), a.push("old")
    properties = {"mode": ("debug", "Scheduler")} if why == "properties" else {}
    for revision in ("new", "newest"):
        build = b.begin(b.push(revision, properties=properties))
        b.end(build, {"running": RETRY, "gate": FAILURE}.get(why, SUCCESS))
    assert a.build_all() == ["older", "old", "newest"]


def build_with(site, command):
    factory = BuildFactory([ShellCommand(command=command)])
    site.master.config.builders = [BuilderConfig("b", workernames=[site.name], factory=factory)]


@pytest.mark.parametrize(
    ("old", "new", "ran"),
    [
        (None, None, ["old"]),
        (None, "poller", []),
        ("poller", None, ["old"]),
        ("unshared", "poller", ["old"]),
        ("poller", "unshared", ["old"]),
    ],
)
def test_only_a_shared_source_overtakes_and_never_an_unshared_one(sites, old, new, ran):
    a, b = sites
    a.finder, b.finder = old, new
    a.push("old"), b.build("new")
    assert a.build_all() == ran


@pytest.mark.parametrize(("scheduler", "ran"), [("push", []), ("other", ["old"])])
def test_order_goes_by_the_names_of_builder_and_scheduler(sites, scheduler, ran):
    a, b = sites
    build_with(a, "make"), build_with(b, "deploy")
    b.schedule(AnyBranchScheduler(name=scheduler, builderNames=["b"], branches=["main"]))
    a.push("old"), b.build("new", scheduler=scheduler)
    assert a.build_all() == ran


def test_each_master_may_have_its_own_login_and_the_cluster_gets_none(world, sites):
    a, b = sites
    a.url, b.url = "https://secret-a@forge/r", "https://secret-b@forge/r"
    a.config.collapseRequests = False
    a.push("old"), b.build("new")
    assert "forge/r" in (told := str(world.stored("a", INBOX_CLASS)))
    assert "secret" not in told
    assert a.build_all() == ["old", "new"]
    assert a.run(a.master.data.get(("buildsets", 2)))["sourcestamps"][0]["repository"] == a.url


def test_repeat_has_the_properties_of_its_change_and_its_buildset(sites):
    a, b = sites
    a.push("old")
    stamp = b.find("new", properties={"event": 7})
    b.end(b.begin(b.request(stamp, properties={"mode": ("debug", "Scheduler")})))
    assert a.build_all() == ["old", "new"]
    found = a.run(a.master.db.buildsets.getBuildsetProperties(2))
    assert (found["event"], found["mode"]) == ([7, "Change"], ["debug", "Scheduler"])


def test_newer_request_is_built_whatever_ran_before_it_and_whatever_its_commit_time(sites):
    a, b = sites
    b.build("oldest"), a.build("older")
    b.request(b.find("newest", when_timestamp=1))
    assert b.build_all() == ["newest"]


@pytest.mark.parametrize(
    "asked",
    [
        {"scheduler": "force"},
        {"scheduler": "after-force"},
        {"scheduler": "try"},
        {"reason": "rebuild"},
    ],
    ids=str,
)
def test_build_that_a_person_asked_for_is_never_touched_nor_is_its_child(sites, asked):
    a, b = sites
    stamp = a.find("old")
    b.build("new")
    build = a.begin(a.request(stamp, **asked))
    a.request(stamp, "child", parent_buildid=build[0])
    a.end(build)
    assert a.build_all() == ["old"]


def test_old_deploy_of_a_dependent_is_skipped(sites):
    a, b = sites
    a.add_dependent("deploy", "push"), b.add_dependent("deploy", "push")
    a.push("old", scheduler="deploy"), b.build("new", scheduler="deploy")
    assert a.build_all() == []


@pytest.mark.parametrize("is_parent_running", [True, False])
def test_awaited_child_is_left_to_its_parent_while_that_runs(sites, is_parent_running):
    a, b = sites
    stamp = a.find("old")
    parent = a.begin(a.request(stamp))
    child = a.request(stamp, "child", parent_buildid=parent[0], waited_for=True)
    new = b.find("new")
    b.request(new, "child", parent_buildid=b.begin(b.request(new))[0], waited_for=True)
    b.build_all()
    if not is_parent_running:
        a.end(parent, RETRY)
    assert (a.begin(child) is not None) is is_parent_running


@pytest.mark.parametrize(("ends_first", "repeats"), [("new", ["new"]), ("old", [])])
def test_run_that_begins_later_is_repeated_only_if_it_ends_first(sites, ends_first, repeats):
    a, b = sites
    old = a.begin(a.push("old"))
    new = b.begin(b.push("new"))
    if ends_first == "new":
        b.end(new)
    a.end(old)
    assert a.build_all() == repeats


def test_cancelled_run_overtakes_nothing(sites):
    a, b = sites
    a.push("old"), b.build("new", CANCELLED)
    assert a.build_all() == ["old"]


@pytest.mark.parametrize("own", ["new", "newest"])
def test_no_repeat_follows_a_newer_request_of_the_same_master(sites, own):
    a, b = sites
    a.config.collapseRequests = False
    a.push("old"), b.build("new"), a.push(own)
    assert a.build_all() == ["old", own]


def test_revision_that_another_master_finds_late_is_not_newer(sites):
    a, b = sites
    a.find("old"), a.push("new"), b.build("old")
    assert a.build_all() == ["new"]


def test_waiting_repeat_is_skipped_when_it_is_overtaken_too(sites):
    a, b = sites
    a.config.collapseRequests = False
    old = a.push("old")
    b.build("new"), a.end(a.begin(old))
    for nth in range(RECENT_CHANGES):
        a.find(str(nth), "other")
    b.build("newest")
    assert a.build_all() == []


def test_waiting_repeat_is_skipped_for_a_newer_request_of_the_same_master(sites):
    a, b = sites
    a.config.collapseRequests = False
    old = a.push("old")
    b.build("new"), a.end(a.begin(old)), a.push("newest")
    assert a.build_all() == ["newest"]


def test_build_starts_without_the_cluster_and_its_repeat_follows_later(world, sites):
    a, b = sites
    a.push("old"), b.build("new")
    world.network.fail()
    assert a.build_all() == ["old"]
    world.network.mend(), world.wait(SWEEP_S)
    assert a.build_all() == ["new"]


def test_distributor_chooses_again_after_a_long_wait(sites, monkeypatch):
    a, _ = sites
    monkeypatch.setattr(keeper, "CHOICE_S", -1)
    brid = a.push("old")
    assert (a.begin(brid), a.begin(brid)[1]) == (None, brid)


def test_order_holds_when_the_cluster_no_longer_knows_the_objects(world, sites):
    a, b = sites
    world.network.fail("SetState", error=other_cluster, times=1)
    a.push("old"), b.build("new")
    assert (world.network.failed, a.build_all()) == (1, [])


def test_cluster_keeps_runs_only_for_branches_with_open_work(world, sites):
    a, b = sites
    a.push("old"), b.build("new"), b.build("theirs", branch="other")
    for is_open in (True, False):
        for nth in range(RECENT_CHANGES):
            a.find(f"{is_open}-{nth}", "busy")
        assert len(world.stored("a", INBOX_CLASS)) == 2 * is_open
        assert a.build_all() == []
