"""Cleans up after the earlier masters of a supervised directory, which ran under other names.

Buildbot cleans up only after a master's own name. The registry would keep changes and reports for a
twin's name, which no master may use again.

The active twin also lets a stock master clean up after it (:mod:`..database.stock_row`).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Callable

from holdfast.buildbot.core.loops import SWEEP_S, Loop
from holdfast.buildbot.core.notes import note
from holdfast.buildbot.shared.database import stock_row

if TYPE_CHECKING:
    import sqlalchemy as sa
    from buildbot.master import BuildMaster

    from holdfast.buildbot.core.supervision import Supervision
    from holdfast.buildbot.shared.database.configured import Bookkeeping
    from holdfast.buildbot.shared.failover.peers import Peers
    from holdfast.buildbot.shared.services.registry import Registry


class Twins:
    """Finds the earlier masters of this directory."""

    def __init__(
        self,
        master: BuildMaster,
        supervision: Supervision,
        books: Bookkeeping,
        registry: Registry,
        peers: Peers,
        is_active: Callable[[], bool],
    ) -> None:
        self._master = master
        self._supervision = supervision
        self._books = books
        self._registry = registry
        self._peers = peers
        self._is_active = is_active
        self._has_looked = False
        self._has_stock_row = False
        self.loop = Loop(master.reactor, "cleaning up after earlier masters", self._round, 0.5)

    async def _round(self) -> None:
        master, pool = self._master, self._master.db.pool
        # This master now has the site's ports, so no stock master runs in the directory.
        if master.masterHeartbeatService.parent is None:
            return
        if self._is_active() and not self._has_stock_row:
            table, home = master.db.model.masters, self._supervision.home
            await pool.do_with_transaction(stock_row.take, table, home, master.masterid)
            self._has_stock_row = True
        absent = self._registry.by_master.keys() - self._peers.by_id.keys() - {master.masterid}
        if self._has_looked and not absent:
            return
        members = await pool.do(self._books.member_ids)
        for other in await master.db.masters.getMasters():
            if other.id in members or not self._supervision.is_twin(other.name):
                continue
            # A stock master has run under this row, unless a twin has joined just now.
            if other.active and other.id not in await pool.do(self._books.member_ids):
                note("the last master of this directory has not stopped in order: cleaning up")
                await master.data.updates.masterStopped(name=other.name, masterid=other.id)
            if other.id in absent:
                await pool.do_with_transaction(self._forget, other.id)
                self._registry.loop.wake()
        self._has_looked, self.loop.period = True, SWEEP_S

    def _forget(self, conn: sa.Connection, masterid: int) -> None:
        # A master that has just started under this name writes its row again.
        if masterid not in self._books.member_ids(conn):
            self._books.forget(conn, masterid)
