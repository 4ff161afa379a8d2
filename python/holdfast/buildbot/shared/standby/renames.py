"""Lets a scheduler that a deploy has renamed continue where the old name has ended.

A standby's *new* schedulers, which the active master lacks, have had a ledger since its start. If
the active master has *old* ones, which the standby lacks, the old ones count as the former names of
the new ones. The standby then marks as handled what all the old ones have finished. It does so all
the time, because their ledgers are deleted soon after their master's end.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

import sqlalchemy as sa
from buildbot.schedulers.timed import Timed
from twisted.internet import defer, task

from holdfast.buildbot.core.loops import spawn, wait_at_most
from holdfast.buildbot.core.timers import steady
from holdfast.buildbot.shared.database.ledger import Ledger
from holdfast.buildbot.shared.services.scheduler import Scheduler

if TYPE_CHECKING:
    from collections.abc import Collection

    from buildbot.master import BuildMaster

    from holdfast.buildbot.shared.database.role import View
    from holdfast.buildbot.shared.database.rows import Rows
    from holdfast.buildbot.shared.services.claims import Claims
    from holdfast.buildbot.shared.services.registry import Registry

WAIT_S = 10.0
"""How long each side of a handover waits for the old schedulers, in seconds. What they have not
finished by then is left to the new ones."""
PAUSE_S = 0.25


class Renames:
    """One master's part in continuing renamed schedulers."""

    def __init__(
        self, master: BuildMaster, registry: Registry, claims: Claims, ledgers: Rows
    ) -> None:
        self._master = master
        self._registry = registry
        self._claims = claims
        self._ledgers = ledgers
        self._active: int | None = None
        """The id of the last master that was seen in the role."""

    async def follow(self, view: View) -> None:
        """Advances the ledgers of the new schedulers as far as the old ones have come."""
        if view.active is not None:
            self._active = view.active.masterid
            await self._advance()

    async def take_over(self) -> None:
        """Follows the old schedulers until they stop, before this master claims the role."""
        clock = steady(self._master.reactor)
        until = clock.seconds() + WAIT_S
        while await self._advance() and clock.seconds() < until:
            await task.deferLater(clock, PAUSE_S)

    async def hand_over(self, view: View) -> None:
        """Brings the schedulers that the heir lacks to the newest change, so all end there."""

        async def catch_up(holder: Scheduler) -> None:
            async with holder.turn:
                await holder.catch_up()

        heirs = [self._schedulers_of(one.masterid) for one in view.members.values() if one.is_ready]
        working = [
            spawn(catch_up(one), f"feeding {one.service.name!r}")
            for one in self._claims.holders(Scheduler)
            if any(one.service.serviceid not in its for its in heirs)
        ]
        await wait_at_most(self._master.reactor, WAIT_S, defer.gatherResults(working))

    def _schedulers_of(self, masterid: int | None) -> frozenset[int]:
        configured = None if masterid is None else self._registry.by_master.get(masterid)
        return frozenset() if configured is None else configured.schedulers

    async def _advance(self) -> bool:
        """Returns whether an old scheduler still runs."""
        mine, its = self._schedulers_of(self._master.masterid), self._schedulers_of(self._active)
        if not (mine - its and its - mine):
            return False
        services = (one.service for one in self._claims.holders(Scheduler))
        # One with its own ``startService`` has not started here, and may have a timer.
        timed = mine - {one.serviceid for one in services if not _has_timer(one)}
        write = self._master.db.pool.do_with_transaction
        return bool(await write(self._write, mine - its, its - mine, timed))

    def _write(
        self, conn: sa.Connection, new: frozenset[int], old: frozenset[int], timed: Collection[int]
    ) -> bool:
        # In this order: a scheduler keeps a change for its timer, writes its ledger, and releases.
        owners = self._claims.schedulers.owners(conn)
        texts = {int(name): text for name, text in self._ledgers.all(conn).items()}
        former = [one for one in old if one in texts and owners.get(one) in (None, self._active)]
        if not former:
            return False
        done = [Ledger.parse(texts[one]) for one in former]
        for one in new.intersection(texts).difference(owners):
            text = self._after(conn, Ledger.parse(texts[one]), done, former * (one in timed)).text
            if text != texts[one]:
                self._ledgers.swap(conn, str(one), texts[one], text)
        return any(one in owners for one in former)

    def _after(
        self, conn: sa.Connection, ledger: Ledger, done: list[Ledger], timers: list[int]
    ) -> Ledger:
        """Returns a ledger advanced past the finished work.

        Changes that wait for these schedulers' timers stay open, and so do pending upstream
        buildsets.
        """
        model = self._master.db.model
        changeid, buildsets = model.changes.c.changeid, model.buildsets.c
        kept = model.scheduler_changes.c
        is_kept = sa.exists().where(kept.changeid == changeid, kept.schedulerid.in_(timers))
        for table, column, is_over in (
            ("changes", changeid, ~is_kept),
            ("buildsets", buildsets.id, buildsets.complete != 0),
        ):
            cursor = ledger.cursors[table]
            query = sa.select(column).where(column > cursor.floor, is_over).order_by(column)
            ids = cursor.open(conn.scalars(query).all())
            for id_ in sorted(set(ids).difference(*(x.cursors[table].open(ids) for x in done))):
                cursor = cursor.after(id_, int(time.time()))
            ledger = ledger.moved(table, cursor)
        return ledger


def _has_timer(service: Any) -> bool:
    return isinstance(service, Timed) or bool(getattr(service, "treeStableTimer", None))
