"""The journal and the inbox on a real node: a record counts whole, or not at all."""

from __future__ import annotations

import itertools
import json
import random
import secrets
import sys

import pytest
from twisted.internet import defer

from holdfast.buildbot.separate.checkpoints import inbox, journal, records
from holdfast.buildbot.separate.checkpoints.inbox import Inbox
from holdfast.buildbot.separate.checkpoints.journal import Journal
from holdfast.buildbot.separate.checkpoints.records import Shelf, Unreadable, pack
from holdfast.changesources import Fence
from holdfast.errors import HoldfastError, LimitReached, Refused
from tests.support.cluster import NO_ELECTIONS, run_cluster

from ..connectors.databases import Reactor

wait = Reactor.wait


class Failing(Shelf):
    """Raises ``error`` after so many pieces."""

    pieces, error = None, HoldfastError("no answer")

    async def put(self, values, fence):
        await super().put(dict(list(values.items())[: self.pieces]), fence)
        if self.pieces is not None:
            raise self.error


@pytest.fixture
def stored(client):
    Reactor.start()
    return Failing(client.context, "records")


def write(writer, checkpoint):
    wait(writer.write, {key: json.dumps(one) for key, one in checkpoint.items()}, None)


def read(stored):
    return wait(Journal(stored).read)


def test_reader_sees_a_whole_checkpoint_after_any_failure(stored, monkeypatch):
    monkeypatch.setattr(records, "PIECE_BYTES", 100)
    monkeypatch.setattr(journal, "RECORDS_MAX", 4)
    chance, writer, now, confirmed = random.Random(0), Journal(stored), {}, {}
    for _ in range(60):
        now = {key: one for key, one in now.items() if chance.random() < 0.9}
        now[str(chance.randrange(6))] = chance.randbytes(40).hex()
        stored.pieces = chance.choice([None] * 9 + [0, 1, 99])
        try:
            write(writer, now)
            confirmed = now
        except HoldfastError:
            pass
        assert read(stored) in (confirmed, now)
        assert len(wait(stored.records)) <= 4 + 1
        if chance.random() < 0.1:
            writer = Journal(stored)
            now = confirmed = wait(writer.read)
    assert all(json.loads(x) for one in wait(stored.records) for x in one.pieces.values())


def test_large_changes_pass_through_a_small_quota():
    Reactor.start()
    small = {**NO_ELECTIONS, "HOLDFAST_QUOTA_BYTES": "4MiB"}
    with run_cluster(1, small) as cluster, cluster.client() as client:
        stored = Shelf(client.context, "journal")
        writer, text = Journal(stored), secrets.token_urlsafe(375_000)
        for nth in range(10):
            write(writer, {str(nth - 1): text, str(nth): text})
        with pytest.raises(LimitReached):
            write(writer, dict.fromkeys("abcdefghi", text))
        write(writer, {"small": 1})
        # No second base fits beside this one.
        write(writer, large := dict.fromkeys("abcde", text))
        writer = Journal(stored)
        wait(writer.read), write(writer, {**large, "heir": 1})
        write(writer, {"last": text})
        assert list(read(stored)) == ["last"]


def test_record_has_only_the_entries_that_have_changed(stored):
    writer = Journal(stored)
    for nth in range(2):
        write(writer, {"same": [], "other": nth})
    assert wait(stored.records)[-1].content()["put"] == {"other": 1}


def test_entry_may_come_and_go_between_two_records(stored):
    writer = Journal(stored)
    write(writer, {"same": 1})
    wait(writer.write, {"same": "1"}, None, {"passing"})
    assert read(stored) == {"same": 1}


def test_every_write_carries_the_fence(stored, client):
    stale, writer = Fence(client.changesources.find_id("role"), 1), Journal(stored)
    for call, *arguments in ([writer.write, {"a": "1"}], [writer.sweep], [writer.prove]):
        with pytest.raises(Refused) as refused:
            wait(call, *arguments, stale)
        assert refused.value.reason == "STALE_FENCE"


