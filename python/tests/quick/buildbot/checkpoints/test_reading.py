"""A checkpoint that follows the writes equals one that is read from the start."""

from __future__ import annotations

import contextlib
import json
import random
import sqlite3
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import sqlalchemy as sa
from buildbot.db.model import Model
from buildbot.process.results import CANCELLED, EXCEPTION, FAILURE, WARNINGS

from holdfast.buildbot.separate.checkpoints import records, rows, suspects, tables, touches
from holdfast.buildbot.separate.checkpoints.journal import part
from holdfast.buildbot.separate.checkpoints.local import Local
from holdfast.buildbot.separate.checkpoints.reading import IDLE_S, Debts, Reader
from tests.support.buildbot.history import LONG_AGO, add_pushes

from ..edges import Database, Reactor

DEBTS = Debts(frozenset({("s", "Scheduler")}))
ANY = "(select id from {} order by (id * :n) % 101 limit 1)".format
WRITES = [
    f"insert into buildsets (submitted_at, parent_buildid) values (:now, {ANY('builds')})",
    f"""insert into buildrequests (buildsetid, builderid, submitted_at, complete)
        values ({ANY("buildsets")}, {ANY("builders")}, :now, 0)""",
    f"""insert into builds select null, max(number) + 1, {ANY("builders")}, {ANY("buildrequests")},
        1, 1, :now, null, 0, '', null from builds""",
    f"update builds set complete_at = :now, results = :n % 2 * 5 where id = {ANY('builds')}",
    "update builds set complete_at = :now, results = 2 where results is null and id % 3 = :n % 3",
    f"update buildrequests set complete = 1, complete_at = :now where id = {ANY('buildrequests')}",
    f"update buildrequests set priority = :n where id = {ANY('buildrequests')}",
    f"update buildsets set complete = 1 where id = {ANY('buildsets')}",
    "insert or ignore into builders (name, name_hash) values (:n % 3, :n % 3)",
    "replace into scheduler_changes values (1, :n % 9, :n % 2)",
    "delete from scheduler_changes where changeid < :n % 9",
    "replace into object_state values (1, 'upstream_bsids', '[' || (:n % 20) || ']')",
    "update schedulers set enabled = :n % 2",
    "update workers set paused = :n % 2, pause_reason = :n",
]


class Followed(Database):
    def __init__(self):
        super().__init__()
        self.now, self.tables = LONG_AGO, tables.Tables(self.sql)
        local = self.local = Local(SimpleNamespace(engine=self.engine, reactor=Reactor()))
        local.listen()
        self.reader = Reader(local.touches, {})
        add_pushes(self.query, range(1, 7), "xy", "removed")
        self.query("insert into schedulers values (1, 's', 's', 1)")
        self.query("insert into objects values (1, 's', 'Scheduler')")
        self.read()

    def write(self, statement, **values):
        with self.engine.begin() as conn:
            conn.execute(sa.text(statement), values)

    def read(self, reader=None, *, is_audit=False):
        reader = reader or self.reader
        reader.read(self.tables, DEBTS, self.now, is_audit=is_audit)
        text = records.joined(reader.entries.texts)
        assert reader.entries.size == len(text) - 1
        return json.loads(text)

    def check(self, **options):
        found = self.read(**options)
        assert found == self.read(Reader(touches.Touches(), {}))
        return found


@pytest.fixture
def db():
    with contextlib.closing((made := Followed()).sql):
        yield made


@pytest.mark.parametrize("seed", range(3))
def test_any_writes_are_followed_without_starting_anew(db, monkeypatch, seed):
    monkeypatch.setattr(tables, "VALUES_MAX", 4)
    chance, db.reader._start_anew = random.Random(seed), None
    for nth in range(60):
        for statement in chance.choices(WRITES, k=3):
            db.write(statement, n=chance.randrange(1000), now=db.now)
        is_later = nth % 10 == 9
        db.now += is_later * IDLE_S // 2
        db.check(is_audit=is_later)


@pytest.mark.parametrize(
    "statements",
    [
        "delete from builds where id = 6001",
        "delete from buildrequests where id = 2000",
        "delete from buildsets where id = 6; insert into buildsets (submitted_at) values (1)",
        "insert into buildsets (submitted_at) values (1); delete from buildsets where id > 5;"
        "insert into buildsets (submitted_at) values (1)",
        "delete from builders where name = 'x'",
        "update builders set name = 'z' where name = 'x'",
        "replace into builders (name, name_hash) select name, name_hash from builders limit 1",
        "insert into objects values (2, 's', 'site.Scheduler')",
    ],
)
def test_own_clean_up_of_a_site_is_followed(db, statements):
    before = db.read()
    for one in statements.split(";"):
        db.write(one)
    assert db.check() != before


@pytest.mark.parametrize(
    "statement",
    [
        "update buildrequests set priority = 1 where id = 2000",
        "update buildsets set complete = 1 where id = 2",
        "delete from builders where name = 'x'",
        "insert into object_state values (1, 'last_build', '1')",
    ],
)
def test_audit_finds_what_another_program_has_written(db, statement):
    before = db.read()
    db.query(statement)
    assert db.read() == before != db.check(is_audit=True)


