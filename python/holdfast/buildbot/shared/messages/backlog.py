"""Finds the build requests and buildsets whose message was lost.

Buildbot's *pass* over a builder makes several queries for each waiting request. So a builder gets a
pass only if its queue has changed or its last pass has failed. The queues themselves are read only
after a write, so that the cost of an idle master does not grow with them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import sqlalchemy as sa

from holdfast.buildbot import adapter
from holdfast.buildbot.core.loops import Loop
from holdfast.buildbot.core.requests import is_waiting
from holdfast.buildbot.core.unfinished import unfinished

if TYPE_CHECKING:
    from buildbot.master import BuildMaster

    from holdfast.buildbot.adapter.patches import Patches
    from holdfast.buildbot.shared.database.rows import Rows

THOROUGH = 5
"""Every nth sweep also repeats failed passes, and checks unfinished buildsets."""
BUILDSET_AGE_MAX_S = 7 * 86_400
"""Older buildsets are left alone, because a site may have many from before the plugin."""


class Backlog:
    """Sweeps for build requests and buildsets.

    Args:
        master: the master.
        fences: the fence rows of all masters. Each of their writes changes one.
    """

    def __init__(self, master: BuildMaster, fences: Rows) -> None:
        self._master = master
        self._fences = fences
        self._sweeps = 0
        self._queues: dict[int, Any] = {}
        """A summary of each builder's waiting requests, by the builder's id."""
        self._queues_version: object = None
        self._buildsets_version: object = None
        self._due: set[int] = set()
        """The builders that need a pass as soon as they have a free worker."""
        self._failed: set[str] = set()
        self.loop = Loop(master.reactor, "looking for work whose message was lost", self._sweep)

    def install(self, patches: Patches) -> None:
        """Observes the passes, because Buildbot does not repeat one that fails."""
        patches.set(self._master.botmaster.brd, adapter.distributor.PASS, self._pass)

    async def _pass(self, bldr: Any, *args: Any, **kwargs: Any) -> Any:
        distributor = self._master.botmaster.brd
        try:
            return await adapter.distributor.stock_pass(distributor, bldr, *args, **kwargs)
        except Exception:
            self._failed.add(bldr.name)
            raise

    async def _sweep(self) -> None:
        master = self._master
        self._sweeps += 1
        is_thorough = self._sweeps % THOROUGH == 0
        version = await master.db.pool.do(self._read_version)
        # Buildbot checks all requests itself after it applies a configuration.
        if master.botmaster.builders and not master.initLock.locked:
            if version != self._queues_version:
                await self._read_queues()
                self._queues_version = version
            names = self._take_due()
            if is_thorough:
                names, self._failed = names | self._failed, set()
            if names:
                await master.botmaster.brd.maybeStartBuildsOn(sorted(names))
        if is_thorough and version != self._buildsets_version:
            await self._complete_buildsets()
            self._buildsets_version = version

    def _read_version(self, conn: sa.Connection) -> object:
        """Returns a value that changes with each new request, and each write of a member.

        Other writes, such as those of a master without the plugin, are noticed within a minute,
        because Buildbot's own heartbeat is a write.
        """
        newest = sa.select(sa.func.max(self._master.db.model.buildrequests.c.id))
        return conn.scalar(newest), self._fences.all(conn)

    async def _read_queues(self) -> None:
        model = self._master.db.model
        requests, builds = model.buildrequests.c, model.builds.c
        # Only its build shows that a request was claimed and freed between two sweeps.
        tries = sa.select(sa.func.count()).where(builds.buildrequestid == requests.id)
        summary = (sa.func.count(), sa.func.sum(requests.id), sa.func.sum(tries.scalar_subquery()))
        query = (
            sa.select(requests.builderid, *summary)
            .where(is_waiting(model))
            .group_by(requests.builderid)
        )
        rows = await self._master.db.pool.do(lambda conn: conn.execute(query).all())
        before, self._queues = self._queues, {builderid: queue for builderid, *queue in rows}
        changed = {id_ for id_, queue in self._queues.items() if queue != before.get(id_)}
        self._due = changed | (self._due & self._queues.keys())

    def _take_due(self) -> set[str]:
        names = set()
        for builderid in list(self._due):
            builder = self._master.botmaster.getBuilderById(builderid)
            if builder and builder.getAvailableWorkers():
                self._due.remove(builderid)
                names.add(builder.name)
        return names

    async def _complete_buildsets(self) -> None:
        """Completes buildsets whose master died right after completing their last request."""
        model = self._master.db.model
        buildsets, requests = model.buildsets.c, model.buildrequests.c
        query = sa.select(buildsets.id).where(
            unfinished(model.buildsets),
            buildsets.submitted_at > int(self._master.reactor.seconds()) - BUILDSET_AGE_MAX_S,
            buildsets.id.not_in(
                sa.select(requests.buildsetid).where(unfinished(model.buildrequests))
            ),
        )
        for bsid in await self._master.db.pool.do(lambda conn: conn.scalars(query).all()):
            await self._master.data.updates.maybeBuildsetComplete(bsid)
