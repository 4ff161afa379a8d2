"""Records which schedulers, change sources and reporters each master has configured.

A master's row outlives its process, so that changes and reports wait for a master that is down.
Bookkeeping that no row refers to is deleted.
"""

from __future__ import annotations

import json
import time
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Optional

import sqlalchemy as sa

from holdfast.buildbot.core.loops import Loop
from holdfast.buildbot.shared.database.rows import Rows

if TYPE_CHECKING:
    from buildbot.master import BuildMaster

    from holdfast.buildbot.shared.database.feed import Feed
    from holdfast.buildbot.shared.database.members import Membership

Filter = tuple[Optional[str], ...]

CHANGED = ("holdfast", "wants", "changed")
"""The message announcing that a master has written its row."""
REPORTS_CLASS = "holdfast.buildbot.Reports"
"""Class of the objects that hold queued reports. They are named after the reporters."""
KEPT_S = 30 * 86_400
"""How long the row of a stopped master is kept, in seconds."""
RENEWAL_S = 3600


@dataclass(frozen=True)
class Configured:
    """The configuration of one master, by ids."""

    schedulers: frozenset[int] = frozenset()
    sources: frozenset[int] = frozenset()
    reporters: frozenset[tuple[int, Filter]] = frozenset()
    """The object of each reporter, with each filter to which it subscribes."""
    at: int = field(default=0, compare=False)

    def __or__(self, other: Configured) -> Configured:
        return Configured(
            self.schedulers | other.schedulers,
            self.sources | other.sources,
            self.reporters | other.reporters,
        )

    def __sub__(self, other: Configured) -> Configured:
        return Configured(
            self.schedulers - other.schedulers,
            self.sources - other.sources,
            self.reporters - other.reporters,
        )


class Registry:
    """This master's row, and a copy of all rows.

    Args:
        master: the master.
        rows: one for each master, by its id.
        feed: has the ledgers of schedulers.
        marks: the marks of change sources.
        membership: knows which masters run.
    """

    def __init__(
        self, master: BuildMaster, rows: Rows, feed: Feed, marks: Rows, membership: Membership
    ) -> None:
        self._membership = membership
        self._master = master
        self._rows = rows
        self._feed = feed
        self._marks = marks
        self.by_master: dict[int, Configured] = {}
        self.reporters: frozenset[tuple[int, Filter]] = frozenset()
        """All subscriptions of all masters."""
        self._mine = Configured()
        self._written = Configured()
        self._texts: dict[str, str] = {}
        self._dropped: Configured | None = None
        """The entries removed since the last pruning; None if no configuration was applied."""
        self.loop = Loop(master.reactor, "reading the other masters' reporters", self.exchange)

    async def load(self) -> None:
        """Reads all rows. This master's last row stays valid until :meth:`replace`."""
        await self._read()
        self._mine = self.by_master.get(self._master.masterid, Configured())

    def add(self, more: Configured) -> None:
        """Adds to this master's row."""
        self._set(self._mine | more)

    def replace(self, wanted: Configured) -> None:
        """Replaces this master's row, after a configuration was applied."""
        self._dropped = (self._mine | (self._dropped or Configured())) - wanted
        self._set(wanted)

    async def leave(self) -> None:
        """Deletes this master's row, because the plug-in is removed."""
        await self.loop.stop()
        pool = self._master.db.pool
        await pool.do_with_transaction(self._rows.delete, str(self._master.masterid))
        await pool.do_with_transaction(self._prune, Configured())

    async def exchange(self) -> None:
        """Writes this master's row if it has changed, and reads all rows."""
        pool, mine, now = self._master.db.pool, self._mine, int(time.time())
        dropped, self._dropped = self._dropped, None
        is_old = now > self._written.at + RENEWAL_S
        if is_old or mine != self._written:
            text = _text(mine, now)
            await pool.do_with_transaction(self._rows.put, str(self._master.masterid), text)
            self._written = _parse(text)
            self._master.mq.produce(CHANGED, {})
        if is_old or dropped is not None:
            await pool.do_with_transaction(self._prune, dropped or Configured())
        await self._read()

    def _set(self, mine: Configured) -> None:
        self._mine = mine
        self._index()
        self.loop.wake()

    async def _read(self) -> None:
        texts = await self._master.db.pool.do(self._rows.all)
        if texts != self._texts:
            self._texts = texts
            self.by_master = {int(masterid): _parse(text) for masterid, text in texts.items()}
            self._index()

    def _index(self) -> None:
        me = self._master.masterid
        others = (wanted.reporters for id_, wanted in self.by_master.items() if id_ != me)
        self.reporters = self._mine.reporters.union(*others)

    def _prune(self, conn: sa.Connection, dropped: Configured) -> None:
        # Read before the rows of the masters, which each master writes first.
        ledgers, marks = self._feed.ledgers.all(conn), self._marks.all(conn)
        db = self._master.db
        objects = db.model.objects.c
        reporters = set(
            conn.scalars(sa.select(objects.id).where(objects.class_name == REPORTS_CLASS))
        )
        wanted = self._prune_masters(conn, dropped)
        for schedulerid in set(map(int, ledgers)) - wanted.schedulers:
            self._feed.ledgers.delete(conn, str(schedulerid))
        for sourceid in {int(name.partition("/")[0]) for name in marks} - wanted.sources:
            self._marks.clear(conn, f"{sourceid}/")
        for objectid in reporters - {objectid for objectid, _ in wanted.reporters}:
            Rows(db, objectid).clear(conn)

    def _prune_masters(self, conn: sa.Connection, dropped: Configured) -> Configured:
        """Deletes old rows, and returns what the other masters have configured."""
        texts, members = self._rows.all(conn), self._membership.ids(conn)
        wanted = Configured()
        for masterid in members.intersection(map(int, texts)):
            wanted |= _parse(texts[str(masterid)])
        # If the last running master drops a service, it is not kept for a spare or retired master.
        dropped -= wanted
        for name, text in texts.items():
            one = _parse(text)
            if int(name) not in members and time.time() > one.at + KEPT_S:
                self._rows.swap(conn, name, text, None)
                continue
            if one - dropped != one:
                self._rows.swap(conn, name, text, _text(one - dropped, one.at))
            wanted |= one - dropped
        return wanted


def _text(wanted: Configured, at: int) -> str:
    fields = {
        "schedulers": sorted(wanted.schedulers),
        "sources": sorted(wanted.sources),
        "reporters": list(wanted.reporters),
        "at": at,
    }
    return json.dumps(fields, separators=(",", ":"))


def _parse(text: str) -> Configured:
    fields = json.loads(text)
    reporters = frozenset((objectid, tuple(filter_)) for objectid, filter_ in fields["reporters"])
    return Configured(
        frozenset(fields["schedulers"]), frozenset(fields["sources"]), reporters, fields["at"]
    )
