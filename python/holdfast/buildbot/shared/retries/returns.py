"""Leads a retry back to its worker, and keeps other builds out of its way for a limited time.

The worker usually arrives before the request is free. Without a reservation, the next request in
the queue would take the directory, or the worker's last place.
"""

from __future__ import annotations

import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Callable, NamedTuple

import sqlalchemy as sa
from buildbot.process.results import RETRY

from holdfast.buildbot.adapter.gate import Gate, Hold, Request
from holdfast.buildbot.core.loops import Loop

if TYPE_CHECKING:
    from buildbot.master import BuildMaster

    from holdfast.buildbot.shared.retries.records import Records

WAIT_MIN_S = 10.0
"""The shortest wait, in seconds, so that a worker can reconnect even with a low ``build_grace``."""
LOST_S = 30.0
"""How long a retry waits for a worker that a living master has lost.

The worker may never return.
"""
TURN_S = 600.0
"""How long a connected worker stays reserved until a busy master first looks at its builder."""


@dataclass
class _Wait:
    began: float
    """When this master first saw that the build had ended."""
    is_cut_off: bool
    had_turn: bool = False
    """Whether the builder has had a pass with the worker."""


class _Reservation(NamedTuple):
    worker: str
    directory: str


class Returns:
    """The reservations of workers for retries.

    Args:
        master: the master.
        records: say which builds can be resumed.
        grace_s: returns how long a free request waits for its worker, in seconds.
    """

    def __init__(self, master: BuildMaster, records: Records, grace_s: Callable[[], float]) -> None:
        self._master = master
        self._records = records
        self._grace_s = grace_s
        self.builders: dict[str, Any] = {}
        """The configurations of the builders that resume, by name."""
        self._waits: dict[int, _Wait] = {}
        """The waits for workers, by the id of the interrupted build."""
        self._refused: dict[str, dict[int, _Reservation]] = {}
        """The builders that had to wait, and the reservations at that time."""
        self.loop = Loop(master.reactor, "ending the reservations of workers", self._wake, 1.0)

    def install(self) -> None:
        """Joins in the choice of workers. The site's ``nextWorker`` and ``canStartBuild`` apply."""
        Gate.of(self._master).add(self._hold)

    async def _hold(self, builder: Any, _requests: list[Request]) -> Hold | None:
        reserved = await self._reservations(builder) if self.builders else {}

        def is_held(request: Request, worker: Any) -> bool:
            if _allows(reserved, request.id, worker, builder.config):
                return False
            self._refused[builder.name] = reserved
            return True

        return Hold(pair=is_held) if reserved else None

    async def _wake(self) -> None:
        if self._refused:
            reserved = await self._reservations()
            for name in [name for name, then in self._refused.items() if then != reserved]:
                del self._refused[name]
                self._master.botmaster.maybeStartBuildsForBuilder(name)

    async def _reservations(self, passing: Any = None) -> dict[int, _Reservation]:
        """Returns the reservations in force, by request. ``passing`` is a builder in its pass."""
        builds, now = await self._master.db.pool.do(self._read), time.monotonic()
        ended = [one for one in builds if one.results == RETRY]
        self._waits = {one.id: self._waits.get(one.id, _Wait(now, one.is_cut_off)) for one in ended}
        reserved = {
            one.buildrequestid: _Reservation(one.worker, self.builders[one.builder].workerbuilddir)
            for one in builds
            if one.builder in self.builders and one.worker in self.builders[one.builder].workernames
            if one.id not in self._waits or self._lasts(self._waits[one.id], one.worker, now)
        }
        for one in ended:
            if passing is not None and passing.name == one.builder:
                attached = [offered.worker.name for offered in passing.workers if offered.worker]
                self._waits[one.id].had_turn |= one.worker in attached
        return reserved

    def _lasts(self, wait: _Wait, name: str, now: float) -> bool:
        worker = self._master.workers.workers.get(name)
        is_due = worker is not None and worker.conn is not None and not wait.had_turn
        absent_s = LOST_S if wait.is_cut_off else max(self._grace_s(), WAIT_MIN_S)
        return now < wait.began + max(absent_s, TURN_S if is_due else 0)

    def _read(self, conn: sa.Connection) -> list[Any]:
        model, heads = self._master.db.model, self._records.heads(conn).values()
        builds, requests = model.builds.c, model.buildrequests.c
        resumable = [one.buildid for one in heads if one.obstacle is None]
        is_cut_off = builds.id.in_([one.buildid for one in heads if one.is_cut_off])
        names = (model.workers.c.name.label("worker"), model.builders.c.name.label("builder"))
        # If the worker of another master's running build is offered here, it has left that master.
        is_elsewhere = builds.results.is_(None) & (builds.masterid != self._master.masterid)
        facts = (builds.id, builds.buildrequestid, builds.results, is_cut_off.label("is_cut_off"))
        query = sa.select(*facts, *names).where(
            builds.id.in_(resumable),
            (builds.results == RETRY) | is_elsewhere,
            builds.workerid == model.workers.c.id,
            builds.buildrequestid == requests.id,
            requests.builderid == model.builders.c.id,
            requests.complete == 0,
        )
        return list(conn.execute(query)) if resumable else []


def _allows(reserved: dict[int, _Reservation], request: int, worker: Any, builder: Any) -> bool:
    if request in reserved:
        return bool(reserved[request].worker == worker.name)
    directories = [one.directory for one in reserved.values() if one.worker == worker.name]
    if builder.workerbuilddir in directories:
        return False
    if not (directories and worker.max_builds):
        return True
    busy = sum(one.isBusy() for one in worker.workerforbuilders.values())
    return bool(busy + len(directories) < worker.max_builds)