@pytest.mark.parametrize(
    ("pieces", "why"),
    [
        ({"1-0000-0001": b'"damage"'}, "is damaged"),
        (pack("1", {"format": 2}), "needs a later release"),
        (pack("2", {"follows": "1", "put": {}, "gone": []}), "is missing"),
        (pack("2", {"follows": "2", "put": {}, "gone": []}), "is missing"),
    ],
)
def test_unreadable_journal_is_never_taken_for_an_empty_one(stored, pieces, why):
    wait(stored.put, pieces, None)
    writer = Journal(stored)
    with pytest.raises(Unreadable, match=why):
        wait(writer.read)
    write(writer, {"a": 1})
    assert read(stored) == {"a": 1}


def test_size_of_a_record_is_limited_on_both_sides(monkeypatch):
    larger = pack("1", {"a": "xx"})
    monkeypatch.setattr(records, "RECORD_BYTES_MAX", len('{"format":1,"a":"x"}'))
    assert records.Record("1", 1, 0, pack("1", {"a": "x"})).content()["a"] == "x"
    with pytest.raises(LimitReached, match="has 21 bytes; the limit is 20"):
        pack("1", {"a": "xx"})
    with pytest.raises(Unreadable):
        records.Record("1", 1, 0, larger).content()


def test_reading_a_record_lets_other_threads_run_after_each_row():
    """Python switches threads only in its own code, and the lease needs its thread."""
    record, events = records.Record("1", 1, 0, pack("1", {"rows": [{}] * 1000})), []
    sys.setprofile(lambda _frame, event, _value: events.append(event))
    try:
        record.content()
    finally:
        sys.setprofile(None)
    assert events.count("call") > 1000


def test_inbox_gives_whole_pushes_of_its_own_cluster_in_order(stored, monkeypatch):
    monkeypatch.setattr(records, "PIECE_BYTES", 30)
    now = 0
    own, old = (Inbox(stored, address, lambda: now) for address in ("new", "restored"))
    wait(old.post, [{"revision": "old"}])
    pushes = [[{"revision": nth}] for nth in range(5)]
    for one in pushes:
        wait(own.post, one)
    wait(stored.put, pack("f", {"format": 2}), None)
    stored.pieces = 1
    with pytest.raises(HoldfastError):
        wait(own.post, [{"revision": "cut off"}])
    assert [one.changes for one in wait(own.pushes)] == [[], *pushes]
    for now, left in ((2 * inbox.POST_S, 2), (2 * inbox.POST_S + 1, 1)):  # noqa: B007
        for push in wait(own.pushes):
            wait(own.remove, push, None)
        assert len(wait(stored.records)) == left
    assert "needs a later release" in own.warnings[0]


def test_inbox_gives_no_push_before_an_older_one_that_a_list_has_missed(stored):
    own, whole_list = Inbox(stored, "site", lambda: 0), stored.records
    for nth in range(4):
        wait(own.post, [{"revision": nth}])
    pushes = sorted(wait(whole_list), key=lambda one: one.revision)
    lists = [[pushes[1]], [pushes[0], pushes[1], pushes[3]]]
    stored.records = lambda: defer.succeed(lists.pop(0))
    assert [one.changes[0]["revision"] for one in wait(own.pushes)] == [0, 1]


def test_post_is_refused_if_its_first_pieces_may_have_been_removed(stored):
    slow = Inbox(stored, "site", itertools.count(step=inbox.POST_S + 1).__next__)
    with pytest.raises(Refused, match="took more than 60 s"):
        wait(slow.post, [{}])


@pytest.mark.parametrize("changes", [None, ["text"]])
def test_malformed_push_stays_in_the_inbox_with_a_warning(stored, changes):
    own = Inbox(stored, "site", lambda: 0)
    wait(stored.put, pack("1", {"to": "site", "changes": changes}), None)
    assert (wait(own.pushes), "has no list of changes" in own.warnings[0]) == ([], True)
