"""Which polls count as failed, what operators read, and how often a source may move."""

from __future__ import annotations

import json
from types import SimpleNamespace

import pytest
from buildbot.changes.p4poller import P4Source
from buildbot.changes.svnpoller import SVNPoller
from twisted.internet import defer, task
from twisted.logger import Logger, capturedLogs

from holdfast.buildbot.core.claim import ClaimLost
from holdfast.buildbot.polling.poll_times import HAND_OVER_S, PERIOD_S, PollTimes
from holdfast.buildbot.polling.pollers import poller_of

SOURCE = SimpleNamespace(name="git", active=True)


class Record:
    """Stands in for the cluster, with one value."""

    master_name = "a"

    def __init__(self) -> None:
        self.reactor = task.Clock()
        self.value, self.mod_revision, self.written = b"{}", 1, True

    async def find_object_id(self, *_):
        return 1

    async def get_value(self, *_):
        return self

    async def replace_value(self, _object_id, _key, value, _revision):
        self.value = value
        return self

    def read(self):
        self.reactor.pump([1] * int(PERIOD_S + 1))
        return json.loads(self.value)


def poll(times, *outcomes):
    async def end_with(outcome):
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    for one in outcomes:
        polling = defer.ensureDeferred(times.timed(SOURCE, lambda one=one: end_with(one), list))
        polling.addErrback(lambda failure: failure.trap(OSError, ClaimLost))


def test_failures_add_up_over_masters_until_a_poll_succeeds():
    record = Record()
    first, second = PollTimes(record, None), PollTimes(record, None)
    poll(first, None)
    good = record.read()
    poll(first, "git fetch failed", "git fetch failed", ClaimLost("git"))
    assert record.read() == {**good, "failures": 2, "error": "a: git fetch failed"}
    poll(second, OSError("https://me:password@forge"))
    assert record.read() == {**good, "failures": 3, "error": "a: the poll raised OSError"}
    poll(second, None)
    assert record.read().keys() == good.keys()


def test_source_moves_after_three_failures_in_a_row_and_then_rarely():
    record = Record()
    times = PollTimes(record, None)
    poll(times, "failed", "failed", None, "failed", "failed")
    assert not times.should_move(SOURCE)
    poll(times, "failed")
    assert times.should_move(SOURCE)
    times.moving(SOURCE)
    poll(times, *["failed"] * 9)
    record.reactor.advance(HAND_OVER_S - 1)
    assert not times.should_move(SOURCE)
    record.reactor.advance(1)
    assert times.should_move(SOURCE)


@pytest.mark.parametrize(
    ("kind", "step", "cause"),
    [(SVNPoller, "get_logs", "svn log failed"), (P4Source, "_poll", "p4 failed")],
)
def test_error_that_a_poller_only_logs_counts(kind, step, cause):
    service = kind.__new__(kind)
    vars(service).update(last_change=None, project="", _prefix="trunk", p4port="", p4base="")
    service._logger = Logger()
    setattr(service, step, lambda: defer.fail(OSError("no route")))
    poller = poller_of(service)
    with capturedLogs():
        service.poll()
    assert [poller.take_failure(), poller.take_failure()] == [cause, None]
