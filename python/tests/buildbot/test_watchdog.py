"""A master keeps its change sources while it is busy, and not while it can do nothing (B7)."""

from __future__ import annotations

import contextlib
import sqlite3
import threading

import pytest

from tests.support.cluster import wait_until
from tests.support.scale import HANG, bound, scale

from .conftest import WATCHDOG
from .masters import IDLE_SOURCE, LEASE, now


@pytest.fixture(scope="module")
def pair_source(pair_source):
    return scale(pair_source, IDLE_SOURCE)


@contextlib.contextmanager
def blocked(master):
    """Has the reactor do nothing else meanwhile."""
    flag = master.path / "blocked"
    body = f"""
    import pathlib, time
    flag = pathlib.Path({str(flag)!r})
    flag.touch()
    while flag.exists():
        time.sleep(0.05)
    """
    asked = threading.Thread(target=master.ask, args=(body,))
    asked.start()
    try:
        wait_until(flag.exists, "the reactor does not block")
        yield
    finally:
        flag.unlink(missing_ok=True)
        asked.join()


# B7: the thread keeps the lease of a reactor that is busy for longer than that lease.
def test_busy_reactor_keeps_its_sources(pair):
    owner, other = pair.owner()
    at = now()
    assert owner.ask(f"import time; time.sleep({scale(2, 1.25) * LEASE})") is None
    pair.wait_poll(now(), master=owner)
    assert other.polls_since(at) == []


# B7: one that does nothing any more is followed, and begins nothing when it wakes up.
def test_dead_reactor_loses_its_sources(pair):
    owner, heir = pair.owner()
    owner.forget_log()
    at = now()
    with blocked(owner):
        taken = pair.wait_poll(at, master=heir)
    assert LEASE < taken - at <= bound(WATCHDOG + 1)
    owner.wait_log("is not owned by this master any more")
    pair.wait_poll(now(), master=heir)
    assert owner.polls_since(taken) == []


# B7: so is one whose own database does not answer; and it comes back when that does.
def test_hung_database_loses_its_sources(pair):
    for _ in range(2):
        owner, heir = pair.owner()
        owner.forget_log()
        at = now()
        with contextlib.closing(sqlite3.connect(owner.path / "state.sqlite", HANG)) as database:
            database.execute("BEGIN IMMEDIATE")
            taken = pair.wait_poll(at, master=heir)
            assert taken - at <= bound(WATCHDOG + 2)
            assert f"its database has not answered for {WATCHDOG:g} s" in owner.log()
            pair.wait_poll(now(), master=heir)
            assert owner.polls_since(taken) == []
        # The next time it is the heir.
        wait_until(lambda o=owner: "as master" in o.log()[o._log_from :], "it does not return")
