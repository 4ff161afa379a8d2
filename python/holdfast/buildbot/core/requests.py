"""Finds the waiting build requests, and frees those of a master that has stopped or died.

When Buildbot 4.3.0 cleans up after a master, it ends that master's builds with RETRY but leaves
their requests claimed: ``unclaimBuildRequests`` frees only the caller's own claims.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

import sqlalchemy as sa
from buildbot.process.results import RETRY

from holdfast.buildbot import adapter
from holdfast.buildbot.core.unfinished import unfinished

if TYPE_CHECKING:
    from buildbot.master import BuildMaster


class Queue(NamedTuple):
    """A builder's unclaimed requests."""

    rank: tuple[float, ...]
    """Buildbot's key for sorting the builders."""
    summary: tuple[int, ...]
    """Changes when a request comes or goes."""


def is_waiting(model: Any) -> Any:
    """Returns the condition for a request that is neither complete nor claimed."""
    claims = model.buildrequest_claims.c
    # With NOT EXISTS or a join, PostgreSQL may read the claims of all finished requests.
    claim = sa.select(claims.brid).where(claims.brid == model.buildrequests.c.id)
    return sa.and_(unfinished(model.buildrequests), claim.scalar_subquery().is_(None))


def queues(conn: sa.Connection, model: Any) -> dict[str, Queue]:
    """Returns the queues that are not empty, by their builders' names. Blocks."""
    requests, builders = model.buildrequests.c, model.builders.c
    query = sa.select(
        sa.select(builders.name).where(builders.id == requests.builderid).scalar_subquery(),
        sa.func.max(requests.priority),
        sa.func.min(requests.submitted_at),
        sa.func.count(),
        sa.func.sum(requests.id),
    )
    rows = conn.execute(query.where(is_waiting(model)).group_by(requests.builderid))
    return {name: Queue((-priority, since), tuple(rest)) for name, priority, since, *rest in rows}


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
