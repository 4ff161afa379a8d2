"""Calls from gevent's thread pool and from its hub.

In a monkey-patched program, the package's thread is a greenlet. A thread of gevent's pool is a real
thread with a separate hub, which runs only while that thread waits. So the package's greenlets must
not start there, and they cannot wake that thread through a patched queue.

A plain signal handler usually runs in the hub, the greenlet that switches between all others. No
greenlet runs until the handler returns.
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


def is_patched() -> bool:
    """Whether gevent has turned threads into greenlets."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and monkey.is_module_patched("threading")


def is_hub() -> bool:
    """Whether this is the hub of a patched program, which cannot wait."""
    return is_patched() and isinstance(
        sys.modules["gevent"].getcurrent(), sys.modules["gevent.hub"].Hub
    )


def _hub_of_pool() -> Any:
    """The hub that owns this thread's pool; None on other threads, and in unpatched programs."""
    if not is_patched():
        return None
    worker = sys.modules["gevent"].getcurrent()
    # gevent has no public way from a pool's thread to its pool.
    return getattr(worker, "_hub", None) if type(worker).__module__ == "gevent.threadpool" else None
