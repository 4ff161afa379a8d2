"""Writes this master's footprints (:mod:`..database.leftovers`) before the work begins."""

from __future__ import annotations

import functools
import json
from dataclasses import asdict
from typing import TYPE_CHECKING, Any

from twisted.internet import defer

from holdfast.buildbot import adapter
from holdfast.buildbot.shared.database.leftovers import Footprint
from holdfast.buildbot.shared.standby import latent
from holdfast.buildbot.shared.standby.builds import running_builds
from holdfast.buildbot.shared.standby.locks import units_of

if TYPE_CHECKING:
    import sqlalchemy as sa
    from buildbot.master import BuildMaster

    from holdfast.buildbot.adapter.patches import Patches
    from holdfast.buildbot.shared.database.rows import Rows
    from holdfast.buildbot.shared.database.scope import Call


class Footprints:
    """The footprints of one master."""

    def __init__(self, master: BuildMaster, patches: Patches, rows: Rows) -> None:
        self._master = master
        self._patches = patches
        self._rows = rows
        self._prefix = f"{master.masterid}/"
        self._instances: dict[int, tuple[Any, Footprint]] = {}
        self._written: dict[str, Footprint] = {}
        self._writing = defer.DeferredLock()
        patches.wrap(master.data.updates, adapter.database.STEP_HAS_LOCKS, self._before_step)
        patches.wrap(master.workers, adapter.services.ADD, self._add_worker)

    async def write(self) -> None:
        """Brings the rows up to date."""
        async with self._writing:
            wanted = self._wanted()
            if wanted != self._written:
                await self._master.db.pool.do_with_transaction(self._store, wanted)
                self._written = wanted

    def clear(self, conn: sa.Connection) -> None:
        """Deletes the rows after an orderly stop. Blocks."""
        self._rows.clear(conn, self._prefix)

    def _wanted(self) -> dict[str, Footprint]:
        self._instances = {
            workerid: (worker, footprint)
            for workerid, (worker, footprint) in self._instances.items()
            if latent.has_instance(worker)
        }
        wanted = {f"worker/{id_}": footprint for id_, (_, footprint) in self._instances.items()}
        for build in running_builds(self._master):
            if build.executedSteps:
                requests = [one.id for one in build.requests]
                footprint = Footprint(build.workername, build.buildid, requests, units_of(build))
                wanted[f"build/{build.buildid}"] = footprint
        return wanted

    def _store(self, conn: sa.Connection, wanted: dict[str, Footprint]) -> None:
        for name in self._written.keys() - wanted.keys():
            self._rows.delete(conn, self._prefix + name)
        for name, one in wanted.items():
            if one != self._written.get(name):
                self._rows.put(conn, self._prefix + name, json.dumps(asdict(one)))

    async def _before_step(self, record: Call, *args: Any, **kwargs: Any) -> Any:
        await self.write()
        return await record(*args, **kwargs)

    def _add_worker(self, add: Call, worker: Any) -> Any:
        if latent.is_latent(worker):
            self._patches.wrap(
                worker, adapter.workers.START_INSTANCE, functools.partial(self._start, worker)
            )
        return add(worker)

    async def _start(self, worker: Any, start: Call, build: Any) -> Any:
        footprint = Footprint(worker.name, instance=await latent.describe(worker, build))
        self._instances[worker.workerid] = (worker, footprint)
        await self.write()
        return await defer.maybeDeferred(start, build)
