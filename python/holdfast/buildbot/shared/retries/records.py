"""Stores how far the latest build of a request has come.

A record is a small head, and the build's progress in as many rows as it needs. One transaction
writes them all. A record is deleted within a minute of the end of its request.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any, NamedTuple

import sqlalchemy as sa

if TYPE_CHECKING:
    from holdfast.buildbot.shared.database.rows import Rows

VERSION = 2
"""Release 0.4.0 wrote version 1. It had other hashes, and took every step for repeatable."""
PROGRESS_BYTES_MAX = 1_000_000
"""The progress is written again after each step, so its size is limited."""


class Unsafe(Exception):
    """A retry must start from its first step. The message tells users why."""


class Record(NamedTuple):
    """The record of one request."""

    buildid: int
    obstacle: str | None
    """Why the build cannot be resumed; None if it can."""
    progress: str = ""
    """A result of :func:`encode`; empty if there is an obstacle."""
    is_cut_off: bool = False
    """Whether the build ended because its master had lost the connection to the worker."""


def encode(progress: dict[str, Any]) -> str:
    """Returns the text to store, or raises :class:`Unsafe`."""
    text = json.dumps(progress)
    if len(text) > PROGRESS_BYTES_MAX:
        raise Unsafe(f"its record needs {len(text):,} bytes; the limit is {PROGRESS_BYTES_MAX:,}")
    return text


class Records:
    """The records of all requests. The methods block, and run in the caller's transaction."""

    def __init__(self, model: Any, rows: Rows) -> None:
        self._model = model
        self._rows = rows

    def write(self, conn: sa.Connection, request: int, record: Record) -> None:
        """Replaces the record of a request."""
        head = {"version": VERSION, "build": record.buildid, "obstacle": record.obstacle}
        head["is_cut_off"] = record.is_cut_off
        self._rows.put(conn, f"head/{request}", json.dumps(head))
        self._rows.put_long(conn, f"part/{request}/", record.progress)

    def read(self, conn: sa.Connection, request: int) -> Record | None:
        """Returns the record of a request that this master has claimed."""
        head = self._rows.get(conn, f"head/{request}")
        if head is None:
            return None
        return _decode(head)._replace(progress=self._rows.get_long(conn, f"part/{request}/"))

    def heads(self, conn: sa.Connection) -> dict[int, Record]:
        """Returns all records without their progress, by request."""
        texts = self._rows.all(conn, "head/")
        return {int(name.removeprefix("head/")): _decode(text) for name, text in texts.items()}

    def prune(self, conn: sa.Connection) -> int:
        """Deletes the records of requests that have ended; returns how many others there are."""
        requests, recorded = self._model.buildrequests.c, set(self.heads(conn))
        query = sa.select(requests.id).where(requests.id.in_(recorded), requests.complete == 0)
        needed = set(conn.scalars(query)) if recorded else set()
        for request in sorted(recorded - needed):
            self._rows.delete(conn, f"head/{request}")
            self._rows.clear(conn, f"part/{request}/")
        return len(needed)


def _decode(text: str) -> Record:
    head = json.loads(text)
    if head["version"] != VERSION:
        release = "an earlier" if head["version"] < VERSION else "a later"
        return Record(head["build"], f"{release} release of Holdfast has recorded it")
    return Record(head["build"], head["obstacle"], is_cut_off=head["is_cut_off"])
