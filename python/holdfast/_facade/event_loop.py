"""Notices when the asyncio event loop of a standby is closed or abandoned.

asyncio tells nobody of either, and the package's thread would renew the lease for good. A loop that
is only blocked still counts as running, because the work may be what blocks it.
"""

from __future__ import annotations

import contextlib
from functools import partial
from typing import TYPE_CHECKING, Any

from holdfast._engine import clock, task

if TYPE_CHECKING:
    import asyncio

    from holdfast._standby.standby import Run

_POLL_MIN = 0.1
"""Shortest time between two looks, in seconds: a fifth of the shortest ttl."""
_POLL_MAX = 1.0
"""Longest time between two looks, in seconds."""


def watch(run: Run[Any], event_loop: asyncio.AbstractEventLoop) -> None:
    """Ends the run if the loop is closed, and its turn if the loop has not run for one ttl."""
    task.spawn(partial(_watch, run, event_loop))


async def _watch(run: Run[Any], event_loop: asyncio.AbstractEventLoop) -> None:
    ttl = run.settings.ttl
    # Fires in the loop's next round, so that a brief run between two looks counts too.
    has_run: task.Signal[bool] | None = None
    since = 0.0
    while not await run.ended.wait(min(max(ttl / 5, _POLL_MIN), _POLL_MAX)):
        if event_loop.is_closed():
            run.end_without_worker("its event loop was closed")
            return
        if event_loop.is_running():
            has_run = None
        elif has_run is None or has_run.told:
            has_run, since = task.Signal(), clock.monotonic()
            with contextlib.suppress(RuntimeError):  # It has just been closed.
                event_loop.call_soon_threadsafe(has_run.tell, True)
        elif clock.monotonic() - since >= ttl:
            run.release_unattended(f"its event loop has not run for {ttl:g} s")
