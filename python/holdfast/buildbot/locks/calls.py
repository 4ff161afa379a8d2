"""The calls to the cluster for one lock of a build, as Deferreds.

A lock's lease is renewed as often as the master's own. It lasts for ``lease + build_grace``, like
the builds of a silent master, plus :data:`STOP_S`.
"""

from __future__ import annotations

import os
import re
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

from holdfast._engine import task
from holdfast.buildbot.core.cluster import BRIEF_S, Cluster
from holdfast.buildbot.core.notes import note
from holdfast.errors import HoldfastError, Reason, Refused
from holdfast.lease import Loss
from holdfast.locks import HeldLock, Locks, Request
from holdfast.masters import Masters
from holdfast.twisted import deferred_of

if TYPE_CHECKING:
    from collections.abc import Collection
    from concurrent.futures import Future

    from twisted.internet.defer import Deferred

    from holdfast._lease.spares import LockLease
    from holdfast.lease import LeaseHolder
    from holdfast.locks import Lock

STOP_S = 5.0
"""A build is stopped this many seconds before its lock's lease can end."""
TTL_MAX_S = 86_400.0
"""The longest lease that the cluster grants, in seconds."""
LABEL_BYTES_MAX = 256
"""The longest label that the cluster stores."""
_BUILD_LABEL = re.compile(r"build \d+ \(id (\d+)\) ")


@dataclass(frozen=True, order=True)
class Need:
    """Units of one lock. The default is exclusive access, which fits every capacity."""

    name: str
    capacity: int = 1
    weight: int = 1

    @property
    def is_exclusive(self) -> bool:
        """Whether the access takes the whole lock."""
        return self.weight == self.capacity


def label_of(build: Any, step: Any | None) -> str:
    """Describes a build, or one of its steps, to operators and to the builds that it triggers."""
    builder = build.getProperty("virtual_builder_name", build.builder.name)
    label = f"build {build.number} (id {build.buildid}) of {builder}"
    return label if step is None else f"{label}, step {step.name}"


class LockCluster(Cluster):
    """The cluster, as used for locks. Closing it frees the locks."""

    def end(self) -> Future[None]:
        """Frees all locks and leaves all queues, from any thread. Later calls reconnect."""
        return self.client.engine.close(deadline=2 * BRIEF_S)

    async def hold(self, need: Need, label: str, *, is_ahead: bool) -> Grant:
        """Waits for a lock, either at the end of its queue or ahead of the queue.

        Raises:
            HoldfastError: the cluster cannot be reached, or refuses the request.
        """
        settings = self._settings
        # A holder relies on 1% less than its TTL.
        ttl = min((settings.lease + settings.build_grace + STOP_S) * 1.02, TTL_MAX_S)
        exclusive = Request(need.name, label=self._signed(label), ttl=ttl)
        if need.is_exclusive:
            return await self._hold(exclusive)
        counting = replace(exclusive, capacity=need.capacity, weight=need.weight)
        if not is_ahead:
            try:
                return await self._hold(counting)
            except Refused as refused:
                if refused.reason != Reason.OTHER_SLOTS:
                    raise
                why = refused
            # A busy lock might never be free to change its capacity, but an exclusive turn always
            # comes.
            note(f"{label} waits until the lock is empty, because its maxCount differs: {why}")
            (await self._hold(exclusive)).free()
        # Take the same share of the capacity that the other holders still use.
        lock = await self._get(need.name)
        capacity = (lock and lock.capacity) or need.capacity
        weight = -(-need.weight * capacity // need.capacity)
        return await self._hold(replace(counting, capacity=capacity, weight=weight, first=True))

    async def is_held_by(self, name: str, buildids: Collection[int]) -> bool:
        """Whether one of these builds, or a step of one, holds a lock."""
        lock = await self._get(name)
        for holder in lock.holders if lock else ():
            who = holder.requester
            # With one database per master, the ids of other masters refer to different builds.
            if who is not None and (self._settings.database == "shared" or who.pid == os.getpid()):
                build = _BUILD_LABEL.match(who.label)
                if build is not None and int(build[1]) in buildids:
                    return True
        return False

    def relabel(self, grant: Grant, label: str) -> Deferred[None]:
        """Changes the holder's label, which operators see."""
        return self._deferred(grant.held.relabel(self._signed(label)))

    def _signed(self, label: str) -> str:
        text = f"{label}, master {self.master_name}"
        return text.encode(errors="replace")[:LABEL_BYTES_MAX].decode(errors="ignore")

    def _get(self, name: str) -> Deferred[Lock | None]:
        return self._deferred(Locks(self._context).get(name))

    async def _hold(self, request: Request) -> Grant:
        holding = _Locks(self._context, ends_with_client=True).hold_as(request)
        held = await deferred_of(task.start(holding, HeldLock.give_up), HeldLock.give_up)
        return Grant(held, self._settings.lease / 3)


class Grant:
    """A lock that this master holds, and renews every ``period`` seconds."""

    def __init__(self, held: HeldLock, period: float) -> None:
        self.held = held
        self._lease = held.lease
        self._period = period
        self._lease.renew_every(period)

    @property
    def is_live(self) -> bool:
        """Whether the lock is still held."""
        return self._lease.is_live

    @property
    def is_fresh(self) -> bool:
        """Whether the lease has enough time left to begin work."""
        return self.is_live and self._lease.life.remaining() > STOP_S + self._period

    def reason_to_stop(self) -> str | None:
        """Returns the reason why work under the lock must stop now, if there is one."""
        if self.is_live and self._lease.life.remaining() > STOP_S:
            return None
        loss = self._lease.life.loss()
        if loss is Loss.ENDED:
            return "it was released in the cluster"
        if loss is Loss.CLOSED:
            return "this master did not respond for too long"
        return "this master was cut off from the cluster, or suspended, for too long"

    def when_must_stop(self) -> Deferred[str]:
        """Fires with the first :meth:`reason_to_stop`."""
        return deferred_of(task.start(self._await_reason_to_stop()))

    def free(self) -> None:
        """Frees the lock in the background, as soon as the cluster answers."""
        self.held.give_up()

    async def _await_reason_to_stop(self) -> str:
        while (why := self.reason_to_stop()) is None:
            await self._lease.lost(min(self._lease.life.remaining() - STOP_S, BRIEF_S))
        return why


class _Locks(Locks):
    """Locks whose leases are ended in the cluster as soon as possible after they end locally.

    The cluster clock stops during an outage. A lease that was lost or given up in that time would
    otherwise keep its lock, or be granted it from the queue, for minutes afterwards.
    """

    _keeps_spares = False

    async def open_lease(self, request: Request) -> LockLease:
        lease = await super().open_lease(request)
        task.spawn(_free_at_end(lease))
        return lease


async def _free_at_end(lease: LeaseHolder) -> None:
    if await lease.lost() is Loss.ENDED:
        return
    ending = lease.freed()
    while True:
        try:
            await ending
        except Refused:
            return  # It has ended, or will expire.
        except HoldfastError:
            await task.sleep(BRIEF_S)
            ending = Masters(lease.renewer).close_lease(lease.lease.id)
        else:
            return
