"""Tells the waiters and the handles of one lease what the cluster holds. On the loop's thread only.

One watch serves them all, because a lease may wait in more queues than a connection has watches.
It names its change source while the lease has only one, as a standby's does. Otherwise each of a
program's masters would decode the events of all others.

Invariants:
- Whenever the watch opens, the waiters ask again and the claims are read.
- The claims are also read after each renewal, because the watch may be on a stalled connection.
- An event may be older than the answer to a call, so it ends only lower tokens.
"""

from __future__ import annotations

import contextlib
import logging
from typing import TYPE_CHECKING, Callable

from holdfast._engine import task
from holdfast._engine.life import pause
from holdfast._lease.queue import progress_for
from holdfast.changesources import ChangeSource, ChangeSources
from holdfast.errors import HoldfastError, NotFound
from holdfast.watch import ChangeSourceChanged, ChangeSourceFilter, Watch

if TYPE_CHECKING:
    from collections.abc import Iterator
    from concurrent.futures import Future

    from holdfast._engine.context import Context
    from holdfast.held_claim import HeldClaim
    from holdfast.lease import LeaseHolder

log = logging.getLogger("holdfast")


class Waiter:
    """A call that waits for a change source."""

    def __init__(self) -> None:
        self.news: task.Signal[bool] = task.Signal()
        """Fires when it should ask again."""
        self.ended_below = 0
        """The grants with lower tokens have ended."""


