"""A site's own decisions and commands hold through a kill, a drain and a cancel."""

from __future__ import annotations

import signal
import time

import pytest

from tests.support.scale import HANG, bound
from tests.system.buildbot.shared.farm import CANCELLED, RETRY, SUCCESS

from .rig import Rig

HEAR_LATE = """
from twisted.internet import defer
subscription, master.heard = master.botmaster.buildrequest_consumer_cancel, defer.Deferred()
consume = subscription.callback
def late(*message):
    subscription.callback = consume
    master.heard.callback(lambda: consume(*message))
subscription.callback = late
"""
WARN_EARLY = """
from holdfast.buildbot.gates import builds
builds.UNANSWERED_S = 1
"""
ANSWER = """
from tests.system.buildbot.standby import picky
picky.UNANSWERED.pop()()
"""


class Picky(Rig):
    PARTS = "tests.system.buildbot.standby.picky"

    def requests(self, builder):
        """The ids of a builder's unfinished requests."""
        query = "SELECT r.id FROM buildrequests r JOIN builders b ON b.id = builderid"
        return self.column(f"{query} WHERE name = :name AND complete = 0", name=builder)

    def wait_requests(self, builder, count):
        self.wait(lambda: len(self.requests(builder)) == count, f"{builder} has {count} requests")
        return self.requests(builder)


@pytest.fixture(scope="module")
def rig(site, server, cluster, tmp_path_factory):
    with Picky(site, tmp_path_factory.mktemp("rig"), server, cluster, a={}, b={}) as rig:
        rig.open()
        rig.apart = rig.start_workers("apart")
        yield rig
        rig.check(repeats=2)


def test_worker_that_a_held_retry_leaves_free_goes_to_no_request_that_the_site_keeps_off(rig):
    """Buildbot hands a refused worker to the next request, without asking ``nextWorker``."""
    # guarantee: site-policy-is-kept
    old, heir = rig.pair()
    rig.wait_workers(old, ["apart"])
    with rig.building("mixed", "release"):
        rig.front.hook("pull", "mixed")
        pull = max(rig.wait_requests("mixed", 2))
        rig.apart.send_signal(signal.SIGSTOP)
        old.kill()
        # Buildbot looks at the builder with the oldest request first.
        assert rig.build("quick", "passing") is heir
        assert (rig.results("release"), rig.results("pull")) == ([RETRY], [])
        rig.apart.send_signal(signal.SIGCONT)
    rig.wait_results("release", RETRY, SUCCESS)
    heir.control(f"buildrequests/{pull}", "cancel")
    rig.wait_requests("mixed", 0)
    assert rig.results("pull") == []


def test_standby_that_hears_of_a_cancel_late_stops_no_build(rig):
    """A second stop would kill the step with ``alwaysRun``."""
    # guarantee: site-policy-is-kept
    active, standby = rig.pair()
    assert standby.ask(HEAR_LATE) is None
    with rig.holding("tidy"), rig.building("tidy", "unwanted"):
        active.control(f"buildrequests/{rig.requests('tidy')[0]}", "cancel")
        rig.wait_begun("tidy")
        assert standby.ask("await (await master.heard)()") is None
        # This message follows any stop that the standby has sent.
        standby.control("workers/absent", "pause")
        rig.wait(lambda: active.ask("return master.workers.workers['absent'].isPaused()"), "pause")
    rig.wait_results("unwanted", CANCELLED)
    steps = "SELECT results FROM steps WHERE buildid = :id ORDER BY number"
    assert rig.column(steps, id=rig.builds("unwanted")[0][0])[-2:] == [CANCELLED, SUCCESS]


@pytest.mark.full
def test_retry_waits_for_a_command_that_has_time_to_stop(rig):
    """The command ignores SIGTERM, so it lives for its ``sigtermTime`` after the kill."""
    # guarantee: fast-standby-takeover
    old, heir = rig.pair()
    rig.wait_workers(old, ["apart"])
    with rig.building("deaf", "deaf"):
        old.kill()
        rig.wait_begun("deaf")
        assert not (rig.path / "twice").exists()
    assert rig.wait_results("deaf", RETRY, SUCCESS) == [old, heir]


def test_drain_takes_only_the_children_that_its_builds_wait_for(rig):
    """Both cousins need the draining master's worker, and it waits for the keeper's lock."""
    # guarantee: lossless-clean-stop
    old, heir = rig.pair()
    with rig.building("mother", "twins"):
        with rig.building("late", "late"):
            rig.drain(old, heir)
            for count, parent in enumerate(("aunt", "keeper"), 1):
                rig.front.hook(parent, parent)
                rig.wait_requests("cousin", count)
        assert rig.wait_results("keeper", SUCCESS, SUCCESS) == [heir, old]
        assert rig.results("aunt") == [None]
    assert rig.wait_results("twins", *[SUCCESS] * 3) == [old] * 3
    assert rig.wait_results("late", SUCCESS) == [old]
    assert old.process.wait(HANG) == 0
    assert rig.wait_results("aunt", SUCCESS, SUCCESS) == [heir, heir]


@pytest.mark.parametrize("is_clean", [True, pytest.param(False, marks=pytest.mark.full)])
def test_next_build_that_never_answers_is_shown_and_holds_no_stop_up(rig, is_clean):
    """The role moves, and a late answer starts nothing."""
    # guarantee: lossless-clean-stop
    old, heir = rig.pair()
    revision, mute = f"mute-{is_clean}", old.path / "mute"
    assert old.ask(WARN_EARLY) is None
    with rig.building("locked", f"beside-{revision}"):
        mute.touch()
        rig.front.hook(revision, "mute")
        rig.wait_shown("no build starts: nextBuild of the builder 'mute' has not answered")
        mute.unlink()
        began = time.monotonic()
        old.signal(signal.SIGUSR1 if is_clean else signal.SIGTERM)
        rig.wait_active(heir)
        assert time.monotonic() - began < bound(30)
        if is_clean:
            assert old.ask(ANSWER) is None
    assert old.process.wait(HANG) == 0
    assert rig.wait_results(revision, SUCCESS) == [heir]
    rig.wait_results(f"beside-{revision}", *[RETRY] * (not is_clean), SUCCESS)
