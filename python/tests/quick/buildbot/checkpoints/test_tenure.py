"""Checkpoints are written only under the claim, are shared, and are kept locally without it."""

from __future__ import annotations

import pytest
from buildbot.db.pool import DBThreadPool
from twisted.internet import defer

from holdfast.buildbot.core.claim import Claim, ClaimLost
from holdfast.buildbot.separate.checkpoints import local
from holdfast.buildbot.separate.checkpoints.journal import Journal
from holdfast.buildbot.separate.checkpoints.notices import Board
from holdfast.buildbot.separate.checkpoints.reading import Debts
from holdfast.buildbot.separate.checkpoints.records import Shelf
from holdfast.buildbot.separate.checkpoints.succession import Head
from holdfast.buildbot.separate.checkpoints.tables import Tables
from holdfast.buildbot.separate.checkpoints.tenure import ROLE, Sources, Tenure
from holdfast.errors import HoldfastError, LimitReached, NotFound, StaleFence

from .rig import CHECKPOINT


@pytest.fixture
def a(site):
    """A master that is not started, with a tenure whose checkpoints have its ``memory``."""
    a = site.create("a")
    a.memory = {"strikes": {}, "running": {}}
    database = local.Local(DBThreadPool(a.engine, a.reactor))
    sources = Sources(database, lambda: defer.succeed(Debts()), a.memory.copy)
    a.tenure = Tenure(Head("site", "a", "a", "tenure", "first"), {}, sources)
    grant(a)
    return a


def grant(master):
    link, run = master.link, master.site.run
    [held] = run(link.hold_claim(*run(link.open_lease()), 1, None))
    journal = Journal(Shelf(link.client.context, "journal"))
    run(journal.read())
    master.tenure.grant(Claim(ROLE, held), journal, "first")


def write(master, work):
    master.memory["work"] = work
    return master.site.run(master.tenure.checkpoint())


def copied(master):
    return (local.get(Tables(master.database), local.COPY) or {}).get("work")


def test_callers_share_the_first_write_that_begins_after_their_calls(site, a):
    delay = a.link.faults[CHECKPOINT] = defer.Deferred()
    calls = [write(a, work) for work in (1, 2, 3)]
    with a.delaying(CHECKPOINT):
        delay.callback(None), site.wait()
        assert calls == [[None], [], []]
        a.memory["work"] = 4
    assert (calls, a.checkpoint()["work"]) == ([[None]] * 3, 3)


def test_unchanged_checkpoint_is_not_sent_again(a):
    write(a, 1), a.link.calls.clear()
    assert (write(a, 1), a.link.calls) == ([None], [])


def test_nothing_is_sent_after_the_claim_has_ended(site, a):
    a.cut(), a.reconnect(), a.link.calls.clear()
    assert not a.tenure.has_claim
    assert (type(*site.run(a.tenure.prove())), a.link.calls) == (ClaimLost, [])


def test_late_refusal_of_an_old_claim_does_not_end_the_new_one(site, a):
    with a.delaying(CHECKPOINT):
        proof = site.run(a.tenure.prove())
        a.link.expire(), grant(a)
    assert (type(*proof), a.tenure.has_claim) == (StaleFence, True)


def test_copy_is_written_once_and_removed_when_the_cluster_has_it(a):
    write(a, 1)
    a.link.faults[CHECKPOINT] = HoldfastError("no answer")
    for copy, work in ((2, 2), (None, 3)):
        write(a, 2)
        changes = a.database.total_changes
        write(a, work)
        assert (copied(a), a.database.total_changes) == (copy, changes)
        a.link.faults.clear()


def test_copy_of_the_last_tenure_stays_until_the_first_checkpoint(site, a):
    with a.database:
        local.put(Tables(a.database), local.COPY, {"work": "earlier"})
    quota, site.node.quota = site.node.quota, 0
    assert (type(*write(a, 1)), copied(a)) == (LimitReached, "earlier")
    assert a.link.calls.count(CHECKPOINT) == 1
    site.node.quota = quota
    assert (write(a, 1), copied(a)) == ([None], None)


def test_ended_tenure_confirms_nothing(a):
    write(a, 1), a.tenure.end()
    assert type(*write(a, 1)) is ClaimLost


def test_ended_tenure_leaves_no_copy(a):
    write(a, 1)
    with a.delaying(CHECKPOINT):
        write(a, 2), a.tenure.end(), a.cut()
    assert copied(a) is None


@pytest.mark.parametrize(("error", "asks"), [(StaleFence, 0), (NotFound, 1)])
def test_object_is_looked_up_again_only_after_its_removal(site, a, error, asks):
    shelf = Shelf(a.link.client.context, "journal")
    a.link.faults["ListState journal"] = error("REASON", "refused")
    site.run(shelf.records()), a.link.calls.clear(), site.run(shelf.records())
    assert a.link.calls.count("GetObjectId None") == asks


def test_board_watches_again_after_its_removal(site, a):
    def follow_values(_object_id, seen):
        seen("key", values.pop(0), 0)
        return defer.Deferred()

    a.link.follow_values, values = follow_values, [None, b'{"new": 1}']
    board = Board(a.link, lambda: None)
    site.run(board.follow())
    assert board.get("key") == {"new": 1}
