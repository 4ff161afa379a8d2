"""Gerrit events: which ones count as the same change, and what is added without the cluster."""

from __future__ import annotations

from types import SimpleNamespace

from sqlalchemy.exc import OperationalError
from twisted.internet import defer, task

from holdfast.buildbot.core.claim import ClaimLost
from holdfast.buildbot.core.outage import PAUSE_S, blame_database
from holdfast.buildbot.polling.identity import key_of
from holdfast.buildbot.polling.pollers import _Gerrit
from holdfast.errors import NotApplied


def test_events_of_one_patch_set_are_several_changes():
    def change(event, **more):
        properties = {"event.type": event, "read_at": more.get("read_at")}
        return {"revision": "f00", "properties": properties}

    created, comment = change("patchset-created"), change("comment-added")
    assert key_of(created) != key_of(comment)
    assert key_of(comment) == key_of(change("comment-added", read_at="later"))
    # Marks of other change sources are unchanged.
    assert key_of({"revision": "f00", "properties": {"pr": 1}}) == key_of({"revision": "f00"})


def gerrit(error):
    """A change source whose progress cannot be stored."""
    service = SimpleNamespace(name="gerrit", _last_event_ts_saved=5, deactivate=None)
    service.eventReceived = None
    service._update_last_event_ts = lambda: defer.fail(error)
    _Gerrit(service)
    return service


def test_event_is_added_though_its_time_cannot_be_stored():
    service = gerrit(NotApplied("no leader"))
    found = []
    service._update_last_event_ts().addCallback(found.append)
    assert found == [None]
    assert service._last_event_ts_saved is None  # So the next event stores it.


def test_event_is_not_added_by_who_has_lost_the_claim():
    found = []
    gerrit(ClaimLost("gerrit"))._update_last_event_ts().addErrback(found.append)
    assert isinstance(found[0].value, ClaimLost)


def test_event_waits_for_the_database():
    error = blame_database(OperationalError("INSERT", None, OSError("refused")))
    outcomes = [defer.fail(error), defer.succeed(7)]
    clock = task.Clock()
    service = SimpleNamespace(name="gerrit", active=True, master=SimpleNamespace(reactor=clock))
    service._update_last_event_ts = service.deactivate = None
    service.eventReceived = lambda _event: outcomes.pop(0)
    _Gerrit(service)
    found = []
    service.eventReceived({}).addBoth(found.append)
    clock.advance(PAUSE_S)
    assert found == [7]
