"""Decides which requests this master may start, and on which workers."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import sqlalchemy as sa
from twisted.internet import defer

from holdfast.buildbot import adapter
from holdfast.buildbot.adapter.gate import Gate, Hold, Request
from holdfast.buildbot.core.loops import spawn
from holdfast.buildbot.shared.database.scope import patiently
from holdfast.buildbot.shared.standby import latent

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from buildbot.master import BuildMaster

    from holdfast.buildbot.adapter.patches import Patches
    from holdfast.buildbot.shared.database.leftovers import Leftover, Remains
    from holdfast.buildbot.shared.database.scope import Call


@dataclass(frozen=True)
class Rules:
    """What may start."""

    is_open: bool = False
    only_children: bool = False
    """Only requests that a running build waits for."""
    starts_instances: bool = True
    leftovers: Collection[Leftover] = ()
    is_shared: bool = False
    """Whether a second master runs builds, because one of the two drains."""
    foreign_workers: Collection[int] = ()
    foreign_siblings: Collection[int] = ()


class Builds:
    """Stands before Buildbot's distributor of requests.

    Args:
        master: the master.
        patches: gets the replaced methods.
        remains: has the leftovers.
        leaving: the names of the workers that are being disconnected, at any time.
    """

    def __init__(
        self, master: BuildMaster, patches: Patches, remains: Remains, leaving: Collection[str]
    ) -> None:
        self._master = master
        self._remains = remains
        self._leaving = leaving
        self._rules = Rules()
        self._due: set[str] = set()
        self._looking = defer.DeferredLock()
        botmaster = master.botmaster
        patches.wrap(botmaster.brd, adapter.distributor.WAKE, self._if_open)
        patches.set(botmaster, adapter.distributor.WAKE_FOR_WORKER, self._wake_for_worker)
        patches.set(botmaster, adapter.distributor.WAKE_ALL, self.wake)
        Gate.of(master).add(self._hold)

    @property
    def is_choosing(self) -> bool:
        """Whether requests are being looked at."""
        return bool(self._looking.locked or self._master.botmaster.brd.active)

    def update(self, rules: Rules) -> None:
        """Applies new rules."""
        if rules != self._rules:
            self._rules = rules
            self._master.botmaster.brd.distribute_only_waited_childs = rules.only_children
            self.wake()

    def wake(self) -> None:
        """Looks at all requests."""
        self._wake(self._master.botmaster.builderNames)

    def _wake_for_worker(self, worker_name: str) -> None:
        self._wake(one.name for one in self._master.botmaster.getBuildersForWorker(worker_name))

    def _wake(self, names: Iterable[str]) -> None:
        if self._rules.is_open:
            self._due.update(names)
            spawn(self._look(), "looking for requests")

    async def _look(self) -> None:
        """Buildbot makes two queries for each builder, which takes minutes after many logins."""
        async with self._looking:
            due, self._due = self._due, set()
            if due:
                due &= await patiently(self._master.db.pool.do, self._with_requests)
            if due:
                await self._master.botmaster.brd.maybeStartBuildsOn(sorted(due))

    def _with_requests(self, conn: sa.Connection) -> set[str]:
        model = self._master.db.model
        requests, claims = model.buildrequests.c, model.buildrequest_claims.c
        waiting = sa.select(requests.builderid).where(
            requests.complete == 0, ~sa.exists().where(claims.brid == requests.id)
        )
        builders = model.builders.c
        return set(conn.scalars(sa.select(builders.name).where(builders.id.in_(waiting))))

    def _if_open(self, start: Call, new_builders: list[str]) -> Any:
        # A draining master needs passes to leave the queues of each HoldfastLock.
        has_passes = self._rules.is_open or self._rules.is_shared
        return start(new_builders) if has_passes else defer.succeed(None)

    async def _hold(self, _builder: Any, _requests: list[Request]) -> Hold:
        return Hold(self._holds_request, self._holds_pair, self._is_left_over)

    def _holds_request(self, request: Request) -> bool:
        rules = self._rules
        if not rules.is_open or (rules.only_children and not request.is_awaited):
            return True
        return any(request.id in one.requests for one in rules.leftovers)

    def _holds_pair(self, request: Request, worker: Any) -> bool:
        rules = self._rules
        if worker.name in self._leaving or worker.workerid in rules.foreign_workers:
            return True
        if _waits(rules.leftovers, worker, request):
            return True
        # The parent of a triggered build may be what keeps the other master's machine running.
        if worker.workerid in rules.foreign_siblings and not request.is_awaited:
            return True
        return not rules.starts_instances if latent.needs_login(worker) else worker.conn is None

    async def _is_left_over(self, request: Request, worker: Any) -> bool:
        """The other master may have died since the rules were read."""
        if not self._rules.is_shared:
            return False
        return _waits(await self._master.db.pool.do(self._remains.leftovers), worker, request)


def running_builds(master: BuildMaster) -> list[Any]:
    """Returns the builds of a master."""
    return [build for builder in master.botmaster.builders.values() for build in builder.building]


def _waits(leftovers: Iterable[Leftover], worker: Any, request: Request) -> bool:
    return any(
        request.id in one.requests or (one.worker == worker.name and latent.is_latent(worker))
        for one in leftovers
    )
