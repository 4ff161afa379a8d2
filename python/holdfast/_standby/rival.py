"""Waits for a master's name, while a lease of another process has it. On the loop's thread only.

The end of that lease is an event of a watch, but a renewal is not, and neither is a place in a
queue. So those two are read.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from holdfast._engine import boottime, task
from holdfast._lease.queue import progress_for
from holdfast._wire import calls, changesources_pb2
from holdfast.errors import LimitReached, Reason, Refused
from holdfast.masters import Master, Masters
from holdfast.watch import MasterFilter, Watch

if TYPE_CHECKING:
    from holdfast._engine.context import Context
    from holdfast.errors import LeaseHeld

log = logging.getLogger("holdfast")

_READ_MIN = 0.1
"""Shortest time between two reads that look for a renewal, in seconds."""
_POLL = 1.0
"""Time between two reads that wait for no event, or have no watch to spare, in seconds."""
_JOIN_MAX = 2.0
"""How long the holder of a name may take to join the queue of its change source, in seconds."""


class Rival:
    """The lease because of which the cluster has refused ours. Close it afterwards."""

    def __init__(self, context: Context, refusal: LeaseHeld, ttl: float) -> None:
        self._context = context
        self._held = refusal.held_by
        assert refusal.header is not None  # It comes from an answer.
        filters, start = [MasterFilter(self._held.master_id)], refusal.header.revision + 1
        self._watch = Watch(context, filters, start, progress_for(ttl))

    async def is_renewed(self) -> bool:
        """Waits until the lease is renewed, or ends."""
        times = set()
        while found := await self._read():
            times.add(found.last_active_unix_ms)
            if len(times) > 1:
                return True
            await self._news(max(self._held.remaining / 3, _READ_MIN))
        return False

    async def outwait(self, source: int, source_name: str) -> None:
        """Waits until the lease ends, however often it is renewed.

        Raises:
            Refused: it does not serve this change source, which may then have no master at all.
        """
        due, times, is_suspect = boottime.now() + _JOIN_MAX, set(), False
        while not await self._wants(source):
            # Read this second: a lease that has ended is in no queue either.
            found = await self._read()
            if found is None:
                return
            if is_suspect:
                message = (
                    f"the name {self._held.name} is in use, but not for {source_name};"
                    " give each change source its own master name"
                )
                raise Refused(Reason.LEASE_HELD, message)
            # A crash can leave a lease that never joined a queue, but nobody renews that one.
            times.add(found.last_active_unix_ms)
            left = due - boottime.now()
            is_suspect = left <= 0 and (found.claims > 0 or len(times) > 1)
            if not is_suspect:
                await self._news(left if left > 0 else _POLL)
        while await self._read():
            await self._news(None)

    def close(self) -> None:
        """Ends the watch."""
        self._watch.close()

    async def _read(self) -> Master | None:
        """The master, while it has the lease."""
        found = await Masters(self._context).get(self._held.master_id)
        return found if found and found.lease_id == self._held.lease_id else None

    async def _wants(self, source: int) -> bool:
        """Whether the lease owns a change source or its group, or waits for it."""
        request = changesources_pb2.GetChangeSourceRequest(
            namespace=self._context.namespace, changesource_id=source, with_line=True
        )
        got = await self._context.read(calls.GET_CHANGE_SOURCE, request)
        users = [got.changesource.claimant.lease_id, *got.line.lease_ids]
        return self._held.lease_id in users

    async def _news(self, seconds: float | None) -> None:
        """Waits until the master may have changed, but no longer than ``seconds``."""
        try:
            await task.within(seconds, task.start(self._watch.next()))
        except TimeoutError:
            pass
        except LimitReached as error:
            log.debug("master %s cannot watch its name: %s", self._held.name, error)
            await task.sleep(_POLL if seconds is None else min(seconds, _POLL))
