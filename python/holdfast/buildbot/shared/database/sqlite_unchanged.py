"""Tells from the files of an SQLite database that nobody has written to it.

Buildbot opens a connection for each query, so polling costs an idle site most of its processor
time. The last connection to close moves the log into the main file, and deletes it:
https://sqlite.org/wal.html#the_wal_file. Buildbot's heartbeat changes the files at least once a
minute.
"""

from __future__ import annotations

import os
import time
from typing import Any

SETTLE_S = 2.5
"""Longer than the coarsest time stamps of a file system, in seconds."""


class Stillness:
    """Serves one reader, which goes on reading for ``settle_s`` seconds after each write."""

    def __init__(self, engine: Any, settle_s: float = SETTLE_S) -> None:
        is_file = engine.dialect.name == "sqlite" and engine.url.database
        self._path = os.path.realpath(engine.url.database) if is_file else None
        self._settle_s = settle_s
        self._seen: tuple[int, ...] | None = None
        self._since = 0.0
        self._is_settled = False

    def lasts(self) -> bool:
        """Whether the reader's last result still holds. If not, the reader must read now."""
        seen, now = self._look(), time.monotonic()
        if seen is None or seen != self._seen:
            self._seen, self._since, self._is_settled = seen, now, False
            return False
        was_settled, self._is_settled = self._is_settled, now >= self._since + self._settle_s
        return was_settled

    def _look(self) -> tuple[int, ...] | None:
        if self._path is None:
            return None
        # In this order, because a commit moves from the log to the main file.
        log, main = _stat(f"{self._path}-wal"), _stat(self._path)
        if main is None or (log is not None and log.st_size):
            return None
        return main.st_ino, main.st_size, main.st_mtime_ns, main.st_ctime_ns


def _stat(path: str) -> os.stat_result | None:
    try:
        return os.stat(path)
    except OSError:
        return None
