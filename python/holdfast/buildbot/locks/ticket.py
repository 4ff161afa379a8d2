"""Acquires all locks in a list, and monitors them.

The locks are taken in name order. That alone does not prevent deadlocks, because the holder of a
later lock may have a step, or a triggered build, that needs an earlier lock. So when the next lock
takes too long, a ticket releases the locks it holds and keeps only its place in that lock's queue.
The timeout grows each time, so the ticket gets all its locks even if each is always busy.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Callable

from twisted.internet import defer, task

from holdfast.buildbot import adapter
from holdfast.buildbot.core.cluster import BRIEF_S, RETRY_S, is_final
from holdfast.buildbot.core.loops import spawn
from holdfast.buildbot.core.notes import note
from holdfast.buildbot.core.outage import cause_of
from holdfast.buildbot.core.timers import steady
from holdfast.errors import HoldfastError

if TYPE_CHECKING:
    from buildbot.master import BuildMaster

    from holdfast.buildbot.locks.calls import Grant, LockCluster, Need

PATIENCE_S = 2.0
"""How long a ticket initially holds locks while it waits for a later lock, in seconds."""
GROWTH = 4
"""The factor by which :data:`PATIENCE_S` grows. After five rounds it exceeds half an hour."""
OUT_OF_ORDER_S = 1.0
"""How long a ticket holds locks while it waits for an earlier lock. Every cycle of tickets contains
such a wait, so this time never grows."""


class Ticket:
    """The locks that one build or step needs.

    Args:
        master: the master.
        cluster: returns the cluster of the current configuration.
        needs: the locks, sorted by name.
        request: the build request. If a build that waits for this request holds one of the locks,
            the ticket skips that lock's queue. Behind an exclusive waiter, it would wait forever.
        is_only_ahead: the ticket does nothing unless it may skip the queue.
    """

    def __init__(
        self,
        master: BuildMaster,
        cluster: Callable[[], LockCluster],
        needs: tuple[Need, ...],
        request: Any | None,
        *,
        is_only_ahead: bool = False,
    ) -> None:
        self._master = master
        self._cluster = cluster
        self.needs = needs
        self._request = request
        self._is_only_ahead = is_only_ahead
        self._ahead: set[str] | None = None
        self._grants: dict[str, Grant] = {}
        self._label = ""
        self._listener: Callable[[], None] = lambda: None
        self._running: list[defer.Deferred[Any]] = []
        self.is_held = False
        """Whether the ticket holds all its locks, and has lost none."""
        self.loss: str | None = None
        """Which lock the ticket has lost, and why."""

    def acquire(self, label: str, listener: Callable[[], None]) -> None:
        """Acquires the locks under this label, keeping any that it already holds.

        ``listener`` is called in a later turn when all locks are held, and again if one is lost.
        """
        self.detach()
        self._label, self._listener = label, listener
        self._running = [spawn(self._acquire(), f"acquiring the locks of {label}")]

    def check(self) -> bool:
        """Returns whether all locks are held. First checks the clock and reports any loss."""
        for name, grant in list(self._grants.items()):
            why = grant.reason_to_stop()
            if why is not None:
                self._lose(why, name)
        return self.is_held

    def detach(self) -> None:
        """Stops waiting and stops notifying the listener. Keeps the locks already held."""
        running, self._running = self._running, []
        self.is_held, self.loss = False, None
        for one in running:
            one.cancel()

    def close(self) -> None:
        """Leaves the queue, and frees the locks."""
        self.detach()
        self._give_back()

    async def _acquire(self) -> None:
        await self._sleep(0)
        await self._relabel()
        await self._gather()
        self.is_held = True
        # This coroutine is about to end, and the listener may close the ticket.
        self._running = [self._watch(name, grant) for name, grant in self._grants.items()]
        self._listener()

    def _watch(self, name: str, grant: Grant) -> defer.Deferred[Any]:
        async def watch() -> None:
            self._lose(await grant.when_must_stop(), name)

        return spawn(watch(), f"watching the lock {name!r}")

    def _lose(self, why: str, name: str) -> None:
        if self.is_held:
            self.is_held, self.loss = False, f"lost the lock {name!r}: {why}"
            self._listener()

    async def _relabel(self) -> None:
        for name, grant in list(self._grants.items()):
            try:
                await self._cluster().relabel(grant, self._label)
            except HoldfastError as error:
                # A full cluster refuses a longer label, but the lock is still held.
                if not is_final(error):
                    self._grants.pop(name).free()

    async def _gather(self) -> None:
        for one in self.needs:
            if one.weight > one.capacity:
                note(
                    f"{self._label} waits for a higher maxCount of the lock {one.name!r}: "
                    f"it needs {one.weight:,} of {one.capacity:,}"
                )
                await defer.Deferred()
        patience = PATIENCE_S
        while True:
            for name in [name for name, grant in self._grants.items() if not grant.is_live]:
                self._grants.pop(name).free()
            need = next((one for one in self.needs if one.name not in self._grants), None)
            if need is None:
                if all(grant.is_fresh for grant in self._grants.values()):
                    return
                await self._sleep(RETRY_S)
            elif any(name > need.name for name in self._grants):
                await self._add(need, OUT_OF_ORDER_S)
            elif await self._add(need, patience):
                patience *= GROWTH

    async def _add(self, need: Need, patience: float) -> bool:
        """Waits for one more lock; returns whether it released other locks meanwhile."""
        had = len(self._grants)
        timer = steady(self._master.reactor).callLater(patience, self._give_back)
        try:
            self._grants[need.name] = await self._take(need)
        finally:
            if timer.active():
                timer.cancel()
        return len(self._grants) <= had

    async def _take(self, need: Need) -> Grant:
        noted = None
        while True:
            try:
                if self._ahead is None:
                    self._ahead = await self._held_by_parents()
                if self._is_only_ahead and not self._ahead:
                    await defer.Deferred()
                is_ahead = need.name in self._ahead
                return await self._cluster().hold(need, self._label, is_ahead=is_ahead)
            except defer.CancelledError:
                raise
            except Exception as error:  # From the cluster or the database.
                if type(error) is not noted:
                    note(f"{self._label} cannot queue for {need.name!r} yet: {cause_of(error)}")
                noted = type(error)
            await self._sleep(BRIEF_S)

    async def _held_by_parents(self) -> set[str]:
        """Returns the names of the locks held by builds that are waiting for this build."""
        if self._request is None or not adapter.distributor.is_awaited(self._request):
            return set()
        parents = await _waiting_builds(self._master.db, self._request.bsid)
        cluster = self._cluster()
        return {need.name for need in self.needs if await cluster.is_held_by(need.name, parents)}

    def _give_back(self) -> None:
        while self._grants:
            self._grants.popitem()[1].free()

    def _sleep(self, seconds: float) -> defer.Deferred[None]:
        return task.deferLater(steady(self._master.reactor), seconds)


async def _waiting_builds(db: Any, bsid: int) -> set[int]:
    """Returns the ids of the builds that wait for a buildset, directly or indirectly."""
    found: set[int] = set()
    while (buildid := (await db.buildsets.getBuildset(bsid)).parent_buildid) is not None:
        found.add(buildid)
        build = await db.builds.getBuild(buildid)
        request = await db.buildrequests.getBuildRequest(build.buildrequestid)
        if not request.waited_for:
            break
        bsid = request.buildsetid
    return found
