"""The future that a program's thread gets for work on the loop's thread.

``concurrent.futures.Future`` takes a lock in each method. A signal handler that raises may leave
that lock held. One that makes a call may wait for the loop while the loop waits for the lock.

Invariants:
- No method takes a lock outside the loop's thread, so each may be interrupted anywhere.
- One atomic step decides the outcome. The loop's thread then publishes it and runs the callbacks.
"""

from __future__ import annotations

import concurrent.futures
import logging
import queue
from collections import deque
from concurrent.futures import CancelledError, Future, InvalidStateError
from typing import Any, Callable, NamedTuple, TypeVar

from holdfast._engine import green, loop

log = logging.getLogger("holdfast")

T = TypeVar("T")


class _Outcome(NamedTuple):
    result: Any = None
    error: BaseException | None = None


_CANCELLED = _Outcome()


class Promise(Future[T]):
    """A lock-free future. Only the loop's thread sets its result or exception."""

    def __init__(self) -> None:
        super().__init__()
        self.loop = loop.here()
        # One entry at most: `setdefault` is the atomic step.
        self._outcome: dict[None, _Outcome] = {}
        self._callbacks: deque[Callable[[Future[T]], object]] = deque()
        self._is_published = False

    def done(self) -> bool:
        return bool(self._outcome)

    def cancelled(self) -> bool:
        return self._outcome.get(None) is _CANCELLED

    def cancel(self) -> bool:
        if not self._outcome:
            if loop.is_current():
                self._cancel()
            else:
                # Schedule this first, so that an interruption leaves no outcome unpublished.
                self.loop.call_soon(self._cancel)
        return self._outcome.setdefault(None, _CANCELLED) is _CANCELLED

    def add_done_callback(self, fn: Callable[[Future[T]], object]) -> None:
        if self._is_published:
            fn(self)
            return
        self._callbacks.append(fn)
        if self._is_published:
            self.loop.call_soon(self._call_back)

    def exception(self, timeout: float | None = None) -> BaseException | None:
        if not self._outcome:
            told: queue.SimpleQueue[object] = green.simple_queue()
            self.add_done_callback(told.put)
            try:
                loop.take(told, timeout)
            except queue.Empty:
                raise concurrent.futures.TimeoutError from None
        if self.cancelled():
            raise CancelledError
        return self._outcome[None].error

    def result(self, timeout: float | None = None) -> T:
        error = self.exception(timeout)
        if error is None:
            result: T = self._outcome[None].result
            return result
        try:
            raise error
        finally:
            # Its traceback refers to this frame.
            del self, error

    def set_result(self, result: T) -> None:
        self._decide(_Outcome(result))
        super().set_result(result)
        self._call_back()

    def set_exception(self, exception: BaseException | None) -> None:
        self._decide(_Outcome(None, exception))
        super().set_exception(exception)
        self._call_back()

    def _decide(self, outcome: _Outcome) -> None:
        if self._outcome.setdefault(None, outcome) is not outcome:
            raise InvalidStateError

    def _cancel(self) -> None:
        if self._outcome.setdefault(None, _CANCELLED) is _CANCELLED:
            super().cancel()
            self._call_back()

    def _call_back(self) -> None:
        self._is_published = True
        while self._callbacks:
            try:
                self._callbacks.popleft()(self)
            except BaseException:
                log.exception("a callback failed")
