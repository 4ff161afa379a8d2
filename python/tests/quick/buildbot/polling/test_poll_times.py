"""What operators read about polls that hang, and whose record counts."""

from __future__ import annotations

import json
from types import SimpleNamespace

import pytest
from twisted.internet import defer, task

from holdfast.buildbot.polling.poll_times import LIMIT_S, PERIOD_S, PollTimes

from ..stored_values import LATENCY_S, Values


class Polls(Values):
    def __init__(self, clock, limit=None):
        super().__init__(clock)
        self.times, self.given_up = PollTimes(self, limit), []
        self.source = SimpleNamespace(name="git", active=True)

    def begin(self, seconds, failure=None):
        polling = task.deferLater(self.reactor, seconds, lambda: failure)
        defer.ensureDeferred(
            self.times.timed(self.source, lambda: polling, lambda: self.given_up.append(seconds))
        )

    def after(self, seconds):
        self.reactor.wait(seconds)
        record = json.loads(self.objects["git"]["poll"].value)
        return record["master"], record.get("finished_at"), record.get("overdue_since")


@pytest.mark.parametrize(("limit", "finished_at"), [(None, LIMIT_S + 5), (LIMIT_S, 1)])
def test_overdue_poll_is_reported_and_only_a_set_limit_gives_it_up(clock, limit, finished_at):
    polls = Polls(clock, limit)
    polls.begin(1)
    polls.begin(LIMIT_S + 5)
    assert polls.after(LIMIT_S + 1) == ("a", 1, 0)
    assert (polls.after(6), bool(polls.given_up)) == (("a", finished_at, None), bool(limit))


def test_stopped_master_reports_nothing(clock, log):
    polls = Polls(clock, limit=5)
    polls.begin(1)
    polls.begin(6)
    polls.times.stop()
    clock.wait(10)
    assert (polls.writes, polls.given_up, log.lines) == (0, [], [])


def test_frequent_polls_share_a_write(clock, log):
    polls = Polls(clock)
    for seconds in (1, 2, 3):
        polls.begin(seconds)
    assert polls.after(PERIOD_S) == ("a", 1, None)
    assert (polls.after(2), polls.writes, polls.lookups, log.lines) == (("a", 3, None), 2, 1, [])


def test_failures_and_the_recovery_are_logged_once(clock, log):
    polls = Polls(clock)
    for nth, failure in enumerate(["no route"] * 4 + [None] * 2):
        polls.begin(nth, failure)
    clock.wait(6)
    assert (log.count("have failed: no route"), log.count("works again")) == (1, 1)


def test_record_outlasts_an_outage(clock, log):
    polls = Polls(clock)
    polls.is_down = True
    polls.begin(1)
    clock.wait(5)
    polls.is_down = False
    assert (polls.after(2), log.count("not recorded")) == (("a", 1, None), 1)


def test_write_that_loses_a_race_is_repeated(clock):
    polls = Polls(clock)
    polls.begin(1)
    clock.callLater(1 + 2.5 * LATENCY_S, polls.put, "git", "poll", b'{"finished_at": 0.5}')
    assert polls.after(3) == ("a", 1, None)


@pytest.mark.parametrize(
    ("stored", "is_owner", "expected"),
    [
        ({"master": "b", "finished_at": 9}, False, ("b", 9, None)),
        ({"master": "b", "overdue_since": 9}, False, ("b", None, 9)),
        ({"master": "b", "finished_at": 4}, False, ("a", 5, None)),
        ({"master": "b", "finished_at": 9}, True, ("a", 5, None)),
        ({"master": "a", "finished_at": 9}, False, ("a", 5, None)),
        ({"master": "b", "finished_at": "noon"}, False, ("a", 5, None)),
        ([], False, ("a", 5, None)),
    ],
)
def test_former_owner_leaves_a_newer_record_alone(clock, stored, is_owner, expected):
    polls = Polls(clock)
    polls.put("git", "poll", json.dumps(stored).encode())
    polls.source.active = is_owner
    polls.begin(5)
    assert polls.after(6) == expected


@pytest.mark.parametrize(("stored", "finished_at"), [(b'{"finished_at": 2}', 2), (None, 1)])
def test_returning_owner_writes_its_old_time_only_if_the_record_is_lost(clock, stored, finished_at):
    polls = Polls(clock)
    polls.begin(1)
    clock.wait(3)
    polls.put("git", "poll", stored)
    polls.times.activated(polls.source)
    assert polls.after(1) == ("a", finished_at, None)
