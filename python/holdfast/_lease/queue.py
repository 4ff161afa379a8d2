"""Waits in the queue for a lock, under a lease.

The cluster pushes the grant as a change. A repeated request keeps its place in the queue, so a
waiter repeats it whenever its watch may have missed something.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, TypeVar

from holdfast._engine import task
from holdfast._engine.life import pause
from holdfast.errors import Compacted, NotApplied, OutcomeUnknown, SessionExpired, Unavailable
from holdfast.watch import PROGRESS_SECONDS, Watch

if TYPE_CHECKING:
    from collections.abc import Awaitable
    from typing import Callable

    from holdfast.lease import LeaseHolder
    from holdfast.watch import Event, WatchFilter

log = logging.getLogger("holdfast")

T = TypeVar("T")

_PROGRESS_MAX = 5.0
"""Longest time between two progress messages on a waiter's watch, in seconds."""


async def wait_in_queue(
    lease: LeaseHolder,
    what: WatchFilter,
    ask: Callable[[], Awaitable[T | None]],
    grant_in: Callable[[Event], Awaitable[T | None]],
    *,
    asked_after: int,
) -> T:
    """Waits for a grant, even while the cluster does not answer.

    Args:
        lease: the lease that waits.
        what: a filter that matches the grant.
        ask: asks for the grant; None if the lease now waits in the queue.
        grant_in: extracts this lease's grant from a change, or returns None.
        asked_after: a revision before the lease joined the queue.

    Raises:
        LeaseLost: the lease is lost before or during the call.
    """

    async def watch_from(revision: int | None) -> T:
        # Open the watch before asking, so that no grant is missed.
        watch = await Watch.open(lease.context, [what], revision, progress_for(lease.lease.ttl))
        try:
            granted = await ask() if revision is None else None
            while granted is None:
                granted = await grant_in(await _next(watch))
            return granted
        finally:
            watch.close()

    async def stand() -> T:
        revision: int | None = asked_after + 1
        while True:
            try:
                return await watch_from(revision)
            except (Compacted, Unavailable, NotApplied, OutcomeUnknown, SessionExpired) as error:
                log.debug("lease %d waits in line again: %s", lease.lease.id, error)
            revision = None
            await task.sleep(pause(lease.lease.ttl))

    return await lease.guard(stand())


def progress_for(ttl: float) -> float:
    """The interval of progress messages on a watch for a lease with this ttl, in seconds."""
    return min(max(ttl / 3, PROGRESS_SECONDS), _PROGRESS_MAX)


async def _next(watch: Watch) -> Event:
    while True:
        try:
            return (await watch.next()).event
        except Unavailable:
            continue  # The watch resumes once a node answers. The lease limits the wait.
