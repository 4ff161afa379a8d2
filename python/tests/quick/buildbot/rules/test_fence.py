"""The fence, the beats, and the ids of changes."""

# guarantee: fenced-database-writes, database-identity

from __future__ import annotations

import pytest

from holdfast.buildbot.shared.database.ledger import Cursor, Ledger
from holdfast.buildbot.shared.database.members import KNOCK, HeldLease
from holdfast.buildbot.shared.messages.senders import Senders

from .masters import Exited, Supervisor


def add(master, table):
    if table == "changes":
        return master.world.result(master.db.changes.addChange(files=["file"]))
    adding = master.db.buildsets.addBuildset([1], "reason", {}, [], waited_for=False)
    return master.world.result(adding)[0]


def beats(world):
    """Returns how many members write in a round of beats."""
    before = set(world.sql("SELECT * FROM object_state"))
    for one in world.running:
        one.membership.beat(None)
    return len(set(world.sql("SELECT * FROM object_state")) - before)


@pytest.mark.parametrize("cause", ["an heir", "a namesake", "a restored database"])
@pytest.mark.parametrize("act", ["write", "beat"])
def test_master_exits_in_place_of_a_write_after(world, cause, act):
    master = world.join(supervisor=Supervisor())
    master.write(master.rows.put, "value", "1")
    if cause == "an heir":
        world.join().end_epoch_of(master)
    elif cause == "a namesake":
        world.join(master.masterid)
    else:
        forget = "UPDATE object_state SET value_json = '0' WHERE name = ?"
        world.sql(forget, *master.membership.fences)
    with pytest.raises(Exited, match="75"):
        master.write(master.rows.put, "value", "2") if act == "write" else master.membership.beat(
            None
        )
    stored = world.sql("SELECT value_json FROM object_state WHERE name = 'value'")
    assert stored == ["1"]


def test_epoch_of_a_master_that_has_beaten_since_does_not_end(world):
    master, heir = world.join(), world.join()
    seen = heir.sighting_of(master)
    master.membership.beat(None)
    assert heir.write(heir.membership.inherit, seen) is None


def test_twins_on_sqlite_write_only_news_and_answers_to_a_knock(world):
    first, _ = (world.join(supervisor=Supervisor()) for _ in range(2))
    assert beats(world) == 0
    first.membership.set_ready(True)
    assert [beats(world), beats(world)] == [1, 0]
    first.membership.beat(HeldLease(1, "cluster"))
    assert [beats(world), beats(world)] == [1, 0]
    first.write(first.rows.put, KNOCK, "1")
    assert [beats(world), beats(world)] == [2, 0]


@pytest.mark.parametrize(
    "edit", [("needs_beats", "unknown"), ("/srv", "/other")], ids=["release 0.5.0", "stranger"]
)
def test_twin_beats_for_a_member_that_needs_it(world, edit):
    world.running = [world.join(supervisor=Supervisor()) for _ in range(2)][:1]
    change = "UPDATE object_state SET value_json = replace(value_json, ?, ?) WHERE name = '2'"
    world.sql(change, *edit)
    assert [beats(world), beats(world)] == [1, 1]


def test_quiet_twin_counts_until_its_supervisor_says_otherwise(world):
    supervisor = Supervisor()
    me, twin = (world.join(supervisor=supervisor) for _ in range(2))
    senders = Senders(me.peers.is_living_twin)
    senders.sighted([me.sighting_of(twin).member], 0.5)
    world.wait(30)
    me.peers.judge_twins()
    assert senders.is_beating(twin.membership.epoch)
    assert (me.peers.is_lively(2), me.peers.is_silent(2), me.peers.suspects()) == (True, False, [])
    supervisor.ended.add(twin.membership.epoch)
    me.peers.judge_twins()
    assert (me.peers.is_lively(2), me.peers.is_silent(2)) == (False, True)


@pytest.mark.parametrize("table", ["changes", "buildsets"])
@pytest.mark.parametrize("kept", [0, 2])
def test_ids_that_a_scheduler_has_seen_do_not_come_again(world, table, kept):
    master, other = world.join(), world.join()
    world.result(master.feed.open_ledgers([1]))
    ledger = master.write(master.feed.read_ledger, 1, "scheduler")
    assert [add(master, table) for _ in range(10)] == list(range(1, 11))
    world.result(master.feed.list([ledger]))
    world.sql(f"DELETE FROM {table} WHERE rowid > {kept}")
    world.result(other.feed.open_ledgers([1]))
    world.result(other.feed.list([ledger]))
    assert [add(other, table), add(master, table)] == [11, 12]
    assert world.result(master.feed.list([ledger]))[table].ids[kept:] == [11, 12]
    assert other.feed.warnings == []


def test_cursor_that_release_0_5_has_left_above_the_ids_stays_and_gets_one_warning(world):
    master, ledger = world.join(), Ledger({"changes": Cursor(7), "buildsets": Cursor(0)})
    master.write(master.feed.ledgers.put, "1", ledger.text)
    for _ in range(2):
        world.result(master.feed.open_ledgers([1]))
    (warning,) = master.feed.warnings
    assert "changes may have been skipped" in warning
    assert master.write(master.feed.read_ledger, 1, "scheduler") == ledger
    assert add(master, "changes") == 8


def test_late_leave_does_not_remove_a_namesake(world):
    old = world.join()
    new = world.join(old.masterid)
    assert not new.write(old.membership.leave)
    new.write(old.membership.remove, old.masterid, "its old row")
    assert old.membership.beat(None) == []
    new.write(new.rows.put, "value", "1")
    assert new.write(new.membership.ids) == {new.masterid}
