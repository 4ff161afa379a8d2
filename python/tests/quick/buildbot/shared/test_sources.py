"""A change source adds each change exactly once, and moves if its polls hang or fail."""

# guarantee: fenced-database-writes

from __future__ import annotations

import json

import pytest
from buildbot.changes.gerritchangesource import GerritChangeSource
from buildbot.changes.svnpoller import SVNPoller
from twisted.internet.defer import CancelledError

from holdfast.buildbot.polling import purge
from holdfast.buildbot.polling.poll_times import FAILURES_MAX
from holdfast.buildbot.polling.running_poll import LIMITS_MAX
from holdfast.buildbot.shared.services.holder import TenureEnded
from holdfast.buildbot.shared.services.source import HEAD_START_S

from .services import POLL_S, Poller, fail

LIMIT_S = 5


class Stateless(Poller):
    """Reads a queue that is emptied after each poll."""

    async def poll(self):
        for revision in self.commits:
            await self.happen(revision)
            await self.master.add_change(revision)
        self.commits = []


@pytest.mark.parametrize("kind", [Poller, Stateless])
def test_heir_adds_only_the_rest_of_an_interrupted_poll(site, kind):
    master = site.start(kind("abab", {"b": site.pause()}))
    assert (site.changes(), site.state("poller")) == (["a"], {})
    site.restart(master, heir := kind())
    # Its first poll has found nothing, and must keep the marks.
    heir.commits += "abab"
    site.wait(POLL_S)
    assert (site.changes(), site.state("marks")) == (list("abab"), {})


def test_marks_stay_until_the_progress_covers_their_changes(site):
    site.start(Poller(on={"poll": lambda one: one.master.add_change("a")}))
    assert len(site.state("marks")) == 1


def test_poll_without_changes_deletes_no_marks(site):
    site.start(one := Poller(on={"poll": lambda one: one.setState("polls", len(one.events))}))
    one.force()
    assert not site.statements("DELETE", during=site.settle)
    assert site.state("poller") == {"polls": 3}


def test_poll_that_loses_its_claim_stores_neither_changes_nor_progress(site):
    site.start(one := Poller("ab", {"b": lambda _: site.give_claims_to_rival()}))
    assert (site.changes(), site.state("poller"), one.active) == (["a"], {}, False)
    assert site.take_errors() == [TenureEnded]
    one.on.clear()
    site.free_claims()
    site.wait()
    assert (site.changes(), site.state("poller")) == (["a", "b"], {"seen": 2})


def test_poller_forgets_the_progress_in_its_memory_if_the_change_was_refused(site):
    class Subversion(SVNPoller):
        async def poll(self):
            if self.last_change is None:
                self.last_change = 1
                await pause()
                await self.master.add_change("1")

    pause = site.pause()
    site.start(Subversion("file:///repository", pollAtLaunch=True))
    site.free_claims()
    site.wait()
    pause.end()
    assert (site.take_errors(), site.changes()) == ([TenureEnded], ["1"])


def test_source_that_has_lost_its_claim_does_not_poll_while_it_steps_down(site):
    class Slow(Poller):
        def deactivate(self):
            return pause()

    pause = site.pause()
    site.start(one := Slow())
    site.give_claims_to_rival()
    site.wait(2, POLL_S)
    pause.end()
    site.wait(POLL_S)
    site.result(one.activate())
    assert one.events == ["activate", "poll"]


def test_only_an_heir_polls_before_its_interval(site):
    owner = site.start(first := Poller(pollAtLaunch=False))
    site.start(second := Poller(pollAtLaunch=False))
    owner.stop()
    assert ("poll" in first.events, second.events) == (False, ["activate", "poll"])


def test_state_of_an_activation_and_a_deactivation_is_stored(site):
    def storing(key):
        return lambda one: one.setState(key, {})

    site.start(Poller(on={key: storing(key) for key in ("activate", "deactivate")})).stop()
    assert site.state("poller") == {"activate": {}, "deactivate": {}}


