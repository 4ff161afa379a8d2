"""The rows that say what each master has configured, and the bookkeeping that they keep alive.

A master's row outlives its process, so that changes and reports wait for a master that is down.
Bookkeeping that no row refers to is deleted.
"""

from __future__ import annotations

import json
import time
from dataclasses import dataclass, field, replace
from typing import Any, Optional

import sqlalchemy as sa

from holdfast.buildbot.shared.database.members import member_ids
from holdfast.buildbot.shared.database.rows import Rows
from holdfast.buildbot.shared.database.skipped import Subject

Filter = tuple[Optional[str], ...]

REPORTS_CLASS = "holdfast.buildbot.Reports"
"""Class of the objects that hold queued reports. They are named after the reporters."""
KEPT_S = 30 * 86_400
"""How long the row of a stopped master is kept, in seconds."""


@dataclass(frozen=True)
class Configured:
    """The configuration of one master, by ids."""

    schedulers: frozenset[int] = frozenset()
    sources: frozenset[int] = frozenset()
    reporters: frozenset[tuple[int, Filter]] = frozenset()
    """The object of each reporter, with each filter to which it subscribes."""
    destinations: frozenset[tuple[int, str]] = frozenset()
    """The objects of Buildbot's own reporters, each with a hash of where it sends its reports."""
    at: int = field(default=0, compare=False)
    is_first_run: bool = field(default=False, compare=False)
    """Whether the master's name has been started only once."""
    has_standby: bool = field(default=False, compare=False)
    """Whether the master has ``standby=True``."""

    @classmethod
    def parse(cls, text: str) -> Configured:
        """Reads :attr:`text`."""
        fields = json.loads(text)
        return cls(
            frozenset(fields["schedulers"]),
            frozenset(fields["sources"]),
            frozenset((objectid, tuple(filter_)) for objectid, filter_ in fields["reporters"]),
            frozenset((objectid, to) for objectid, to in fields.get("destinations", ())),
            fields["at"],
            fields.get("is_first_run", False),
            fields.get("has_standby", False),
        )

    @property
    def text(self) -> str:
        """The row's text."""
        fields = {
            "schedulers": sorted(self.schedulers),
            "sources": sorted(self.sources),
            "reporters": list(self.reporters),
            "destinations": sorted(self.destinations),
            "at": self.at,
            "is_first_run": self.is_first_run,
            "has_standby": self.has_standby,
        }
        return json.dumps(fields, separators=(",", ":"))

    def __or__(self, other: Configured) -> Configured:
        return Configured(
            self.schedulers | other.schedulers,
            self.sources | other.sources,
            self.reporters | other.reporters,
            self.destinations | other.destinations,
        )

    def __sub__(self, other: Configured) -> Configured:
        return Configured(
            self.schedulers - other.schedulers,
            self.sources - other.sources,
            self.reporters - other.reporters,
            self.destinations - other.destinations,
        )


@dataclass(frozen=True)
class Bookkeeping:
    """The rows that a pruning reads and deletes. The methods block."""

    db: Any
    configured: Rows
    """One row for each master, by its id."""
    members: Rows
    ledgers: Rows
    marks: Rows
    skipped: Rows

    def member_ids(self, conn: sa.Connection) -> set[int]:
        """Returns the masters that run, or that have died and are not taken over yet."""
        return member_ids(conn, self.members)

    def forget(self, conn: sa.Connection, masterid: int) -> None:
        """Deletes a master's row, and the bookkeeping that only this row refers to."""
        self.configured.delete(conn, str(masterid))
        self.prune(conn, Configured())

    def prune(self, conn: sa.Connection, dropped: Configured) -> None:
        """Deletes what no master has configured. A running master has just removed ``dropped``."""
        # Read before the rows of the masters, which each master writes first.
        ledgers, marks, skipped = (
            self.ledgers.all(conn),
            self.marks.all(conn),
            self.skipped.all(conn),
        )
        objects = self.db.model.objects.c
        reporters = set(
            conn.scalars(sa.select(objects.id).where(objects.class_name == REPORTS_CLASS))
        )
        wanted = self._prune_masters(conn, dropped)
        for schedulerid in set(map(int, ledgers)) - wanted.schedulers:
            self.ledgers.delete(conn, str(schedulerid))
        for name in skipped:
            if Subject.parse(name).schedulerid not in wanted.schedulers:
                self.skipped.delete(conn, name)
        for sourceid in {int(name.partition("/")[0]) for name in marks} - wanted.sources:
            self.marks.clear(conn, f"{sourceid}/")
        for objectid in reporters - {objectid for objectid, _ in wanted.reporters}:
            Rows(self.db, objectid).clear(conn)

    def _prune_masters(self, conn: sa.Connection, dropped: Configured) -> Configured:
        """Deletes old rows, and returns what the other masters have configured."""
        texts, members = self.configured.all(conn), self.member_ids(conn)
        wanted = Configured()
        for masterid in members.intersection(map(int, texts)):
            wanted |= Configured.parse(texts[str(masterid)])
        known = wanted | dropped
        # If the last running master drops a service, it is not kept for a spare or retired master.
        dropped -= wanted
        for name, text in texts.items():
            one = Configured.parse(text)
            if int(name) not in members and time.time() > one.at + KEPT_S:
                self.configured.swap(conn, name, text, None)
                continue
            # A reporter with another destination is another reporter.
            apart = {objectid for objectid, _ in (one - known).destinations}
            reporters = frozenset(x for x in dropped.reporters if x[0] not in apart)
            kept = one - replace(dropped, reporters=reporters)
            if kept != one:
                kept = replace(kept, at=one.at, has_standby=one.has_standby)
                self.configured.swap(conn, name, text, kept.text)
            wanted |= kept
        return wanted
