"""Records this master's schedulers, change sources and reporters, and reads the others'."""

from __future__ import annotations

import time
from dataclasses import replace
from typing import TYPE_CHECKING

from holdfast.buildbot.core.loops import Loop
from holdfast.buildbot.core.notes import note
from holdfast.buildbot.shared.database.configured import Bookkeeping, Configured, Filter
from holdfast.buildbot.shared.database.scope import patiently
from holdfast.buildbot.shared.services import succession

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from buildbot.master import BuildMaster

CHANGED = ("holdfast", "wants", "changed")
"""The message announcing that a master has written its row."""
RENEWAL_S = 3600


class Registry:
    """This master's row, and a copy of all rows.

    Args:
        master: the master.
        books: has the rows.
        known: the names of all masters in the database before this one started, by id.
        is_silent: whether the member with an id has stopped beating.
        is_partner: whether a master is known to be no predecessor, and is expected back.
        has_standby: whether this master has ``standby=True``.
    """

    def __init__(
        self,
        master: BuildMaster,
        books: Bookkeeping,
        known: Mapping[int, str],
        is_silent: Callable[[int], bool],
        is_partner: Callable[[int], bool],
        *,
        has_standby: bool,
    ) -> None:
        self._has_standby = has_standby
        self._master = master
        self._books = books
        self._rows = books.configured
        self._is_silent = is_silent
        self._is_partner = is_partner
        self._is_first_run = master.name not in known.values()
        self._candidates = succession.candidates(master.name, known)
        self._predecessors: set[int] = set()
        """The masters that this one replaces when they stop."""
        self._configured_at: float | None = None
        self.by_master: dict[int, Configured] = {}
        self.reporters: frozenset[tuple[int, Filter]] = frozenset()
        """All subscriptions of all masters."""
        self.destinations: frozenset[tuple[int, Filter, str]] = frozenset()
        """The subscriptions that have a destination. A master with a standby stands in for its
        partners whatever they have configured, so it leaves theirs out."""
        self._mine = Configured()
        self._written = Configured()
        self._texts: dict[str, str] = {}
        self._dropped: Configured | None = None
        """The entries removed since the last pruning; None if no configuration was applied."""
        self.loop = Loop(master.reactor, "reading the other masters' reporters", self.exchange)

    async def load(self) -> None:
        """Reads all rows. This master's last row stays valid until :meth:`replace`."""
        await self.read()
        self._mine = self.by_master.get(self._master.masterid, Configured())

    def add(self, more: Configured) -> None:
        """Adds to this master's row."""
        self._set(self._mine | more)

    def has(self, some: Configured) -> bool:
        """Whether this master's row has these entries."""
        return some - self._mine == Configured()

    def replace(self, wanted: Configured) -> None:
        """Replaces this master's row, after a configuration was applied."""
        self._dropped = (self._mine | (self._dropped or Configured())) - wanted
        if self._configured_at is None:
            self._configured_at = time.monotonic()
            rows = {id_: row for id_, row in self.by_master.items() if id_ in self._candidates}
            self._predecessors = succession.predecessors(wanted, rows)
        self._set(wanted)

    async def exchange(self) -> None:
        """Writes this master's row if it has changed, and reads all rows."""
        pool, me, now = self._master.db.pool, self._master.masterid, int(time.time())
        mine = replace(
            self._mine, at=now, is_first_run=self._is_first_run, has_standby=self._has_standby
        )
        dropped, self._dropped = self._dropped, None
        is_old = now > self._written.at + RENEWAL_S
        # The row is missing if a successor took this master for dead.
        if is_old or mine != self._written or me not in self.by_master:
            await pool.do_with_transaction(self._rows.put, str(me), mine.text)
            self._written = mine
            self._master.mq.produce(CHANGED, {})
        if is_old or dropped is not None:
            await patiently(pool.do_with_transaction, self._books.prune, dropped or Configured())
        await self.read()
        if self._predecessors and self._mine == self._written:
            await self._replace_predecessors()

    async def read(self) -> None:
        """Reads all rows."""
        texts = await self._master.db.pool.do(self._rows.all)
        if texts != self._texts:
            self._texts = texts
            self.by_master = {
                int(masterid): Configured.parse(text) for masterid, text in texts.items()
            }
            self._index()

    async def _replace_predecessors(self) -> None:
        assert self._configured_at is not None, "the configuration decides who they are"
        pool = self._master.db.pool
        members = await pool.do(self._books.member_ids)
        for masterid in sorted(self._predecessors):
            row = None if self._is_partner(masterid) else self.by_master.get(masterid)
            if row is None or time.monotonic() > self._configured_at + succession.overlap_s(row):
                self._predecessors.discard(masterid)
            elif masterid not in members or self._is_silent(masterid):
                await pool.do_with_transaction(self._rows.delete, str(masterid))
                self._predecessors.discard(masterid)
                note(f"this master replaces {self._candidates[masterid]}")
                # Stop queueing its reports before the next round deletes them.
                self._master.mq.produce(CHANGED, {})
                await patiently(self.read)
                self._dropped = (row - self._mine) | (self._dropped or Configured())
                self.loop.wake()

    def _set(self, mine: Configured) -> None:
        self._mine = mine
        self._index()
        self.loop.wake()

    def _index(self) -> None:
        me = self._master.masterid
        others = [wanted for id_, wanted in self.by_master.items() if id_ != me]
        self.reporters = self._mine.reporters.union(*(one.reporters for one in others))
        apart = (one for one in others if not (one.has_standby and self._has_standby))
        self.destinations = frozenset(
            (objectid, filter_, to)
            for one in (self._mine, *apart)
            for objectid, to in one.destinations
            for subscriber, filter_ in one.reporters
            if subscriber == objectid
        )