class ClaimWatch:
    """Follows the owners of change sources, while a lease has waiters or handles."""

    def __init__(self, holder: LeaseHolder, context: Context) -> None:
        self._holder = holder
        self._context = context
        self._waiters: dict[int, set[Waiter]] = {}
        self._held: dict[int, set[HeldClaim]] = {}
        self._unasked: Callable[[int], None] | None = None
        self._running: list[Future[None]] = []
        # The only change source that the running watch reports; None for all.
        self._only: int | None = None
        self._read_due: task.Signal[bool] = task.Signal()
        context.engine.runtime.on_stale_fence.add(self._note_stale)

    @contextlib.contextmanager
    def waiter(self, source: int) -> Iterator[Waiter]:
        """Registers a waiter. It gets news only after :meth:`start`."""
        waiter = Waiter()
        self._waiters.setdefault(source, set()).add(waiter)
        try:
            yield waiter
        finally:
            self._waiters[source].remove(waiter)
            if not self._waiters[source]:
                del self._waiters[source]
            self._stop_if_unused()

    def is_awaited(self, source: int) -> bool:
        """Whether a change source has a waiter."""
        return source in self._waiters

    def add(self, held: HeldClaim) -> None:
        """Registers a handle."""
        self._held.setdefault(held.fence.changesource_id, set()).add(held)
        self.start()

    def remove(self, held: HeldClaim) -> bool:
        """Forgets a handle; returns whether it was registered."""
        source = held.fence.changesource_id
        if held not in self._held.get(source, ()):
            return False
        self._held[source].remove(held)
        if not self._held[source]:
            del self._held[source]
        self._stop_if_unused()
        return True

    def held_under(self, token: int) -> list[HeldClaim]:
        """The handles of a grant."""
        return [held for held in self._all() if held.fence.token == token]

    def token_in(self, source: ChangeSource) -> int | None:
        """The token, if this lease is the owner."""
        owner = source.claimant
        return owner.token if owner and owner.lease_id == self._holder.lease.id else None

    def report_unasked(self, unasked: Callable[[int], None]) -> None:
        """Reports each grant without a waiter or a handle, until the lease ends."""
        self._unasked = unasked
        self.start()

    def start(self) -> None:
        """Starts watching, unless the watch already reports all that is wanted."""
        if self._running and self._only in (None, self._only_wanted()):
            return
        # Once it is wide, a watch stays so while it is in use.
        self._only = None if self._running else self._only_wanted()
        self._stop()
        if self._holder.is_live:
            self._running = [task.spawn(self._keep_reading()), task.spawn(self._keep_watching())]

    def wake_all(self) -> None:
        """Lets all waiters ask again."""
        for source in list(self._waiters):
            self._wake(source)

    def end(self) -> None:
        """Passes the loss of the lease on to the handles."""
        self._context.engine.runtime.on_stale_fence.discard(self._note_stale)
        self._stop()
        for held in self._all():
            held.follow_lease()

    async def _keep_watching(self) -> None:
        while self._holder.is_live:
            try:
                await self._watch()
            except HoldfastError as error:
                log.debug("%s watches its claims again: %s", self._holder.subject, error)
                if isinstance(error, NotFound):
                    self._only = None  # The change source was removed, so no filter can name it.
            await task.sleep(pause(self._holder.lease.ttl))

    async def _watch(self) -> None:
        progress = progress_for(self._holder.lease.ttl)
        watch = await Watch.open(self._context, [ChangeSourceFilter(self._only)], None, progress)
        try:
            self._read_due.tell(True)
            self.wake_all()
            while True:
                change = await watch.next()
                if isinstance(change.event, ChangeSourceChanged):
                    self._note_change(change.event, change.revision)
        finally:
            watch.close()

    def _note_change(self, event: ChangeSourceChanged, revision: int) -> None:
        ended_below = event.token or revision
        for waiter in self._waiters.get(event.id, ()):
            waiter.ended_below = max(waiter.ended_below, ended_below)
        for held in list(self._held.get(event.id, ())):
            if held.fence.token < ended_below:
                held.note_ended()
        # The master may have got it under an earlier lease, so only an answer counts as a grant.
        if event.master_id == self._holder.lease.master_id:
            if event.id in self._waiters:
                self._wake(event.id)
            elif self._unasked is not None and event.id not in self._held:
                self._unasked(event.id)

    def _wake(self, source: int) -> None:
        for waiter in list(self._waiters.get(source, ())):
            waiter.news.tell(True)

    def _note_stale(self, source: int, token: int) -> None:
        handles = self.held_under(token)
        if any(held.fence.changesource_id == source for held in handles):
            for held in handles:
                held.note_ended()
        elif handles:
            self._read_due.tell(True)  # The fence names another member of the group, or is wrong.

    async def _keep_reading(self) -> None:
        renewed = self._holder.renewals.changed
        while self._holder.is_live:
            await task.any_of(renewed, self._read_due)
            renewed, self._read_due = self._holder.renewals.changed, task.Signal()
            try:
                await self._read()
            except HoldfastError as error:
                log.debug("%s reads its claims again: %s", self._holder.subject, error)
                await task.sleep(pause(self._holder.lease.ttl))
                self._read_due.tell(True)

    async def _read(self) -> None:
        # The answer says nothing about the handles that are added while it is under way.
        believed = self._all()
        sources, only = ChangeSources(self._holder.context), self._only_wanted()
        if only is not None:
            found = list(filter(None, [await sources.get(only)]))
        else:
            owner = None if self._waiters else self._holder.lease.master_id
            found = await sources.list_changesources(master_id=owner)
        owned = {one.id: token for one in found if (token := self.token_in(one))}
        for held in believed:
            if owned.get(held.fence.changesource_id) != held.fence.token:
                held.note_ended()
        tokens = {held.fence.token for held in believed}
        for one in found:
            # A free change source means that the place is gone, as after an interrupted move.
            if one.id in self._waiters and (one.id in owned or one.claimant is None):
                self._wake(one.id)
            elif self._unasked is not None and one.id in owned and owned[one.id] not in tokens:
                self._unasked(one.id)

    def _only_wanted(self) -> int | None:
        """The change source of all waiters and handles, if no other one matters."""
        if len(self._held) > 1 or len(self._waiters) > 1 or self._unasked is not None:
            return None
        wanted = {*self._held, *self._waiters}
        return wanted.pop() if len(wanted) == 1 else None

    def _all(self) -> list[HeldClaim]:
        return [held for handles in self._held.values() for held in handles]

    def _stop_if_unused(self) -> None:
        if not self._waiters and not self._held and self._unasked is None:
            self._stop()

    def _stop(self) -> None:
        running, self._running = self._running, []
        for one in running:
            one.cancel()
