"""Kills, freezes and restarts under a hook a second, and a site whose node fails."""

# guarantee: drop-in-supervisor

from __future__ import annotations

import contextlib
import os
import signal
import sqlite3
import subprocess
import sys
import time
from concurrent import futures

import pytest

from tests.support.cluster import wait_until
from tests.support.scale import bound, is_timed, report, scale, summary

from .rig import RETRY, SUCCESS, Hooks, is_running

FREEZING = """
import signal, sqlalchemy as sa
from buildbot.process.buildstep import BuildStep

class FreezeInAWrite(BuildStep):
    async def run(self):
        def freeze(conn):
            conn.execute(sa.text("UPDATE builders SET description = 'uncommitted'"))
            os.kill(os.getpid(), signal.SIGSTOP)

        if not os.path.exists('frozen'):
            open('frozen', 'w').close()
            await self.master.db.pool.do(freeze)
        return 0

builder('freeze', 'w2', FreezeInAWrite())
"""
LOCKED = """
builder('locked', 'w2', steps.ShellCommand(command='true'),
        locks=[util.HoldfastLock('lock').access('exclusive')])
"""
KEEPING_READERS_OUT = """
import fcntl, sqlite3, sys

database = sqlite3.connect(sys.argv[1], 60)
database.execute('SELECT * FROM masters').fetchall()
index = open(sys.argv[1] + '-shm', 'r+b')
fcntl.lockf(index, fcntl.LOCK_EX, 5, 123)
print('locked', flush=True), sys.stdin.read()
"""
"""Takes the five read locks of SQLite's WAL-index: https://sqlite.org/walformat.html#wal_locks"""


@contextlib.contextmanager
def running(new_rig, server=None):
    with new_rig(server=server, config=FREEZING if server else FREEZING + LOCKED) as made:
        made.database = type(server).__name__ if server else "SQLite"
        made.run("start")
        made.start_workers("w", "w2")
        yield made


@pytest.fixture(scope="module")
def rig(new_rig):
    with running(new_rig) as made:
        yield made


def seconds_until_the_role_moves(rig, fault):
    rig.wait_healthy()
    before, began = rig.active(), time.monotonic()
    fault(before)
    rig.active(but=before)
    return time.monotonic() - began


def kill(pid):
    os.kill(pid, signal.SIGKILL)


def freeze(pid):
    os.kill(pid, signal.SIGSTOP)


def test_kills_and_freezes_refuse_no_connection_and_lose_no_change(rig):
    freezes = [*scale([freeze], []), lambda _: rig.hook("freeze")]
    with Hooks(rig) as hooks:
        killed = [seconds_until_the_role_moves(rig, kill) for _ in range(scale(5, 1))]
        frozen = [seconds_until_the_role_moves(rig, fault) for fault in freezes]
        hooks.wait_for_next()
    assert not any(isinstance(one, ConnectionRefusedError) for one in hooks.failed)
    # Only a request in the hands of the dying master may fail.
    assert len(hooks.failed) <= len(killed + frozen) * (1 if is_timed() else Hooks.BACKLOG_MAX)
    rig.assert_scheduled_once(hooks.accepted)
    assert rig.query("SELECT id FROM builders WHERE description = 'uncommitted'") == []
    report(f"supervisor, {rig.database}: role moves after a kill", summary(killed))
    report(f"supervisor, {rig.database}: role moves after a freeze", summary(frozen))
    report(
        f"supervisor, {rig.database}: hooks under faults",
        f"{len(hooks.accepted)} accepted and scheduled once, {len(hooks.failed)} failed",
    )
    assert max(killed) < bound(3)
    assert max(frozen) < bound(30)


@pytest.mark.full
def test_restarts_retry_no_build_and_fail_no_hook(rig):
    retries = "SELECT id FROM builds WHERE results = 5"
    before = rig.query(retries)
    with Hooks(rig) as hooks:
        for _ in range(5):
            rig.wait_healthy()
            rig.begin_long_build()
            rig.run("restart")
            (rig.path / "go").touch()
        rig.wait_healthy()
    assert hooks.failed == []
    rig.assert_scheduled_once(hooks.accepted)
    assert rig.query(retries) == before
    report(f"supervisor, {rig.database}: hooks during 5 restarts", summary(hooks.seconds))


@pytest.mark.full
def test_the_same_on_a_database_server(new_rig, server):
    with running(new_rig, server) as rig:
        test_kills_and_freezes_refuse_no_connection_and_lose_no_change(rig)
        test_restarts_retry_no_build_and_fail_no_hook(rig)


def test_long_write_of_another_program_moves_no_role_and_loses_no_change(rig):
    rig.wait_healthy()
    waiting = "repeating a database call"
    masters, told = rig.status()["masters"], rig.log().count(waiting)
    with Hooks(rig) as hooks:
        with contextlib.closing(sqlite3.connect(rig.directory / "state.sqlite", 60)) as other:
            other.execute("BEGIN IMMEDIATE")
            # The line is logged at most every ten seconds.
            wait_until(lambda: rig.log().count(waiting) > told + 1, "a lease has passed")
            time.sleep(scale(30, 0))
        hooks.wait_for_next()
    assert hooks.failed == []
    rig.assert_scheduled_once(hooks.accepted)
    assert [(one["pid"], one["role"]) for one in rig.status()["masters"]] == [
        (one["pid"], one["role"]) for one in masters
    ]


def test_reads_wait_for_a_process_that_froze_inside_sqlite(rig):
    """SQLite gives such a read up after 10 s, and a frozen standby is killed only after 20 s."""
    rig.wait_healthy()
    file = rig.directory / "state.sqlite"
    command = [sys.executable, "-c", KEEPING_READERS_OUT, file]
    with futures.ThreadPoolExecutor() as pool:
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as frozen:
            assert frozen.stdout.readline() == b"locked\n"
            page = pool.submit(rig.get, "api/v2/builders")
            rows = pool.submit(rig.query, "SELECT name FROM builders")
            refusal = pytest.raises(sqlite3.OperationalError, match="locking protocol")
            with contextlib.closing(sqlite3.connect(file, 60)) as other, refusal:
                other.execute("SELECT name FROM builders")
            futures.wait([page, rows], timeout=1)
        assert "quick" in page.result()
        assert ("quick",) in rows.result()


@pytest.mark.parametrize("fault", scale([freeze, kill], [freeze]))
def test_site_builds_and_fails_over_without_its_node(rig, fault):
    rig.wait_healthy()
    history, node = rig.results("long"), rig.status()["node"]["pid"]
    command = rig.begin_long_build()
    fault(node)
    seconds = seconds_until_the_role_moves(rig, kill)
    wait_until(lambda: not is_running(command), "the worker ends the first try")
    (rig.path / "go").touch()
    rig.wait_results("long", [*history, RETRY, SUCCESS])
    assert seconds < bound(3)
    wait_until(lambda: rig.status()["node"]["pid"] not in (node, None), rig.status)


def test_node_that_cannot_start_is_replaced_by_an_empty_one(rig):
    node = wait_until(lambda: (one := rig.status()["node"])["pid"] and one, rig.status)
    identity = rig.directory / ".holdfast/node/IDENTITY"
    wait_until(identity.exists, "the node has formed its cluster")
    identity.write_text("damaged")
    kill(node["pid"])
    wait_until(lambda: rig.status()["node"]["endpoint"] != node["endpoint"], rig.status)
    rig.hook("locked")
    rig.wait_results("locked", [SUCCESS])
    wait_until(lambda: rig.status()["warnings"] == [], rig.status)
