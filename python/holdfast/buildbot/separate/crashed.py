"""Takes over the work of masters that no longer use this master's database.

When Buildbot 4.3.0 cleans up after a master, it ends that master's builds with RETRY but leaves
their requests claimed: ``unclaimBuildRequests`` frees only the caller's own claims. They are built
again only if a master of the same name starts.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import sqlalchemy as sa

from holdfast.buildbot.core.activity import claim_now, running
from holdfast.buildbot.core.notes import note

if TYPE_CHECKING:
    from collections.abc import Mapping

    from buildbot.master import BuildMaster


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
        await master.data.rtypes.master._masterDeactivatedHousekeeping(masterid, name)
        await master.data.updates.masterStopped(name=name, masterid=masterid)
    for scheduler in running(master.scheduler_manager):
        claim_now(scheduler)
    freed = await master.db.pool.do(_thd_free_requests, master.db.model, master.masterid)
    if freed:
        note(f"build requests of inactive masters are free again: {len(freed):,}")
        # Notifies the builders.
        await master.data.rtypes.buildrequest.generateEvent(freed, "unclaimed")


def _thd_free_requests(conn: sa.Connection, model: Any, me: int) -> list[int]:
    """Frees the incomplete requests that inactive masters have claimed; returns their ids."""
    claims, requests = model.buildrequest_claims.c, model.buildrequests.c
    masters, builds = model.masters.c, model.builds.c
    # A starting master is not marked active yet, but may already be building.
    building = sa.select(builds.masterid).where(builds.complete_at.is_(None))
    gone = sa.select(masters.id).where(
        masters.active == 0, masters.id != me, masters.id.not_in(building)
    )
    incomplete = sa.select(requests.id).where(requests.complete == 0)
    is_orphan = sa.and_(claims.masterid.in_(gone), claims.brid.in_(incomplete))
    freed = [row.brid for row in conn.execute(sa.select(claims.brid).where(is_orphan))]
    if freed:
        conn.execute(model.buildrequest_claims.delete().where(is_orphan))
        conn.commit()
    return freed
