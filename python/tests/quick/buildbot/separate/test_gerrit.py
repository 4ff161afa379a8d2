"""Gerrit events: which ones count as the same change, and what is added without the cluster."""

from __future__ import annotations

import json
from types import SimpleNamespace

import pytest
from buildbot.changes.gerritchangesource import GerritChangeSource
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


class Site:
    """A real change source, on a master whose clock, processes and answers belong to the test."""

    def __init__(self):
        self.clock, self.streams, self.requests, self.added = task.Clock(), [], [], []
        self.clock.spawnProcess = self._spawn
        stored = {}
        state = SimpleNamespace(
            getObjectId=lambda *_names: defer.succeed(1),
            getState=lambda _id, key, default: defer.succeed(stored.get(key, default)),
            setState=lambda _id, key, value: defer.succeed(stored.update({key: value})),
        )
        updates = SimpleNamespace(addChange=lambda revision, **_rest: self.added.append(revision))
        master = SimpleNamespace(
            reactor=self.clock,
            db=SimpleNamespace(state=state),
            data=SimpleNamespace(updates=updates),
            httpservice=SimpleNamespace(_do_request=self._request),
        )
        self.source = GerritChangeSource("here", "me", http_url="http://here")
        self.source.parent, self.source.running = SimpleNamespace(master=master), True
        self.poller = _Gerrit(self.source)
        finished(self.source.reconfigService("here", "me", http_url="http://here"))

    def activate(self):
        finished(defer.Deferred.fromCoroutine(self.poller.activating()))
        finished(self.source.activate())

    def answer(self, *revisions):
        """Answers the waiting requests for Gerrit's log of events."""
        updates = [{"project": "p", "refName": "main", "newRev": one} for one in revisions]
        events = [{"type": "ref-updated", "eventCreatedOn": 9, "refUpdate": one} for one in updates]
        body = "\n".join(map(json.dumps, events)).encode()
        while self.requests:
            self.requests.pop().callback(SimpleNamespace(code=200, content=lambda: body))

    def end_stream(self):
        self.streams.pop().processEnded(None)

    def _spawn(self, protocol, *_args, **_kwargs):
        self.streams.append(protocol)
        return SimpleNamespace(signalProcess=lambda _: self.clock.callLater(0, self.end_stream))

    def _request(self, *_args, **_kwargs):
        self.requests.append(defer.Deferred())
        return self.requests[-1]


def finished(deferred):
    found = []
    deferred.addBoth(found.append)
    assert found == [None]


# guarantee: no-poll-after-lease-loss
@pytest.mark.parametrize("state", ["polls", "waits to reconnect"])
def test_deactivated_source_leaves_all_events_to_the_next_owner(state):
    site = Site()
    site.activate()
    if state == "waits to reconnect":
        site.answer()
        site.end_stream()
    deactivating = site.source.deactivate()
    site.clock.advance(0)
    site.answer()
    finished(deactivating)

    site.clock.advance(3600)
    site.answer("f00")
    assert (site.added, site.streams) == ([], [])

    site.activate()
    site.answer("f00")
    assert (site.added, len(site.streams)) == (["f00"], 1)
