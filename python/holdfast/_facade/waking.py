"""Hands the outcomes of futures to asyncio, and wakes an event loop once for all that have landed.

``asyncio.wrap_future`` wakes it for each one. That is a system call, at which the two threads also
trade the interpreter's lock.
"""

from __future__ import annotations

import asyncio
from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any, Callable, TypeVar

from holdfast._engine import loop

if TYPE_CHECKING:
    from concurrent.futures import Future

    _Batch = deque[Callable[[], None]]

T = TypeVar("T")

_batches: dict[tuple[loop.Loop, asyncio.AbstractEventLoop], _Batch] = {}
"""What each event loop gets next. Only the package's thread uses it, and a forked child ignores the
entries of its parent's thread."""


def wrap(future: Future[T]) -> asyncio.Future[T]:
    """As ``asyncio.wrap_future``: cancelling either future cancels the other."""
    event_loop = asyncio.get_running_loop()
    wrapper: asyncio.Future[T] = event_loop.create_future()

    def give_up(_: object) -> None:
        future.cancel()

    wrapper.add_done_callback(give_up)
    future.add_done_callback(partial(_note_landed, event_loop, wrapper, give_up))
    return wrapper


def _note_landed(
    event_loop: asyncio.AbstractEventLoop,
    wrapper: asyncio.Future[T],
    give_up: Callable[[object], None],
    future: Future[T],
) -> None:
    copy = partial(_copy, future, wrapper, give_up)
    if not loop.is_current():
        _wake(event_loop, deque([copy]))
        return
    key = loop.here(), event_loop
    batch = _batches.get(key)
    if batch is None:
        batch = _batches[key] = deque()
        key[0].call_soon(lambda: _wake(event_loop, _batches.pop(key)))
    batch.append(copy)


def _wake(event_loop: asyncio.AbstractEventLoop, batch: _Batch) -> None:
    try:
        event_loop.call_soon_threadsafe(_deliver, event_loop, batch)
    except RuntimeError:
        # Nothing waits on a closed event loop.
        if not event_loop.is_closed():
            raise


def _deliver(event_loop: asyncio.AbstractEventLoop, batch: _Batch) -> None:
    try:
        while batch:
            batch.popleft()()
    finally:
        # A signal handler has raised, and the program may run the event loop again.
        if batch:
            event_loop.call_soon(_deliver, event_loop, batch)


def _copy(future: Future[T], wrapper: asyncio.Future[T], give_up: Callable[[Any], None]) -> None:
    if wrapper.done():
        return
    wrapper.remove_done_callback(give_up)
    if future.cancelled():
        wrapper.cancel()
    elif (error := future.exception()) is not None:
        wrapper.set_exception(error)
    else:
        wrapper.set_result(future.result())
