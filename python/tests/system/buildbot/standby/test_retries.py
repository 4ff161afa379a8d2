"""Behind the proxy, the heir resumes builds, and cancels the children of their first try."""

# guarantee: resumed-builds-match

from __future__ import annotations

import contextlib

import pytest
from buildbot.process.results import FAILURE

from tests.support.scale import HANG, report
from tests.system.buildbot.shared.farm import CANCELLED, RETRY, SUCCESS
from tests.system.buildbot.shared.resuming import notice, properties, ran

from .rig import Rig

DIE_WHILE_CANCELLING = """
import os, signal
master.data.updates.completeBuildRequests = lambda *_: os.kill(os.getpid(), signal.SIGKILL)
"""


def full(*cases):
    return [pytest.param(one, marks=pytest.mark.full) for one in cases]


class Family(Rig):
    PARTS = "tests.system.buildbot.standby.family"

    def forget_runs(self):
        for path in self.path.glob("ran-*"):
            path.unlink()

    @contextlib.contextmanager
    def inside(self, builder, step, revision, project=None):
        """Sends a hook, and keeps a step of its builds running inside the block."""
        self.forget_runs()
        with self.holding(f"{builder}-{step}"):
            self.front.hook(revision, project or builder)
            self.wait(lambda: step in ran(self, builder), f"{builder} is in step {step}")
            yield

    def tries(self, revision, builder):
        """The ids and the results of a builder's builds, once all buildsets are complete."""
        self.wait(lambda: self.builds(revision), f"{revision} starts")
        self.settle()
        return tuple(zip(*[(one[0], one[3]) for one in self.builds(revision) if one[1] == builder]))

    def requests(self, revision, builder):
        """The results of a builder's requests, oldest first."""
        return self.column(
            "SELECT r.results FROM buildrequests r JOIN builders n ON n.id = r.builderid "
            "JOIN buildset_sourcestamps t ON t.buildsetid = r.buildsetid "
            "JOIN sourcestamps s ON s.id = t.sourcestampid "
            "WHERE revision = :revision AND n.name = :builder ORDER BY r.id",
            revision=revision,
            builder=builder,
        )


@pytest.fixture(scope="module")
def rig(site, server, cluster, tmp_path_factory):
    with Family(site, tmp_path_factory.mktemp("rig"), server, cluster, a={}, b={}) as rig:
        rig.open()
        yield rig
        for host in rig.hosts:
            assert not host.errors(), host.errors()


@pytest.fixture(scope="module")
def undisturbed(rig):
    rig.pair()
    rig.front.hook("undisturbed", "five")
    [buildid], results = rig.tries("undisturbed", "five")
    assert results == (SUCCESS,)
    return properties(rig, buildid)


@pytest.mark.parametrize("step", ["c", *full(*"abde")])
def test_kill_in_each_of_five_steps_repeats_only_that_step(rig, undisturbed, step):
    active, _ = rig.pair()
    is_trigger = step == "c"
    with rig.inside(*(("leaf", "run") if is_trigger else ("five", step)), step, "five"):
        active.kill()
    (_, retry), results = rig.tries(step, "five")
    assert results == (RETRY, SUCCESS)
    assert ran(rig, "five") == sorted("abde" + step.strip("c"))
    assert rig.requests(step, "leaf") == [CANCELLED] * is_trigger + [SUCCESS]
    assert len(ran(rig, "leaf")) == 1 + is_trigger
    assert properties(rig, retry) == undisturbed
    report(f"resume: killed in step {'abcde'.index(step) + 1} of 5", "no finished step ran again")


@pytest.mark.full
def test_failed_test_stays_red_after_a_kill(rig):
    active, _ = rig.pair()
    with rig.inside("red", "b", "red"):
        active.kill()
    (_, retry), results = rig.tries("red", "red")
    assert results == (RETRY, FAILURE)
    assert notice(rig, retry).endswith("the step 'test' ended with failure")


@pytest.mark.full
def test_workers_only_place_is_kept_for_the_retry(rig):
    active, _ = rig.pair()
    rig.start_workers("small")
    with rig.holding("urgent-run"):
        with rig.inside("long", "b", "long"):
            rig.front.hook("urgent", "urgent")
            rig.wait(lambda: rig.requests("urgent", "urgent"), "another request waits")
            active.kill()
        rig.wait_results("long", RETRY, SUCCESS)
    rig.wait_results("urgent", SUCCESS)
    assert ran(rig, "long") == ["a", "b", "b"]


@pytest.mark.full
@pytest.mark.parametrize("end", ["kill", "stop", "two-kills"])
def test_children_that_the_first_try_waited_for_are_cancelled(rig, end):
    active, heir = rig.pair()
    if end == "two-kills":
        heir.ask(DIE_WHILE_CANCELLING)
    with rig.holding("queued"), rig.holding("loose"), rig.inside("leaf", "run", end, "parent"):
        (active.stop if end == "stop" else active.kill)()
        if end == "stop":
            # Buildbot logs that its scheduler stops before the forgotten child has ended.
            active.excuse_errors()
        if end == "two-kills":
            heir.process.wait(HANG)
            rig.start(heir)
        rig.wait(lambda: len(rig.requests(end, "leaf")) == 2, "the retry triggers its children")
    heir.ask("master.botmaster.maybeStartBuildsForAllBuilders()")
    assert rig.tries(end, "parent")[1][-1] == SUCCESS
    for builder in ("child", "leaf", "queued"):
        *earlier, last = rig.requests(end, builder)
        assert (set(earlier), last) == ({CANCELLED}, SUCCESS)
    assert ran(rig, "queued") == ["run"]
    # Nobody waited for it, and the retry has skipped its trigger.
    assert rig.requests(end, "loose") == [SUCCESS]


@pytest.mark.full
def test_child_on_another_master_is_stopped_once(site, server, cluster, tmp_path):
    hosts = {"a": {"has_far": True}, "b": {"has_far": True}, "c": {"is_far": True}}
    with Family(site, tmp_path, server, cluster, **hosts) as rig:
        rig.open()
        a, b, c = rig.hosts
        c.start_worker()
        with rig.holding("far-tidy"), rig.inside("far", "run", "far", "parent"):
            active = rig.active()
            active.kill()
            rig.wait(lambda: "tidy" in ran(rig, "far"), "the child is stopped")
            (b if active is a else a).ask("""
            from twisted.internet import task
            master.service_manager.namedServices['Holdfast'].layout._orphans.loop.wake()
            await task.deferLater(master.reactor, 2)
            """)
        assert rig.tries("far", "far")[1] == (CANCELLED, SUCCESS)
        assert rig.column("SELECT results FROM steps WHERE name = 'tidy'") == [SUCCESS] * 2