@pytest.mark.parametrize(
    ("is_stopped", "value", "stored", "marks"),
    [
        (True, {"main": 2}, {"main": 2, "other": 1}, 1),
        (False, {"main": 2}, {"main": 2}, 0),
        (True, 2, 2, 0),
    ],
)
def test_poll_that_is_stopped_early_keeps_the_branches_that_it_has_not_reached(
    site, is_stopped, value, stored, marks
):
    async def store(one):
        await pause()
        await one.setState("tips", value)

    pause = site.pause()
    master = site.start(one := Poller("a", {"a": store}))
    site.result(one.setState("tips", {"main": 1, "other": 1}))
    if is_stopped:
        master.stop()
    pause.end()
    assert (site.state("poller")["tips"], len(site.state("marks"))) == (stored, marks)


def test_overdue_poll_loses_the_source_at_once_and_is_cancelled_much_later(site):
    site.start(Poller("a", {"a": site.pause()}), poll_limit=LIMIT_S)
    heir = site.start(Poller("a"))
    site.wait(LIMIT_S)
    assert (site.owners(), site.changes(), site.failures) == ([heir.masterid], ["a"], [])
    site.wait(LIMITS_MAX * LIMIT_S)
    assert site.take_errors() == [CancelledError]


def test_stop_waits_for_a_poll_only_until_it_is_overdue(site):
    stopped = site.start(Poller(on={"poll": site.pause()}), poll_limit=LIMIT_S).stop()
    assert not stopped
    site.wait(LIMIT_S)
    assert (stopped, site.take_errors()) == ([None], [CancelledError])
    assert site.said("the progress of 'poller' is not stored")


@pytest.mark.parametrize("is_alone", [False, True])
def test_failing_source_is_offered_to_another_master_for_a_while(site, is_alone):
    site.start(one := Poller(on={"poll": fail}))
    if not is_alone:
        site.start()
    site.wait(*[POLL_S] * (FAILURES_MAX - 1), 2)
    assert (site.take_errors(), one.active) == ([ValueError] * FAILURES_MAX, is_alone)
    one.on.clear()
    site.wait(HEAD_START_S)
    assert one.active


def test_source_that_recovers_while_the_cluster_is_asked_stays(site):
    site.start(one := Poller(on={"poll": fail}))
    site.start()
    site.cluster.delay = pause = site.pause()
    site.wait(*[POLL_S] * (FAILURES_MAX - 1))
    assert (len(site.take_errors()), len(pause.waiting)) == (FAILURES_MAX, 1)
    one.on.clear()
    site.wait(POLL_S)
    pause.end()
    assert one.active


def test_gerrits_event_and_its_time_are_stored_only_under_the_claim(site):
    def receive(revision, at):
        update = {"refName": "main", "project": "", "newRev": revision}
        event = {"type": "ref-updated", "eventCreatedOn": at, "refUpdate": update}
        site.begin(master.reactor.child.outLineReceived(json.dumps(event).encode()))

    master = site.start(one := GerritChangeSource("gerrit.invalid", "ci"))
    receive("a", 1)
    stored = site.state(one.name)
    site.give_claims_to_rival()
    receive("b", 2)
    assert (site.changes(), site.state(one.name), one.active) == (["a"], stored, False)
    assert (stored["last_event_ts"], site.cluster.asked) == (1, [])


def test_login_in_a_name_reaches_no_record_or_status(site):
    master = site.start(Poller("a", name="https://secret@forge/app"))
    site.wait(purge.PERIOD_S, 2)
    assert master.status["change_sources"] == ["https://forge/app"]
    assert "secret" not in str([master.status, site.cluster.asked])
    gone = ["https://secret@forge/app", "https://retired@forge/app #2"]
    kept = ["https://forge/app", "https://secret@forge/other", "https://other@forge/app2"]
    assert list(filter(site.cluster.is_removed, gone + kept)) == gone
