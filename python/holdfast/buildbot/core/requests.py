"""Finds the waiting build requests, and frees those of a master that has stopped or died.

When Buildbot 4.3.0 cleans up after a master, it ends that master's builds with RETRY but leaves
their requests claimed: ``unclaimBuildRequests`` frees only the caller's own claims.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import sqlalchemy as sa
from buildbot.process.results import RETRY

from holdfast.buildbot import adapter

if TYPE_CHECKING:
    from buildbot.master import BuildMaster


def queues(conn: sa.Connection, model: Any) -> dict[str, tuple[float, ...]]:
    """Returns the builders that have unclaimed requests, with Buildbot's sort key. Blocks."""
    requests, claims = model.buildrequests.c, model.buildrequest_claims.c
    builders = model.builders.c
    query = sa.select(
        builders.name, sa.func.max(requests.priority), sa.func.min(requests.submitted_at)
    ).where(
        requests.builderid == builders.id,
        requests.complete == 0,
        ~sa.exists().where(claims.brid == requests.id),
    )
    rows = conn.execute(query.group_by(builders.id, builders.name))
    return {name: (-priority, since) for name, priority, since in rows}


async def settle(master: BuildMaster, masterid: int) -> list[int]:
    """Completes the requests that a master has built; returns its other requests."""
    unbuilt = []
    for request in await master.db.buildrequests.getBuildRequests(complete=False, claimed=masterid):
        builds = await master.db.builds.getBuilds(buildrequestid=request.buildrequestid)
        last = max(builds, key=lambda build: build.id, default=None)
        if last is not None and last.results not in (None, RETRY):
            # The master died between the end of the build and the end of its request.
            await master.data.updates.completeBuildRequests([request.buildrequestid], last.results)
        else:
            unbuilt.append(request.buildrequestid)
    return unbuilt


async def free(master: BuildMaster, masterid: int, unbuilt: list[int]) -> None:
    """Deletes a master's claims on requests whose builds have ended, and notifies the builders."""
    await adapter.master.free_requests_of(master, masterid, unbuilt)
    await master.data.rtypes.buildrequest.generateEvent(unbuilt, "unclaimed")
