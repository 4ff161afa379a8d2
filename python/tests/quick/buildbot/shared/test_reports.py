"""Each event is reported on one master, also when its own master cannot do it."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from twisted.internet import defer

from holdfast.buildbot.shared.reports import delivery

from .services import Reporter, sources

OWN = [("own", None, "event")]


@pytest.fixture(autouse=True)
def _virtual_time(site, monkeypatch):
    monkeypatch.setattr(delivery, "time", SimpleNamespace(monotonic=site.clock.seconds))


def produce(master, *messages):
    for nth, message in enumerate(messages):
        master.mq.produce(("own", str(nth), "event"), message)
    master.site.settle()


def test_producer_reports_if_it_can_and_else_the_first_master_that_answers(site):
    first, second = Reporter(OWN), Reporter(OWN)
    web, a, b = site.start(), site.start(first), site.start(second)
    site.wait()

    def reported():
        return [one.got.pop(("own", "0", "event"), None) for one in (first, second)]

    produce(b, {"n": 1})
    assert reported() == [None, {"n": 1}]
    assert site.statements("FROM builders", during=lambda: produce(web, {"n": 2})) == []
    assert reported() == [{"n": 2}, None]
    site.running.remove(a)
    produce(web, {"n": 3})
    assert reported() == [None, None]
    site.wait(delivery.SECOND_S)
    assert (reported(), site.state("mail")) == ([None, {"n": 3}], {})


def test_request_is_reported_by_a_master_that_has_its_builder(site):
    first, second = (Reporter([("buildrequests", None, "new")]) for _ in range(2))
    a, b = site.start(first), site.start(second)
    site.sql("INSERT INTO builder_masters (builderid, masterid) VALUES (1, ?)", b.masterid)
    site.begin(a.data.updates.addBuildset(False, sourcestamps=sources("a"), builderids=[1]))
    assert (len(first.got), len(second.got)) == (0, 1)


def test_report_in_flight_is_repeated_only_after_its_master_has_died(site):
    spare = Reporter(OWN)
    _, a = site.start(spare), site.start(Reporter(OWN, defer.Deferred))
    produce(a, {"n": 1})
    site.wait(2, delivery.SECOND_S)
    assert spare.got == {}
    site.running.remove(a)
    site.wait(6, 6, 2)
    assert list(spare.got.values()) == [{"n": 1}]


def test_reports_in_flight_are_limited_and_not_started_twice(site, monkeypatch):
    monkeypatch.setattr(delivery, "IN_FLIGHT_MAX", 2)
    reporter = Reporter(OWN, sending := site.pause())
    produce(site.start(reporter), *[{"n": 1}] * 3)
    for started, waiting in [(2, 2), (3, 2), (3, 1)]:
        assert (len(reporter.got), len(sending.waiting)) == (started, waiting)
        sending.let_one_pass()
    assert site.state("mail") == {}


def test_message_that_no_row_can_hold_reaches_only_a_reporter_of_its_own_master(site):
    reporter, messages = Reporter(OWN), [{"text": "x" * 100_000}, {"pair": (1, 2)}, {(1, 2): 3}]
    a, web = site.start(reporter), site.start()
    produce(web, messages[0])
    assert (reporter.got, site.said("is not reported"), site.state("mail")) == ({}, 1, {})
    produce(a, *messages)
    assert list(reporter.got.values()) == messages


@pytest.mark.parametrize("has_other", [True, False])
def test_events_of_a_removed_reporter_go_to_another_master_or_are_dropped(site, has_other):
    other = Reporter(OWN)
    if has_other:
        site.start(other)
    a = site.start(Reporter(OWN, defer.Deferred))
    produce(a, {"n": 1})
    site.restart(a)
    site.wait(2, 2)
    assert (bool(other.got), site.state("mail")) == (has_other, {})


def test_heir_does_not_report_a_finished_request_as_pending(site):
    events = [("buildrequests", None, "new")]
    a = site.start(Reporter(events, defer.Deferred))
    for revision in "ab":
        site.begin(
            a.data.updates.addBuildset(False, sourcestamps=sources(revision), builderids=[1])
        )
    site.sql("UPDATE buildrequests SET complete = 1, results = 0 WHERE id = 1")
    site.start(heir := Reporter(events))
    site.running.remove(a)
    site.wait(6, 6, 2)
    assert list(heir.got) == [("buildrequests", "2", "new")]
