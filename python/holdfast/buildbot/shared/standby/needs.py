"""Finds the triggered requests without which a draining master's builds cannot end.

A build waits for its children, and for the builds that hold a lock that it wants. A request waits
for the builds that hold its builder's locks, or fill its workers. Any of these may run on the heir,
and wait for a child that needs one of the draining master's workers.
"""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING, Any, NamedTuple

import sqlalchemy as sa
from buildbot.locks import RealMasterLock, WorkerLock

from holdfast.buildbot import adapter
from holdfast.buildbot.core.unfinished import unfinished
from holdfast.buildbot.gates.builds import running_builds

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from buildbot.master import BuildMaster

    from holdfast.buildbot.shared.database.role import LockNames, Share


class Running(NamedTuple):
    """A build on any master."""

    id: int
    request: int
    builder: str
    worker: str


class Child(NamedTuple):
    """An unfinished request that a build waits for."""

    id: int
    parent: int
    builder: str


def lock_names(master: BuildMaster) -> tuple[LockNames, LockNames]:
    """Returns the locks that a master's builds hold, and those that they wait for."""
    holds: LockNames = {}
    wants: LockNames = {}
    for build in running_builds(master):
        groups = [
            getattr(build.workerforbuilder.worker, "locks", None) or [],
            adapter.builds.locks_of(build),
            adapter.builds.locks_of(build.currentStep),
        ]
        # The locks of a worker, a build and a step are taken in this order, each list at once.
        lists = [[_name(lock, build.workername) for lock, _ in one] for one in groups if one]
        if lists and adapter.builds.waits_for_lock(build):
            wants[str(build.buildid)] = lists.pop()
        if lists:
            holds[str(build.buildid)] = [name for one in lists for name in one]
    return holds, wants


async def needed_requests(master: BuildMaster, heir: Share | None) -> frozenset[int]:
    """Returns the requests that this master's builds wait for, directly or not."""
    if not running_builds(master):
        return frozenset()
    running, children = await master.db.pool.do(_read, master.db.model)
    holds, wants = lock_names(master)
    if heir is not None:
        holds, wants = {**heir.holds, **holds}, {**heir.wants, **wants}
    own = [one.buildid for one in running_builds(master)]
    return Waiting(master, running, children, holds, wants).requests_behind(own)


class Waiting:
    """The dependencies between builds and requests, at one moment."""

    def __init__(
        self,
        master: BuildMaster,
        running: list[Running],
        children: list[Child],
        holds: LockNames,
        wants: LockNames,
    ) -> None:
        self._master = master
        self._holds = holds
        self._wants = wants
        self._of_request = {one.request: one.id for one in running}
        self._on_worker: dict[str, list[Running]] = defaultdict(list)
        for build in running:
            self._on_worker[build.worker].append(build)
        self._children: dict[int, list[Child]] = defaultdict(list)
        for child in children:
            self._children[child.parent].append(child)

    def requests_behind(self, builds: Iterable[int]) -> frozenset[int]:
        """Returns the requests that these builds wait for, and that have not started."""
        due, seen = set(builds), set()
        requests: set[int] = set()
        builders: set[str] = set()
        while due:
            build = due.pop()
            seen.add(build)
            found = self._holders(self._wants.get(str(build), ()))
            for child in self._children[build]:
                if child.id in self._of_request:
                    found.add(self._of_request[child.id])
                    continue
                requests.add(child.id)
                if child.builder not in builders:
                    builders.add(child.builder)
                    found |= self._in_the_way_of(child.builder)
            due |= found - seen
        return frozenset(requests)

    def _holders(self, names: Collection[str]) -> set[int]:
        return {int(id_) for id_, held in self._holds.items() if any(one in names for one in held)}

    def _in_the_way_of(self, builder: str) -> set[int]:
        config = getattr(self._master.botmaster.builders.get(builder), "config", None)
        if config is None:
            return set()
        accesses = config.locks or []
        is_rendered = not isinstance(accesses, (list, tuple))
        found = set(map(int, self._holds)) if is_rendered else set()
        names: set[str] = set()
        for name in config.workernames:
            worker, builds = self._master.workers.workers.get(name), self._on_worker[name]
            most = getattr(worker, "max_builds", None)
            is_full = most and len(builds) >= most
            found.update(one.id for one in builds if is_full or one.builder == builder)
            names.update(_name(lock, name) for lock, _ in getattr(worker, "locks", None) or ())
            names.update(_configured(one, name) for one in (() if is_rendered else accesses))
        return found | self._holders(names)


def _name(lock: Any, worker: str) -> str:
    return str(lock.lockName) if isinstance(lock, RealMasterLock) else f"{lock.lockName}@{worker}"


def _configured(access: Any, worker: str) -> str:
    lock = getattr(access, "lockid", access)
    return f"{lock.name}@{worker}" if isinstance(lock, WorkerLock) else str(lock.name)


def _read(conn: sa.Connection, model: Any) -> tuple[list[Running], list[Child]]:
    requests, builds, buildsets = model.buildrequests.c, model.builds.c, model.buildsets.c
    builder, worker = model.builders.c, model.workers.c
    is_open = (unfinished(model.buildrequests), requests.builderid == builder.id)
    running = sa.select(builds.id, requests.id, builder.name, worker.name).where(
        *is_open,
        builds.buildrequestid == requests.id,
        builds.results.is_(None),
        builds.workerid == worker.id,
    )
    children = sa.select(requests.id, buildsets.parent_buildid, builder.name).where(
        *is_open,
        requests.waited_for == 1,
        requests.buildsetid == buildsets.id,
        buildsets.parent_buildid.is_not(None),
    )
    return (
        [Running(*row) for row in conn.execute(running)],
        [Child(*row) for row in conn.execute(children)],
    )
