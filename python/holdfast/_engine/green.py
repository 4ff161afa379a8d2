"""Calls from gevent's thread pool.

In a monkey-patched program, the package's thread is a greenlet. A thread of gevent's pool is a real
thread with a separate hub, which runs only while that thread waits. So the package's greenlets must
not start there, and they cannot wake that thread through a patched queue.
"""

from __future__ import annotations

import _queue
import queue
import sys
from typing import Any, Callable, TypeVar

T = TypeVar("T")


def simple_queue() -> queue.SimpleQueue[Any]:
    """A queue on which the calling thread can wait for the package's thread."""
    return queue.SimpleQueue() if _hub_of_pool() is None else _queue.SimpleQueue()


def outside_pool(function: Callable[[], T]) -> T:
    """Calls a function that never waits. A pool's thread has the pool's owner call it."""
    hub = _hub_of_pool()
    if hub is None:
        return function()
    outcomes: queue.SimpleQueue[tuple[T] | BaseException] = _queue.SimpleQueue()

    def call() -> None:
        try:
            outcomes.put((function(),))
        except BaseException as error:
            outcomes.put(error)

    hub.loop.run_callback_threadsafe(call)
    outcome = outcomes.get()
    if isinstance(outcome, BaseException):
        raise outcome
    return outcome[0]


def _hub_of_pool() -> Any:
    """The hub that owns this thread's pool; None on other threads, and in unpatched programs."""
    monkey = sys.modules.get("gevent.monkey")
    if monkey is None or not monkey.is_module_patched("threading"):
        return None
    worker = sys.modules["gevent"].getcurrent()
    # gevent has no public way from a pool's thread to its pool.
    return getattr(worker, "_hub", None) if type(worker).__module__ == "gevent.threadpool" else None
