"""Work that goes on when its caller is cancelled, so that the next call need not start again.

Getting around a failed node takes seconds. A program that cancels each wait sooner, as with
``asyncio.wait_for``, would otherwise never get past that node.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Generic, TypeVar

from holdfast._engine import task
from holdfast.errors import Unavailable

if TYPE_CHECKING:
    from concurrent.futures import Future

T = TypeVar("T")


class Errand(Generic[T]):
    """Runs one piece of work at a time, which must have a deadline. Loop thread only."""

    def __init__(self) -> None:
        # By process id, because the parent's work does not go on in a forked child.
        self._begun: dict[int, tuple[Future[T], task.Signal[bool]]] = {}

    async def run(self, make: task.Make[T]) -> T:
        """Returns the outcome of the work that a cancelled call has left, or else of ``make``."""
        pid = os.getpid()
        if pid not in self._begun or _has_timed_out(self._begun[pid][0]):
            self._begun[pid] = _begin(make)
        work, ended = self._begun[pid]
        await ended.wait()
        self._begun.pop(pid, None)
        return work.result()


def _begin(make: task.Make[T]) -> tuple[Future[T], task.Signal[bool]]:
    ended: task.Signal[bool] = task.Signal()
    work = task.start(make)
    work.add_done_callback(lambda _: ended.tell(True))
    return work, ended


def _has_timed_out(work: Future[T]) -> bool:
    """Whether it met an outage while nobody waited. That outage may be long over."""
    return work.done() and not work.cancelled() and isinstance(work.exception(), Unavailable)
