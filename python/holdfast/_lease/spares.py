"""Lets a program that takes locks in quick succession use one lease for several of them.

A lock costs three writes: its lease is opened, it is acquired, and its lease is closed. A program
that asks for a free lock just after it has freed one will probably do so again. So it releases only
the lock, and keeps the lease for a moment as a *spare*. The next lock then costs two writes.

Invariants:
- A spare holds nothing, and no request for a lock is in flight under it. It is kept only if its one
  request was granted at once, and the cluster has answered the release.
- Each use has a new holder. The last one stays lost, and the new one counts from the same moment.
- A lease is kept only until its first renewal is due, so a grant has about two thirds of its ttl.
- A spare never joins a queue, where the id of a lease stands for the start of its wait.
- Only the package's thread uses spares, and a forked child has none.
"""

from __future__ import annotations

import contextlib
import math
import os
from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary

from holdfast._engine import boottime, loop, task
from holdfast._engine.life import Life, counted
from holdfast._wire import calls, locks_pb2, masters_pb2
from holdfast.errors import HoldfastError
from holdfast.lease import LeaseHolder

if TYPE_CHECKING:
    from holdfast._engine.context import Context
    from holdfast._engine.engine import Engine

    Purpose = tuple[Context, float, float]
    """The client, the ttl and the grace of the requests that a lease can serve."""

SECONDS = 0.02
"""How long a spare is kept: briefly, because a namespace with a live lease cannot be removed."""


class LockLease(LeaseHolder):
    """The lease of one request for a lock."""

    purpose: Purpose | None = None
    """The requests that may use its lease after the release; None if the release closes it."""

    async def _end(self, is_exit: bool) -> None:
        self.purpose = None
        await super()._end(is_exit)

    async def _close(self, context: Context) -> masters_pb2.CloseLeaseResponse:
        fence, began = self.fence, self._began
        if fence is None:
            return await super()._close(context)
        if self.purpose is not None and began is not None:
            request = locks_pb2.ReleaseLockRequest(
                namespace=context.namespace, name=fence.lock, token=fence.token, by_holder=True
            )
            # If somebody else has released the lock or ended the lease, closing says which.
            if (await context.write(calls.RELEASE_LOCK, request)).released:
                self.fence = None
                # The client may have been closed meanwhile.
                if self.purpose is not None:
                    here().note_freed(self._context.engine)
                    here().keep(self._successor(began))
                    return masters_pb2.CloseLeaseResponse()
        closed = await super()._close(context)
        here().note_freed(self._context.engine)
        return closed

    def _successor(self, began: float) -> LockLease:
        life = Life(began + counted(self.lease.ttl))
        spare = LockLease(self._context, self.renewer, self.lease, self.grace, life)
        spare.purpose = self.purpose
        spare._start(began)
        spare.end_with_client()
        return spare


class Spares:
    """The spares of one process."""

    def __init__(self) -> None:
        # A spare stays here until it is taken, or the cluster has answered its end.
        self._kept: dict[LockLease, loop.Timer] = {}
        self._freed_at: WeakKeyDictionary[Engine, float] = WeakKeyDictionary()

    def is_in_demand(self, engine: Engine) -> bool:
        """Whether a client has freed a lock so recently that a spare would still be there."""
        return boottime.now() - self._freed_at.get(engine, -math.inf) < SECONDS

    def note_freed(self, engine: Engine) -> None:
        """Records that the cluster has freed a lock of this client."""
        self._freed_at[engine] = boottime.now()

    def keep(self, spare: LockLease) -> None:
        """Keeps a spare, and closes it unless it is taken in time."""

        def close() -> None:
            task.spawn(self._close(spare))

        self._kept[spare] = loop.here().call_later(SECONDS, close)

    def take(self, purpose: Purpose) -> LockLease | None:
        """Removes and returns the newest spare for this purpose. The cluster may have ended it."""
        for spare in reversed(self._kept):
            if spare.purpose == purpose:
                self._kept.pop(spare).cancel()
                # Closing the client must end the caller's wait first, and only then this lease.
                spare.end_with_client()
                return spare
        return None

    async def close_in(self, namespace: str) -> None:
        """Closes the spares of a namespace now."""
        for spare in [one for one in self._kept if one.renewer.namespace == namespace]:
            await self._close(spare)

    async def _close(self, spare: LockLease) -> None:
        if spare not in self._kept:
            return  # It was taken while an earlier one was being closed.
        spare.purpose = None
        try:
            if spare.give_up() or spare.is_given_up:
                with contextlib.suppress(HoldfastError):  # The lease has logged it, and expires.
                    await spare.freed()
        finally:
            self._kept.pop(spare, None)


# By process id: a forked child leaves its parent's leases alone.
_spares: dict[int, Spares] = {}


def here() -> Spares:
    """This process's spares."""
    pid = os.getpid()
    return _spares.get(pid) or _spares.setdefault(pid, Spares())
