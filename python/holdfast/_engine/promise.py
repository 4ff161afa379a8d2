"""The future that a program's thread gets for work on the loop's thread, and that calls use there.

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
from concurrent.futures import CancelledError, Future, InvalidStateError
from typing import Any, Callable, Optional, TypeVar

from holdfast._engine import green, loop

log = logging.getLogger("holdfast")

T = TypeVar("T")


_Outcome = tuple[Any, Optional[BaseException]]
"""A result, or an error."""
_CANCELLED: _Outcome = (None, None)
"""Told apart from a result of None by its identity."""


class Promise(Future[T]):
    """A lock-free future. Only the loop's thread sets its result or exception.

    It has none of the base class's state, which costs more than all of this class.
    """

    def __init__(self, own: loop.Loop | None = None) -> None:
        self.loop = own or loop.here()
        # One entry at most: `setdefault` is the atomic step.
        self._outcome: dict[None, _Outcome] = {}
        self._callbacks: list[Callable[[Future[T]], object]] = []
        self._is_published = False

    def __repr__(self) -> str:
        state = "cancelled" if self.cancelled() else "finished" if self.done() else "pending"
        return f"<{type(self).__name__} at {id(self):#x} state={state}>"

    def running(self) -> bool:
        return False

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
            self.loop.call_soon(self._publish)

    def exception(self, timeout: float | None = None) -> BaseException | None:
        if not self._outcome:
            told: queue.SimpleQueue[object] = green.simple_queue()
            self.add_done_callback(told.put)
            try:
                loop.take(told, timeout)
            except queue.Empty:
                raise concurrent.futures.TimeoutError from None
        outcome = self._outcome[None]
        if outcome is _CANCELLED:
            raise CancelledError
        return outcome[1]

    def result(self, timeout: float | None = None) -> T:
        outcome = self._outcome.get(None, _CANCELLED)
        error = self.exception(timeout) if outcome is _CANCELLED else outcome[1]
        if error is None:
            result: T = self._outcome[None][0]
            return result
        try:
            raise error
        finally:
            # Its traceback refers to this frame.
            del self, error

    def set_result(self, result: T) -> None:
        self._decide((result, None))

    def set_exception(self, exception: BaseException | None) -> None:
        self._decide((None, exception))

    def settle(self, result: T) -> None:
        """As :meth:`set_result`, but does nothing if it is done or cancelled."""
        outcome = (result, None)
        if self._outcome.setdefault(None, outcome) is outcome:
            self._publish()

    def wake_waiter(self) -> None:
        """Runs the latest callback now, in place of when it is done. On the loop's thread only."""
        self._callbacks.pop()(self)

    def _decide(self, outcome: _Outcome) -> None:
        if self._outcome.setdefault(None, outcome) is not outcome:
            raise InvalidStateError
        self._publish()

    def _cancel(self) -> None:
        if self._outcome.setdefault(None, _CANCELLED) is _CANCELLED:
            self._publish()

    def _publish(self) -> None:
        self._is_published = True
        while self._callbacks:
            try:
                self._callbacks.pop(0)(self)
            except BaseException:
                log.exception("a callback failed")


class FullPromise(Promise[T]):
    """A promise that ``concurrent.futures.wait`` and ``as_completed`` also accept."""

    def __init__(self) -> None:
        Future.__init__(self)
        super().__init__()

    def _publish(self) -> None:
        if not self._is_published:
            result, error = self._outcome[None]
            if self.cancelled():
                Future.cancel(self)
            elif error is None:
                Future.set_result(self, result)
            else:
                Future.set_exception(self, error)
        super()._publish()
