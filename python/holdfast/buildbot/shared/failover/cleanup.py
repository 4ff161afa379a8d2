"""Cleans up after a master that has stopped or died.

Buildbot's own ``masterStopped`` is not enough. It frees only the caller's build requests, leaves
the workers connected, and marks the master inactive first, so that a second call does not finish an
interrupted one. Here every step can be repeated.
"""

from __future__ import annotations

import functools
from typing import TYPE_CHECKING, Any, Callable

import sqlalchemy as sa
from buildbot.process.results import CANCELLED, RETRY

from holdfast.buildbot import adapter
from holdfast.buildbot.adapter.patches import Patches
from holdfast.buildbot.core import requests
from holdfast.buildbot.core.stopping import finish_as

if TYPE_CHECKING:
    from buildbot.master import BuildMaster


async def clean_up(master: BuildMaster, masterid: int, name: str) -> list[int]:
    """Ends the builds of a master whose claims were freed; returns the requests to rebuild."""
    db, updates = master.db, master.data.updates
    # First, because the housekeeping frees all requests of the master that runs it.
    unbuilt = await requests.settle(master, masterid)
    await updates.deconfigureAllWorkersForMaster(masterid)
    builders = await db.pool.do_with_transaction(_remove_builders, db.model, masterid)
    await adapter.master.end_builds_of(master, masterid, name)
    await requests.free(master, masterid, unbuilt)

    for builderid, builder in builders:
        stopped = {"builderid": builderid, "masterid": masterid, "name": builder}
        master.mq.produce(("builders", str(builderid), "stopped"), stopped)
    workers = db.model.connected_workers
    connected = sa.select(workers.c.workerid).where(workers.c.masterid == masterid)
    for workerid in await db.pool.do(lambda conn: list(conn.scalars(connected))):
        await updates.workerDisconnected(workerid=workerid, masterid=masterid)
    if await db.masters.setMasterState(masterid=masterid, active=False):
        masters = master.data.rtypes.master
        masters.produceEvent({"masterid": masterid, "name": name, "active": False}, "stopped")
    return unbuilt


def _remove_builders(conn: sa.Connection, model: Any, masterid: int) -> list[Any]:
    """Removes a master from its builders.

    Buildbot would do this row by row, before it ends the first build.
    """
    links, builders = model.builder_masters, model.builders.c
    query = sa.select(builders.id, builders.name).join(links).where(links.c.masterid == masterid)
    found = list(conn.execute(query))
    conn.execute(links.delete().where(links.c.masterid == masterid))
    return found


async def retry_running_builds(master: BuildMaster) -> None:
    """Makes the builds that a stopping master is about to interrupt retry on another master.

    Buildbot intends to do this, but the interrupted step ends as cancelled, which outranks a retry.
    Buildbot also cancels any build that another build waits for, even one on another master.
    """
    builds = [build for builder in master.botmaster.builders.values() for build in builder.building]
    mine = {build.buildid for build in builds}
    for build in builds:
        for request in [
            request for request in build.requests if adapter.distributor.is_awaited(request)
        ]:
            buildset = await master.db.buildsets.getBuildset(request.bsid)
            adapter.distributor.set_awaited(request, buildset.parent_buildid in mine)
        Patches().wrap(build, adapter.builds.STOP, functools.partial(_stop_build, build))


def _stop_build(
    build: Any,
    stop: Callable[..., Any],
    reason: Any = "<no reason given>",
    results: int = CANCELLED,
) -> Any:
    if results == RETRY:
        finish_as(build, RETRY, "master shutdown")
    return stop(reason, results)
