"""Steps of the wall clock, and the stillness of a database."""

from __future__ import annotations

import contextlib
import sqlite3
from types import SimpleNamespace

import pytest
import sqlalchemy as sa

from holdfast.buildbot.core import timers, watchdog
from holdfast.buildbot.shared.database import sqlite_unchanged

from ..edges import Reactor


@pytest.mark.parametrize("step_s", [-300, 300])
def test_timer_keeps_its_time_when_the_clock_is_set(monkeypatch, step_s):
    reactor, now, fired = Reactor(), 0, []
    monkeypatch.setattr(timers, "time", SimpleNamespace(monotonic=lambda: now))
    clock = timers.SteadyClock(reactor)
    clock.callLater(5, lambda: fired.append(now))
    cancelled = clock.callLater(4, fired.append, "cancelled")
    reactor.advance(step_s)
    cancelled.cancel()
    while now < 10:
        now += 1
        clock.look()
        reactor.advance(1)
    assert fired == [5]


@pytest.mark.parametrize("is_blocked", [False, True])
def test_watchdog_judges_only_the_reactor_while_the_clock_goes_back(monkeypatch, is_blocked):
    reactor, slept, bites, notes = Reactor(), [], [], []
    monkeypatch.setattr(watchdog, "note", notes.append)
    dog = watchdog.Watchdog(reactor, 60, lambda: bites.append(sum(slept)))

    def sleep(seconds):
        slept.append(seconds)
        if not is_blocked:
            reactor.advance(0), reactor.advance(-300)
        if sum(slept) > 66:
            dog.stop()

    monkeypatch.setattr(watchdog, "time", SimpleNamespace(sleep=sleep))
    in_place = SimpleNamespace(Thread=lambda target, **_: SimpleNamespace(start=target))
    monkeypatch.setattr(watchdog, "threading", in_place)
    dog.start()
    assert bites == [60, 66] * is_blocked
    assert ["setting watchdog" in x and "dog.start()" in x for x in notes] == [True] * is_blocked


def test_reader_rests_only_after_a_late_read_and_never_beside_a_log(tmp_path, monkeypatch):
    seconds = iter(range(0, 100, 2))
    monkeypatch.setattr(sqlite_unchanged, "time", SimpleNamespace(monotonic=lambda: next(seconds)))
    (tmp_path / "link").symlink_to("db")
    still = sqlite_unchanged.Stillness(sa.create_engine(f"sqlite:///{tmp_path}/link"))
    for table in "ab":
        with contextlib.closing(sqlite3.connect(tmp_path / "link")) as db:
            db.executescript(f"PRAGMA journal_mode = wal; CREATE TABLE {table} (x)")
            assert [still.lasts() for _ in range(5)] == [False] * 5
        assert [still.lasts() for _ in range(5)] == [False, False, False, True, True]
