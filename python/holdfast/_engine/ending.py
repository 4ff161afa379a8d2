"""Cleanup functions ("ends") that run when a client closes or the program exits.

An end releases a lock, for example.

Invariants:
- An end runs at most once, on the loop's thread, and only in the process that added it.
- At exit, ends run after all ``atexit`` handlers, and only if no non-daemon thread is alive.
- The exit waits at most :data:`EXIT_SECONDS` for the cluster.
"""

from __future__ import annotations

import atexit
import concurrent.futures
import contextlib
import os
import sys
import threading
from collections.abc import Coroutine
from typing import Any, Callable

from holdfast._engine import loop, task
from holdfast._engine.deadline import Deadline

End = Callable[[bool], Coroutine[Any, Any, object]]
"""A coroutine function; its argument says whether the program is exiting."""

EXIT_SECONDS = 2.0
"""Longest wait for the ends at the exit, in seconds: enough for an election."""

# The ends of all clients, keyed by process id so that a forked child does not run its parent's.
_by_process: dict[int, dict[object, End]] = {}


class Ends:
    """The ends of one client in one process. Any thread may add and remove one."""

    def __init__(self) -> None:
        self._namespaces: dict[object, str | None] = {}

    def __len__(self) -> int:
        return len(self._namespaces)

    def add(self, end: End, namespace: str | None) -> Callable[[], None]:
        """Adds an end and returns a function that removes it."""
        key, every = object(), _of_this_process()
        self._namespaces[key], every[key] = namespace, end

        def forget() -> None:
            self._namespaces.pop(key, None)
            every.pop(key, None)

        return forget

    async def run(self, namespace: str | None, deadline: Deadline) -> None:
        """Runs the ends of one namespace, or of all, and waits for them until the deadline."""
        keys = [key for key, own in self._namespaces.copy().items() if namespace in (None, own)]
        for key in keys:
            self._namespaces.pop(key, None)
        await _run(keys, deadline, is_exit=False)


def _of_this_process() -> dict[object, End]:
    pid = os.getpid()
    if pid not in _by_process:
        _by_process.setdefault(pid, {})
        _end_with_worker()
    return _by_process[pid]


async def _run(keys: list[object], deadline: Deadline, *, is_exit: bool) -> None:
    ends = (_by_process[os.getpid()].pop(key, None) for key in keys)
    running = [task.spawn(end(is_exit)) for end in ends if end is not None]
    for one in running:
        await task.first(one, seconds=deadline.remaining())


def _at_exit() -> None:
    keys = list(_by_process.get(os.getpid(), ()))
    own = threading.current_thread()
    # Threads may still run: Ctrl-C may have interrupted the join, or `multiprocessing` may not have
    # joined them yet.
    is_working = any(not one.daemon and one is not own for one in threading.enumerate())
    if keys and not is_working:
        with contextlib.suppress(concurrent.futures.TimeoutError):
            ending = task.hand_over(lambda: _run(keys, Deadline(EXIT_SECONDS), is_exit=True))
            ending.result(EXIT_SECONDS)
    loop.let_rest()


def _end_with_worker() -> None:
    """Runs the ends in a forked ``multiprocessing`` worker, whose ``os._exit`` skips ``atexit``."""
    if "multiprocessing.util" not in sys.modules:
        return
    import multiprocessing.util

    is_worker = multiprocessing.parent_process() is not None
    if is_worker and multiprocessing.get_start_method(allow_none=True) != "spawn":
        multiprocessing.util.Finalize(None, _at_exit, exitpriority=-sys.maxsize)


class _Last:
    """Runs after all ``atexit`` handlers, whenever they were registered.

    CPython drops the handlers after all have run and before it stops daemon threads.
    """

    is_due = False

    def note_exit(self) -> None:
        self.is_due = True

    def __del__(self) -> None:
        if self.is_due:
            _at_exit()


atexit.register(_Last().note_exit)
