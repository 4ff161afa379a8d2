"""What the rigs for masters in one process share: a reactor, threads, a database and a log.

- ``rules``: the role and the fence, with database calls in random order.
- ``shared``: the shared layout, with a stand-in for the cluster.
- ``separate``: one master with its own database, and a real cluster.
- ``checkpoints``: whole masters with a worker and builds, and a cluster in memory.
"""

# ruff: noqa: N802
from __future__ import annotations

import contextlib
import functools
import gc
import sqlite3
import threading
from collections.abc import Callable, Iterator
from types import ModuleType, SimpleNamespace
from typing import Any

import buildbot.master
import pytest
import sqlalchemy as sa
from buildbot.db import enginestrategy
from buildbot.db.model import Model
from buildbot.db.pool import DBThreadPool
from buildbot.util import eventual, sautils
from twisted.internet import defer, task
from twisted.logger import LogEvent, formatEvent, globalLogPublisher
from twisted.python.failure import Failure

from holdfast.buildbot.adapter import guards
from holdfast.buildbot.adapter.patches import Patches
from holdfast.buildbot.gates import lost_workers
from holdfast.buildbot.locks import hooks

Call = Callable[..., Any]


def nothing(*_: Any, **__: Any) -> None:
    pass


def result_of(work: Any, until: Call = nothing) -> Any:
    """Returns or raises the outcome of work. ``until`` runs the masters until a condition holds."""
    outcome = []
    defer.ensureDeferred(work).addBoth(outcome.append)
    until(lambda: outcome)
    assert outcome, "it waits for something other than the database and the cluster"
    if isinstance(outcome[0], Failure):
        outcome[0].raiseException()
    return outcome[0]


def confine(monkeypatch: pytest.MonkeyPatch, clock: Reactor) -> None:
    """Limits to one test what a master changes for the life of its process."""
    stock = Patches.set

    def set_until_the_end(patches: Patches, owner: Any, hook: Any, value: Any) -> None:
        if isinstance(owner, (type, ModuleType)):
            monkeypatch.setattr(owner, hook.name, getattr(owner, hook.name))
        stock(patches, owner, hook, value)

    for owner, name, value in (
        (Patches, "set", set_until_the_end),
        (lost_workers, "install", functools.cache(lost_workers.install.__wrapped__)),
        (hooks, "_wrap", functools.cache(hooks._wrap.__wrapped__)),
        (eventual, "_theSimpleQueue", eventual._SimpleCallQueue()),
        (buildbot.master, "signal", SimpleNamespace(signal=nothing, SIGTERM=None)),
        (buildbot.master.monkeypatches, "patch_all", nothing),
        # This check of the installation is slow, and the same for each master.
        (guards, "complaint", nothing),
    ):
        monkeypatch.setattr(owner, name, value)
    eventual._setReactor(clock)


class Threads:
    """Runs the work of a thread at once. While ``is_holding``, the thread does not return."""

    start = stop = nothing

    def __init__(self, **_options: Any) -> None:
        self.is_holding, self.held = False, []

    def callInThreadWithCallback(self, done: Call, work: Call, *args: Any, **kwargs: Any) -> None:
        result = defer.execute(work, *args, **kwargs)
        self.held.append(lambda: result.addBoth(lambda x: done(not isinstance(x, Failure), x)))
        if not self.is_holding:
            self.held.pop()()


class Reactor(task.Clock):
    """Runs only when the test says so. The test writes the output of a process to ``child``."""

    def __init__(self, now: float = 0.0) -> None:
        super().__init__()
        self.rightNow, self.threads, self.is_stopped = float(now), Threads(), False

    def getThreadPool(self) -> Threads:
        return self.threads

    def callFromThread(self, function: Call, *args: Any) -> None:
        self.callLater(0, function, *args)

    callWhenRunning = callFromThread  # noqa: N815

    def spawnProcess(self, protocol: Any, *_: Any, **__: Any) -> Any:
        self.child = protocol
        return SimpleNamespace(
            signalProcess=lambda _: self.callLater(0, protocol.processEnded, None)
        )

    def wait(self, seconds: float) -> None:
        """Fires each timer at its own time."""
        end = self.callLater(seconds, nothing)
        self.settle()
        while end.active():
            self.rightNow = min(call.getTime() for call in self.calls)
            self.settle()

    def settle(self) -> None:
        self.advance(0)

    def stop(self) -> None:
        self.is_stopped = True


