"""A database call is repeated after an outage, and takes effect once."""

from __future__ import annotations

import sqlite3
from types import SimpleNamespace

import pytest
import sqlalchemy as sa

from holdfast.buildbot.shared.database import transactions
from holdfast.buildbot.shared.database.scope import patiently
from holdfast.buildbot.shared.database.transactions import PATIENCE_S, DatabaseAway

from ..edges import nothing, result_of
from ..rules.masters import World

WRITE, READ = "INSERT INTO tags (name, name_hash) VALUES ('t', random())", "SELECT * FROM tags"
LOCKED, FULL, MALFORMED = "database is locked", "disk is full", "near x: syntax error"


class Database:
    """Fails the next statements about the table ``tags`` with the messages in ``errors``."""

    def __init__(self, world, monkeypatch):
        self.master, self.errors, self.sql = world.join(), [], world.sql
        self.engine, clock = world.database.engine, self.master.reactor
        monkeypatch.setattr(
            transactions, "time", SimpleNamespace(monotonic=clock.seconds, sleep=nothing)
        )
        sa.event.listen(self.engine, "do_execute", self._fail)

    def call(self, statement):
        return self.master.db.pool.do_with_transaction(
            lambda x: x.execute(sa.text(statement)).close()
        )

    def result(self, work, pause_s=1):
        def until(is_met):
            for _ in range(20):
                if not (is_met() or self.master.db.pool.run_a_call()):
                    self.master.reactor.advance(pause_s)

        return result_of(work, until)

    def _fail(self, _cursor, statement, *_):
        if "tags" in statement and self.errors:
            raise sqlite3.OperationalError(self.errors.pop())


@pytest.fixture
def database(tmp_path, monkeypatch):
    return Database(World(tmp_path, monkeypatch), monkeypatch)


@pytest.mark.parametrize(("statement", "error"), [(WRITE, LOCKED), (WRITE, FULL), (READ, LOCKED)])
def test_outage_is_waited_out_and_logged_once(database, log, statement, error):
    database.errors = [error] * 3
    database.result(database.call(statement))
    assert (len(database.sql(READ)), log.count("repeating")) == (statement == WRITE, 1)
    assert database.master.reactor.seconds() == (0 if error == LOCKED else 2)


@pytest.mark.parametrize(
    ("statement", "error"), [(WRITE, MALFORMED), (READ, MALFORMED), (READ, FULL)]
)
def test_error_that_the_statement_may_have_caused_reaches_the_caller(database, statement, error):
    database.errors = [error]
    with pytest.raises(sa.exc.OperationalError, match=error):
        database.result(database.call(statement))


def test_only_a_patient_call_waits_for_more_than_a_day(database):
    database.errors = [FULL] * 6
    with pytest.raises(DatabaseAway):
        database.result(database.call(WRITE), PATIENCE_S + 1)
    database.result(patiently(database.call, WRITE), PATIENCE_S + 1)
    assert len(database.sql(READ)) == 1


@pytest.mark.parametrize("end", ["commit", "rollback"])
def test_write_whose_commit_gets_no_answer_takes_effect_once(database, monkeypatch, end):
    def lose_answer(connection):
        del database.engine.dialect.do_commit
        getattr(connection, end)()
        raise sqlite3.OperationalError(LOCKED)

    # The database lives in its only connection.
    monkeypatch.setattr(sa.Connection, "invalidate", nothing)
    database.engine.dialect.do_commit = lose_answer
    database.result(database.call(WRITE))
    assert len(database.sql(READ)) == 1
