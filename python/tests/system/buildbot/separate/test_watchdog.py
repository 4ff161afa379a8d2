"""A busy master keeps its change sources, and an unresponsive one loses them."""

# guarantee: polling-fails-over

from __future__ import annotations

import contextlib
import sqlite3
import threading

import pytest

from tests.support.buildbot.masters import IDLE_SOURCE, LEASE, now
from tests.support.buildbot.pair import WATCHDOG
from tests.support.cluster import wait_until
from tests.support.scale import HANG, bound, scale


@pytest.fixture(scope="module")
def pair_source(pair_source):
    return scale(pair_source, IDLE_SOURCE)


@contextlib.contextmanager
def blocked(master):
    """Blocks the reactor for the duration."""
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


# The renewal thread keeps the lease alive while the reactor is busy for longer than the lease.
# guarantee: polling-fails-over
def test_busy_reactor_keeps_its_sources(pair):
    owner, other = pair.owner()
    at = now()
    assert owner.ask(f"import time; time.sleep({scale(2, 1.25) * LEASE})") is None
    pair.wait_poll(now(), master=owner)
    assert other.polls_since(at) == []


# A hung master is replaced, and starts nothing when it wakes up.
# guarantee: polling-fails-over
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


# So is a master whose database does not answer. It returns when the database does.
# guarantee: polling-fails-over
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
        # In the next round, it is the heir.
        wait_until(lambda o=owner: "as master" in o.log()[o._log_from :], "it does not return")