class _Statements(dict):
    """Lets all engines share their compiled statements. A key begins with the engine's dialect."""

    def get(self, key: tuple[Any, ...]) -> Any:
        return super().get(key[1:])

    def __setitem__(self, key: tuple[Any, ...], compiled: Any) -> None:
        super().__setitem__(key[1:], compiled)


class Database:
    """SQLite in memory: Buildbot's empty tables, or a copy of ``source``."""

    _compiled = _Statements()

    def __init__(self, source: sqlite3.Connection | None = None) -> None:
        sql = self.sql = sqlite3.connect(":memory:", check_same_thread=False)
        (source or _empty()).backup(sql)
        self.engine = sa.create_engine("sqlite://", creator=lambda: sql, poolclass=sa.StaticPool)
        self.engine.update_execution_options(compiled_cache=self._compiled)
        self.engine.should_retry = self.engine.dispose = nothing
        self.engine.optimal_thread_pool_size = 1

    def serve_heartbeats(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """Provides the second engine that a master of the shared layout opens."""
        engine = self.engine.execution_options(isolation_level="AUTOCOMMIT")
        engine.dispose = nothing
        monkeypatch.setattr(enginestrategy, "create_engine", lambda *_, **__: engine)

    def query(self, statement: str, *values: Any) -> list[Any]:
        """Commits a statement. Returns its rows, or their values if they have one column."""
        with self.sql:
            return [row if row[1:] else row[0] for row in self.sql.execute(statement, values)]


@functools.cache
def _empty() -> sqlite3.Connection:
    sql = sqlite3.connect(":memory:")
    Model.metadata.create_all(sa.create_engine("sqlite://", creator=lambda: sql), checkfirst=False)
    sql.executescript("CREATE TABLE alembic_version AS SELECT 'first' AS version_num")
    return sql


class Pool:
    """Replaces the database threads of a master. Its ``calls`` wait until the test runs them."""

    do_with_transaction, stop = DBThreadPool.do_with_transaction, nothing

    def __init__(self, master: Any, database: Database) -> None:
        self.engine, self.reactor, self.calls = database.engine, master.reactor, []
        master.db.pool, master.db.upsert = self, sautils.get_upsert_method(self.engine)

    def do(self, function: Call, *args: Any, **kwargs: Any) -> defer.Deferred[Any]:
        def connected(engine: sa.Engine) -> Any:
            with engine.connect() as conn:
                return function(conn, *args, **kwargs)

        return self.do_with_engine(connected)

    def do_with_engine(self, function: Call, *args: Any) -> defer.Deferred[Any]:
        self.calls.append(call := defer.Deferred())
        return call.addCallback(lambda _: function(self.engine, *args))

    def run_a_call(self) -> bool:
        if has_call := bool(self.calls):
            self.calls.pop(0).callback(None)
        return has_call


class Log:
    """What the test's thread writes to Twisted's log."""

    def __init__(self) -> None:
        self.lines, self.failures, self._thread = [], [], threading.get_ident()

    def __contains__(self, text: str) -> bool:
        return self.count(text) > 0

    def count(self, text: str) -> int:
        return sum(text in line for line in self.lines)

    def take_errors(self) -> list[type]:
        """Returns the types of the errors that were logged with a traceback since the last call."""
        errors = [one.type for one in self.failures]
        self.failures.clear()
        return errors

    @contextlib.contextmanager
    def recording(self) -> Iterator[Log]:
        """Fails at the end if the test has not taken all errors."""
        # Collecting a master runs its `finally` blocks and logs errors, so do it between tests.
        gc.disable()
        try:
            with pytest.MonkeyPatch.context() as monkeypatch:
                monkeypatch.setattr(globalLogPublisher, "_observers", [self._observe])
                yield self
            print(*self.lines, sep="\n")
            assert not self.failures, self.failures[0].getTraceback()
        finally:
            gc.collect(0)
            gc.enable()

    def _observe(self, event: LogEvent) -> None:
        if threading.get_ident() == self._thread and "metric" not in event:
            self.lines.append(formatEvent(event))
            self.failures += filter(None, [event.get("log_failure") or event.get("failure")])
