"""A reader of SQLite may rest only while the files show no write."""

from __future__ import annotations

from types import SimpleNamespace

import sqlalchemy as sa

from holdfast.buildbot.shared.database import sqlite_unchanged
from holdfast.buildbot.shared.database.sqlite_unchanged import SETTLE_S, Stillness


def test_reader_rests_after_one_read_of_settled_files(tmp_path, clock, monkeypatch):
    monkeypatch.setattr(sqlite_unchanged, "time", SimpleNamespace(monotonic=clock.seconds))
    stillness = Stillness(sa.create_engine(f"sqlite:///{tmp_path}/db"))
    for name, text, rests in [
        ("other", "", False),
        ("db", "a", True),
        ("db", "ab", True),
        ("db-wal", "commit", False),
        ("db-wal", "", True),
    ]:
        (tmp_path / name).write_text(text)
        assert [stillness.lasts() for _ in range(3)] == [False] * 3
        clock.advance(SETTLE_S)
        assert [stillness.lasts() for _ in range(2)] == [False, rests]
