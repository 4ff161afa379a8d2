"""How a thread of the program waits for an operation.

The operation runs on the loop's thread, and the waiting thread holds no lock. So a signal handler
may raise or make a call at any moment, as during any blocking call.
"""

from __future__ import annotations

import concurrent.futures
import inspect
import logging
import math
import queue
import traceback
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any, Callable, TypeVar

from holdfast._engine import green, loop, task
from holdfast._engine.promise import Promise
from holdfast._engine.task import wait

if TYPE_CHECKING:
    from collections.abc import Awaitable, Coroutine

    _Call = Callable[..., Awaitable[bytes]]

T = TypeVar("T")

_LOGGING_MAX = 1.0
"""Longest wait for a cleanup inside ``logging``, in seconds. The loop's thread may need the lock of
a log handler that this thread has, and renews no lease until it gets it."""


def run(operation: task.Make[T], undo: Callable[[T], object] | None = None) -> T:
    """The result of an operation, which is cancelled or undone if this thread is interrupted.

    Raises:
        RuntimeError: this thread cannot wait (``loop.can_wait``); the operation has not begun.
    """
    promise: Promise[T] = Promise()
    try:
        loop.check_can_wait()
        return task.hand_over(operation, undo, promise).result()
    except BaseException:
        _give_up(promise, undo)
        raise
    finally:
        del promise  # The traceback of its exception refers to this frame.


def result_of(future: Future[T]) -> T:
    """Waits for a future, and cancels it if this thread is interrupted."""
    try:
        return future.result()
    finally:
        future.cancel()


def finish(future: Future[Any], seconds: float = math.inf) -> None:
    """Waits for a cleanup operation, which continues if this thread is interrupted or gives up.

    Returns at once if this thread cannot wait: the garbage collector runs ``__del__`` on any
    thread. Gives up after ``seconds``, and sooner in a signal handler that has interrupted a log
    call.
    """
    if not loop.can_wait():
        return
    if _ends_within(future, _LOGGING_MAX) or (
        not _is_logging() and _ends_within(future, seconds - _LOGGING_MAX)
    ):
        future.result()


def with_callbacks(operation: Callable[[_Call], Coroutine[Any, Any, T]]) -> T:
    """Waits for an operation, and runs the user's functions that it calls on this thread."""
    asked: queue.SimpleQueue[Callable[[], None] | None] = green.simple_queue()

    async def call(function: Callable[..., bytes], *given: object) -> bytes:
        made: Future[bytes] = Promise()

        def make() -> None:
            try:
                value = function(*given)
            except BaseException as error:
                # The operation cleans up and re-raises it.
                task.fail(made, error)
            else:
                task.settle(made, value)

        asked.put(make)
        return await wait(made)

    promise: Promise[T] = Promise()
    promise.add_done_callback(lambda _: asked.put(None))
    try:
        loop.check_can_wait()
        task.hand_over(lambda: operation(call), None, promise)
        while (make := loop.take(asked)) is not None:
            make()
        return promise.result()
    except BaseException:
        _give_up(promise, None)
        raise


def _ends_within(future: Future[Any], seconds: float) -> bool:
    try:
        future.exception(None if seconds == math.inf else seconds)
    except concurrent.futures.TimeoutError:
        return False
    return True


def _is_logging() -> bool:
    frames = traceback.walk_stack(inspect.currentframe())
    return any(frame.f_globals is vars(logging) for frame, _ in frames)


def _give_up(promise: Promise[T], undo: Callable[[T], object] | None) -> None:
    promise.loop.call_soon(lambda: task.abandon(promise, undo))
