"""Reports a missing worker once for each absence, and only if no master has it.

Each master that lists a worker has a timer for it, and knows only its own connections. Here the
timer only says when to look. A row for each worker holds when it left its last master, and who was
told since. The timers keep running, because the master that has the worker may die with it.
"""

from __future__ import annotations

import json
import time
from typing import TYPE_CHECKING, Any, Callable

import sqlalchemy as sa
from buildbot.interfaces import ILatentWorker

from holdfast.buildbot import adapter
from holdfast.buildbot.core.loops import spawn
from holdfast.buildbot.shared.database.scope import AfterWrite, extended

if TYPE_CHECKING:
    from buildbot.master import BuildMaster

    from holdfast.buildbot.adapter.patches import Patches
    from holdfast.buildbot.shared.database.rows import Rows

Call = Callable[..., Any]


class Absences:
    """Decides whether this master reports a worker whose timer has fired."""

    def __init__(self, master: BuildMaster, rows: Rows) -> None:
        self._master = master
        self._rows = rows

    def install(self, patches: Patches) -> None:
        """Wraps the calls that begin and report an absence."""
        patches.wrap(
            self._master.db.workers, adapter.database.WORKER_DISCONNECTED, self._disconnected
        )
        patches.wrap(self._master.data.updates, adapter.database.WORKER_MISSING, self._missing)

    def _disconnected(self, disconnect: Call, workerid: int, masterid: int) -> Any:
        def begin(conn: sa.Connection, result: Any) -> None:
            if result.rowcount:
                self._rows.put(conn, str(workerid), json.dumps({"left": time.time()}))

        table = self._master.db.model.connected_workers
        return extended(AfterWrite(table, begin), disconnect, workerid, masterid)

    def _missing(
        self, report: Call, workerid: int, masterid: int, last_connection: str, notify: list[str]
    ) -> Any:
        workers = self._master.workers.workers.values()
        worker = next((one for one in workers if one.workerid == workerid), None)
        # A latent worker is reported by the one master that has failed to start it.
        if worker is None or ILatentWorker.providedBy(worker) or not worker.missing_timeout:
            return report(workerid, masterid, last_connection, notify)
        worker.startMissingTimer()
        looking = self._look(report, worker, last_connection, notify)
        return spawn(looking, f"looking for the worker {worker.name!r}")

    async def _look(self, report: Call, worker: Any, since: str, notify: list[str]) -> None:
        pool, timeout = self._master.db.pool, worker.missing_timeout
        is_connected, text = await pool.do(self._read, worker.workerid)
        if is_connected:
            return
        absence = json.loads(text or "{}")
        if "left" in absence:
            since, early_s = time.ctime(absence["left"]), absence["left"] + timeout - time.time()
            if early_s > 0:
                if worker.missing_timer is not None:
                    worker.missing_timer.reset(min(early_s, timeout))
                return
        # Masters may differ in `notify_on_missing`.
        told = absence.get("told", [])
        untold = [address for address in notify if address not in told]
        if untold or "told" not in absence:
            new = json.dumps({**absence, "told": told + untold})
            if await pool.do(self._swap, str(worker.workerid), text, new):
                await report(worker.workerid, self._master.masterid, since, untold)

    def _read(self, conn: sa.Connection, workerid: int) -> tuple[bool, str | None]:
        model = self._master.db.model
        connected, masters = model.connected_workers.c, model.masters.c
        # Stock Buildbot leaves the rows of a master that has crashed.
        query = sa.select(masters.id).where(
            connected.workerid == workerid, connected.masterid == masters.id, masters.active == 1
        )
        return conn.scalar(query) is not None, self._rows.get(conn, str(workerid))

    def _swap(self, conn: sa.Connection, name: str, old: str | None, new: str) -> bool:
        """Returns false if another master was faster."""
        try:
            with conn.begin():
                if old is not None:
                    return self._rows.swap(conn, name, old, new)
                self._rows.add(conn, {name: new})
        except sa.exc.IntegrityError:
            return False
        return True
