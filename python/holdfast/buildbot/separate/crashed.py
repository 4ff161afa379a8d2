"""Takes over the work of masters that no longer use this master's database."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import sqlalchemy as sa

from holdfast.buildbot import adapter
from holdfast.buildbot.adapter.activity import claim_now, running
from holdfast.buildbot.core import requests
from holdfast.buildbot.core.notes import note
from holdfast.buildbot.core.unfinished import unfinished

if TYPE_CHECKING:
    from collections.abc import Mapping

    from buildbot.master import BuildMaster

USE_MAX_S = 86_400
"""A master's requests stay unbuilt if the database was used without it for this many seconds. Stock
Buildbot never builds them, and they might deploy something that is long outdated.
"""
RECENT_S = 600
"""Use within so many seconds of now, or of the last heartbeat, may border on a downtime."""
LISTED_MAX = 100
"""The most requests that a line of the log names."""


async def replace(master: BuildMaster, crashed: Mapping[int, str]) -> None:
    """Takes over the schedulers and build requests of crashed and inactive masters.

    Otherwise the changes that this master is about to find would not be built: Buildbot waits 10
    minutes before it considers a master dead, and up to 5 before it claims schedulers.

    Database errors propagate. A later call completes an interrupted one.

    Args:
        master: the only master that uses the database.
        crashed: the names of masters that are still marked active, by id.
    """
    for masterid, name in crashed.items():
        note(f"{name} has crashed: this master takes over its schedulers and build requests")
        # masterStopped marks the master inactive before it cleans up, and never cleans up twice.
        await adapter.master.end_builds_of(master, masterid, name)
        await master.data.updates.masterStopped(name=name, masterid=masterid)
    for scheduler in running(master.scheduler_manager):
        claim_now(scheduler)
    for masterid in await master.db.pool.do(_thd_claimants, master.db.model, master.masterid):
        until = int(master.reactor.seconds()) - RECENT_S
        if await master.db.pool.do(_thd_use_after, master.db.model, masterid, until) > USE_MAX_S:
            await _let_rest(master, masterid)
            continue
        unbuilt = await requests.settle(master, masterid)
        await requests.free(master, masterid, unbuilt)
        note(f"build requests of inactive masters are free again: {len(unbuilt):,}")


async def _let_rest(master: BuildMaster, masterid: int) -> None:
    claimant = await master.db.masters.getMaster(masterid)
    found = await master.db.buildrequests.getBuildRequests(complete=False, claimed=masterid)
    ids = sorted({one.buildrequestid for one in found})
    listed = ", ".join(map(str, ids[:LISTED_MAX])) + (", ..." if len(ids) > LISTED_MAX else "")
    note(
        f"old build requests of {claimant.name} are not built, because this database was used for "
        f"over a day without that master: {listed}. To build request N, stop this master, run "
        "`DELETE FROM buildrequest_claims WHERE brid = N` in its database, and start it"
    )


def _thd_use_after(conn: sa.Connection, model: Any, masterid: int, until: int) -> int:
    """Returns the seconds from the first to the last sign of use since a master's heartbeat."""
    masters = model.masters.c
    since = _thd_last_seen(conn, model, masterid)
    times: list[int] = []
    for at in (masters.last_active, model.buildsets.c.submitted_at, model.builds.c.started_at):
        # The master itself may have worked until its next heartbeat was due.
        is_later = at.between(since + RECENT_S, until)
        ends = conn.execute(sa.select(sa.func.min(at), sa.func.max(at)).where(is_later)).one()
        times.extend(one for one in ends if one is not None)
    return max(times) - min(times) if times else 0


def _thd_last_seen(conn: sa.Connection, model: Any, masterid: int) -> int:
    """Returns a master's last sign of life. ``upgrade-master`` sets all heartbeats to 0."""
    masters, claims, builds = model.masters.c, model.buildrequest_claims.c, model.builds.c
    signs = (
        (masters.id, masters.last_active),
        (claims.masterid, claims.claimed_at),
        (builds.masterid, builds.started_at),
    )
    newest = (sa.select(sa.func.max(at)).where(who == masterid) for who, at in signs)
    return max(int(conn.scalar(query) or 0) for query in newest)


def _thd_claimants(conn: sa.Connection, model: Any, me: int) -> list[int]:
    """Returns the ids of the inactive masters that have claimed an incomplete request."""
    claims, requested = model.buildrequest_claims.c, model.buildrequests.c
    masters, builds = model.masters.c, model.builds.c
    # A starting master is not marked active yet, but may already be building.
    building = sa.select(builds.masterid).where(builds.complete_at.is_(None))
    gone = sa.select(masters.id).where(
        masters.active == 0, masters.id != me, masters.id.not_in(building)
    )
    incomplete = sa.select(requested.id).where(unfinished(model.buildrequests))
    is_orphan = sa.and_(claims.masterid.in_(gone), claims.brid.in_(incomplete))
    return list(conn.scalars(sa.select(claims.masterid).where(is_orphan).distinct()))