@pytest.mark.parametrize(
    "statement",
    [
        "delete from scheduler_changes where changeid = 1",
        "delete from scheduler_changes where schedulerid = 2",
        "delete from schedulers where id = 2",
        "update scheduler_changes set important = 0 where schedulerid = 2",
        "insert into scheduler_changes values (1, 3, 0)",
    ],
)
def test_audit_finds_the_waiting_changes_that_another_program_has_changed(db, statement):
    db.write("insert into schedulers values (2, 't', 't', 1)")
    db.write("insert into scheduler_changes values (1, 1, 1), (1, 2, 1), (2, 2, 1)")
    before = db.read()
    db.query(statement)
    # The test has only one connection, which has the triggers by now.
    db.local.touches.clear()
    assert db.read() == before != db.check(is_audit=True)


def test_audit_reads_no_unchanged_waiting_change(db):
    db.write("insert into scheduler_changes values (1, 1, 1), (1, 2, 0), (1, 99, 1), (9, 1, 1)")
    db.read(), db.write("delete from scheduler_changes where changeid = 1"), db.read()
    db.sql.set_trace_callback(trace := Mock())
    db.read(is_audit=True)
    assert "w.changeid in" not in str(trace.mock_calls)


def test_sql_that_a_site_gives_to_the_driver_is_followed(db):
    before, writes = db.read(), db.local.writes
    with db.engine.begin() as conn:
        conn.exec_driver_sql("update buildrequests set complete = 1 where id = 2000")
    assert db.local.writes > writes
    assert db.check() != before


def test_site_can_write_while_it_goes_through_a_query(db):
    requests, claims = Model.buildrequests, Model.buildrequest_claims
    unclaimed = sa.select(requests.c.id).where(~sa.exists().where(claims.c.brid == requests.c.id))
    before = db.read()
    with db.engine.begin() as conn:
        for (one,) in conn.execute(unclaimed):
            conn.execute(requests.update().where(requests.c.id == one).values(priority=1))
    assert db.query("select count(*) from buildrequests where priority") == [6]
    assert db.check() != before


def test_write_after_a_rollback_is_followed(db):
    before = db.read()
    with db.engine.connect() as conn:
        conn.connection.driver_connection.execute("begin")
        conn.exec_driver_sql("update buildrequests set priority = 1")
        conn.rollback()
    assert db.check() == before
    db.write("update buildrequests set priority = 2")
    assert db.check() != before


@pytest.mark.parametrize("builds", [2, 3])
def test_notes_are_limited_and_no_write_is_lost(db, monkeypatch, builds):
    monkeypatch.setattr(touches, "NOTES_MAX", 2)
    db.write(f"update builds set results = 2 where builderid = 1 and number <= {builds}")
    assert len(db.reader._touches.noted["builds"]) == 2
    db.check()


def test_read_that_fails_halfway_loses_nothing(db, monkeypatch):
    db.write("update buildsets set complete = 1"), db.read()
    db.write("update buildsets set complete = 0")
    with monkeypatch.context() as patch:
        patch.setattr(rows, "changes", Mock(side_effect=sqlite3.OperationalError))
        with pytest.raises(sqlite3.OperationalError):
            db.read()
    db.check()


def test_successful_builds_are_left_out_after_an_idle_week_until_work_goes_on(db):
    db.now += IDLE_S - 1
    before = db.check(is_audit=True)
    db.now += 1
    idle = db.check(is_audit=True)
    assert (len(part(before, "build")), sorted(part(idle, "build"))) == (12, ["6001", "6002"])
    assert part(idle, "requests") == part(before, "requests")
    db.write("insert into builds values (7000, 1, 3, 1000, 1, 1, 1, null, 0, '', null)")
    assert db.check().keys() - idle.keys() == {"build/1001", "build/1002", "build/7000"}


@pytest.mark.parametrize("results", [WARNINGS, FAILURE, EXCEPTION, CANCELLED])
def test_idle_buildset_keeps_a_build_that_did_not_succeed_and_the_result_before_it(db, results):
    db.write("update builds set results = :results where id = 3001", results=results)
    db.now += IDLE_S
    assert sorted(part(db.check(is_audit=True), "build")) == ["2001", "3001", "6001", "6002"]


def test_start_makes_no_statement_for_each_former_builder(db):
    add_pushes(db.query, range(7, 8 + tables.VALUES_MAX))
    db.sql.set_trace_callback(trace := Mock())
    found = db.read(Reader(touches.Touches(), {}))
    assert len(part(found, "change")) == 7 + tables.VALUES_MAX
    assert trace.call_count < 50


def test_warning_begins_at_half_of_the_limit_and_follows_its_cause(db, monkeypatch):
    for more in (1, 0):
        monkeypatch.setattr(records, "RECORD_BYTES_MAX", 2 * db.reader.entries.size + more)
        db.read()
        assert (db.reader.warning is None) == bool(more)
    add_pushes(db.query, range(7, 100))
    db.read(is_audit=True)
    assert "the last builds of 96 builders" in db.reader.warning


@pytest.mark.parametrize(("count", "end"), [(10, "request 9 of 'x'"), (11, "'x' and 1 more")])
def test_only_ten_suspects_are_named(count, end):
    running = {"build/1": {"builder": "x", "requests": range(count)}}
    strikes = {str(one): 2 for one in range(count)}
    assert suspects.suspects({"running": running, "strikes": strikes}, 2).endswith(end)
