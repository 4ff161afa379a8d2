"""Decides which requests this master may start, and on which workers."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import sqlalchemy as sa
from twisted.internet import defer

from holdfast.buildbot import adapter
from holdfast.buildbot.adapter.patches import Patches
from holdfast.buildbot.core.loops import spawn
from holdfast.buildbot.shared.database.scope import patiently
from holdfast.buildbot.shared.standby import latent

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from buildbot.master import BuildMaster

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
        patches.wrap(botmaster.brd, adapter.distributor.CREATE_CHOOSER, self._chooser)
        patches.set(botmaster, adapter.distributor.WAKE_FOR_WORKER, self._wake_for_worker)
        patches.set(botmaster, adapter.distributor.WAKE_ALL, self.wake)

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

    def _chooser(self, create: Call, builder: Any, master: BuildMaster) -> Any:
        chooser = create(builder, master)
        Patches().wrap(chooser, adapter.distributor.CAN_START, self._can_start)
        return chooser

    async def _can_start(self, can_start: Call, slot: Any, request: Any) -> bool:
        worker = slot.worker
        if not (self._allows(worker, request) and await can_start(slot, request)):
            return False
        if not self._rules.is_shared:
            return True
        # The other master may have died since the rules were read.
        return not _waits(await self._master.db.pool.do(self._remains.leftovers), worker, request)

    def _allows(self, worker: Any, request: Any) -> bool:
        rules = self._rules
        if not rules.is_open or worker is None or worker.name in self._leaving:
            return False
        if worker.workerid in rules.foreign_workers or _waits(rules.leftovers, worker, request):
            return False
        # The parent of a triggered build may be what keeps the other master's machine running.
        is_for_children = rules.only_children or worker.workerid in rules.foreign_siblings
        if is_for_children and not adapter.distributor.is_awaited(request):
            return False
        if latent.needs_login(worker):
            return rules.starts_instances
        return worker.conn is not None


def running_builds(master: BuildMaster) -> list[Any]:
    """Returns the builds of a master."""
    return [build for builder in master.botmaster.builders.values() for build in builder.building]


def _waits(leftovers: Iterable[Leftover], worker: Any, request: Any) -> bool:
    return any(
        request.id in one.requests or (one.worker == worker.name and latent.is_latent(worker))
        for one in leftovers
    )
