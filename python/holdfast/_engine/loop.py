"""The one thread that runs a process's coroutines, connections and timers.

Invariants:
- A process has at most one loop, started by the first call. A forked child closes the inherited
  loop's file descriptors (see ``fork``), so that peers notice when the parent dies. It starts a new
  loop when it needs one.
- Callbacks run on this thread, one at a time. Their exceptions are logged and affect nothing else.
- Other threads hand work over without a lock, so a signal handler or the garbage collector may
  interrupt them anywhere. Signal handlers never run on this thread.
- Once interpreter shutdown has stopped this thread, a waiting thread runs the loop instead.
"""

from __future__ import annotations

import _thread
import contextlib
import heapq
import itertools
import logging
import math
import os
import queue
import selectors
import socket
import sys
import threading
import time
import weakref
from collections import deque
from functools import partial
from typing import Callable, TypeVar

from holdfast._engine import clock, fork, green

log = logging.getLogger("holdfast")

Callback = Callable[[], None]
T = TypeVar("T")

_RECEIVE_BYTES = 256 << 10
"""How much is read from a socket at a time, in bytes."""
_SWEEP_MIN = 512
"""Minimum number of cancelled timers before they are swept."""
_SHARED_SECONDS = 0.01
"""How late a shared timer may be, in seconds."""
_TIMER_MAX = 1e12
"""Longest timer delay, in seconds: effectively never, but finite."""
_SLEEP_MAX = 3600.0
"""Longest sleep, in seconds; ``epoll`` refuses more than 24 days."""
_SIGNAL_SECONDS = 0.2
"""How often the waiting main thread checks for signals, in seconds. A signal does not wake it if it
arrives just before the wait, or on another thread."""
_LAST_CALL_SECONDS = 10.0
"""Longest wait during interpreter shutdown, in seconds. Once modules are torn down, a call may
never finish."""
_REST_SECONDS = 0.1
"""How long the exit waits for the thread to finish its round, in seconds."""


class Timer:
    """A scheduled callback."""

    __slots__ = ("_callback", "_loop")

    def __init__(self, loop: Loop, callback: Callback) -> None:
        self._loop = loop
        self._callback: Callback | None = callback

    def cancel(self) -> None:
        """Cancels the callback, unless it is already running."""
        if self._callback is not None:
            self._callback = None
            self._loop.note_cancelled()

    def _fire(self) -> None:
        callback, self._callback = self._callback, None
        if callback is not None:
            callback()


class _Freed(weakref.ref):  # type: ignore[type-arg] # Python 3.9 cannot say of what
    """A weak reference that is also the callback to run when its object is freed."""

    __slots__ = ("callback",)

    callback: Callback

    def __call__(self) -> None:
        self.callback()


class Loop:
    """The thread, its timers and its sockets. Use :func:`here`."""

    def __init__(self) -> None:
        self._selector = selectors.DefaultSelector()
        self._woken_by, self._waker = socket.socketpair()
        self._woken_by.setblocking(False)
        self._waker.setblocking(False)
        if sys.platform == "win32":
            # The pair is a TCP connection there, on which a byte could wait for an acknowledgement.
            self._waker.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._selector.register(self._woken_by, selectors.EVENT_READ, self._drain)
        self._sockets: set[socket.socket] = {self._woken_by, self._waker}
        self._buffer = memoryview(bytearray(_RECEIVE_BYTES))
        self._soon: deque[Callback] = deque()
        self._timers: list[tuple[float, int, Timer]] = []
        self._watched: dict[int, _Freed] = {}
        self._numbers = itertools.count()
        self._cancelled = 0
        self._shared: dict[object, Callback] = {}
        self._shared_due = 0.0
        # True between rounds. Set before the last check of `_soon`, so that no callback is missed.
        self._is_asleep = True
        # The number of the current round, and of the last one for which a wake-up was sent.
        self._rounds = 0
        self._woken_for = -1
        self._is_started = False
        self._pid = os.getpid()
        # The loop's thread. One entry at most: if two threads start, one exits at once.
        self._thread: dict[None, int] = {}
        self._native_id: int | None = None

    def call_soon(self, callback: Callback) -> None:
        """Runs the callback on the loop's thread, after those queued earlier."""
        if self._pid != os.getpid():
            return
        if not self._is_started and not sys.is_finalizing():
            # This fails if the process is at its thread limit. A later call tries again.
            start_thread(self._run, "holdfast")
            self._is_started = True
        self._soon.append(callback)
        if self._is_asleep and self._woken_for != (nth := self._rounds):
            try:  # noqa: SIM105 - `suppress` costs three calls
                self._waker.send(b"\0")
            except BlockingIOError:
                pass  # The buffer is full, so a wake-up is already pending.
            # Only now, so that an interruption can cause a second wake-up but not lose one.
            self._woken_for = nth

    def call_later(self, seconds: float, callback: Callback) -> Timer:
        """Runs the callback on the loop's thread after ``seconds``, by CLOCK_MONOTONIC.

        Raises:
            ValueError: the time is NaN.
        """
        if not 0.0 <= seconds <= _TIMER_MAX:
            seconds = max(min(seconds, _TIMER_MAX), 0.0)
            if math.isnan(seconds):
                raise ValueError("the time to wait is nan; it must be a number of seconds")
        timer = Timer(self, callback)
        entry = (clock.monotonic() + float(seconds), next(self._numbers), timer)
        if self._thread.get(None) == threading.get_ident():
            heapq.heappush(self._timers, entry)
        else:
            self.call_soon(partial(self._add_timer, entry))
        return timer

    def shared_timer(self, seconds: float) -> dict[object, Callback]:
        """The callbacks that run after ``seconds``, or up to 10 ms later. Loop thread only.

        Add a callback under any key, and remove it to cancel it. That is cheaper than a timer.
        """
        due = clock.monotonic() + seconds
        if not due <= self._shared_due <= due + _SHARED_SECONDS:
            self._shared_due, self._shared = due + _SHARED_SECONDS, {}
            self.call_later(seconds + _SHARED_SECONDS, partial(_call_all, self._shared))
        return self._shared

    def call_when_freed(self, owner: object, callback: Callback) -> None:
        """Runs the callback in the first round after the garbage collector has freed the owner."""
        # The collector calls no Python code, in which a KeyboardInterrupt would be lost.
        freed = _Freed(owner, self._soon.append)
        key = id(freed)

        def call() -> None:
            del self._watched[key]
            callback()

        freed.callback = call
        self._watched[key] = freed

    def note_cancelled(self) -> None:
        """Counts a cancelled timer. They are swept once most timers are cancelled."""
        self._cancelled += 1

    def watch(self, sock: socket.socket, events: int, callback: Callable[[int], None]) -> None:
        """Calls back whenever the socket is ready for these events. On the loop's thread only."""
        if sock in self._sockets:
            self._selector.modify(sock, events, callback)
        else:
            self._selector.register(sock, events, callback)
            self._sockets.add(sock)

    def receive(self, sock: socket.socket) -> memoryview:
        """As ``sock.recv``, but the next call overwrites the bytes. On the loop's thread only."""
        return self._buffer[: sock.recv_into(self._buffer)]

    def close(self, sock: socket.socket) -> None:
        """Closes a socket. On the loop's thread only."""
        if sock in self._sockets:
            self._sockets.discard(sock)
            self._selector.unregister(sock)
        sock.close()

    def abandon(self) -> None:
        """Closes a forked child's copies of the parent's descriptors.

        Does not touch the selector's registrations, which the parent shares.
        """
        for sock in self._sockets:
            sock.close()
        # A child inherits no kqueue, so elsewhere its number may belong to another file by now.
        if sys.platform == "linux":
            self._selector.close()

    def _add_timer(self, entry: tuple[float, int, Timer]) -> None:
        # If it was cancelled on its way here, a sweep may have forgotten it already.
        if entry[2]._callback is not None:
            heapq.heappush(self._timers, entry)

    def _drain(self, _: int) -> None:
        try:  # noqa: SIM105 - `suppress` costs three calls
            self._woken_by.recv(4096)
        except BlockingIOError:
            pass

    def _run(self) -> None:
        own = threading.get_ident()
        if self._thread.setdefault(None, own) != own:
            return
        _running[self._pid, own] = self
        self._native_id = threading.get_native_id()
        while True:
            try:
                self._round(_SLEEP_MAX)
            except BaseException:
                # The selector or the program's logging has failed.
                with contextlib.suppress(BaseException):
                    log.exception("the thread of holdfast met an error, and goes on")
                time.sleep(0.1)

    def _stand_in(self, items: queue.SimpleQueue[T], seconds: float) -> None:
        """Runs the stopped thread's loop until an item arrives or ``seconds`` pass."""
        until = clock.monotonic() + seconds
        own = self._thread[None] = threading.get_ident()
        _running[self._pid, own] = self
        try:
            while items.empty() and clock.monotonic() < until:
                self._round(until - clock.monotonic())
            self._is_asleep = True
        finally:
            _running.pop((self._pid, own), None)

    def _round(self, seconds_max: float) -> None:
        self._rounds += 1
        self._is_asleep = True
        if self._timers:
            seconds_max = min(seconds_max, self._timers[0][0] - clock.monotonic())
        ready = self._selector.select(0.0 if self._soon else max(seconds_max, 0.0))
        self._is_asleep = False
        for key, events in ready:
            _call(key.data, events)
        for _ in range(len(self._soon)):
            _call(self._soon.popleft())
        now = clock.monotonic()
        while self._timers and self._timers[0][0] <= now:
            _call(heapq.heappop(self._timers)[2]._fire)
        if self._cancelled >= max(_SWEEP_MIN, len(self._timers) // 2):
            self._timers = [entry for entry in self._timers if entry[2]._callback is not None]
            heapq.heapify(self._timers)
            self._cancelled = 0


def _call_all(callbacks: dict[object, Callback]) -> None:
    # A callback may add or remove others.
    while callbacks:
        _call(callbacks.pop(next(iter(callbacks))))


def _call(callback: Callable[..., None], *arguments: int) -> None:
    try:
        callback(*arguments)
    except BaseException:
        log.exception("a callback failed")


# The process and thread ids of running loops: a forked child reuses the thread ids of its parent.
_running: dict[tuple[int, int], Loop] = {}
# Keyed by process id, so that a fork needs no lock: locks held at the fork stay with the parent's
# loop.
_loops: dict[int, Loop] = {}


def here() -> Loop:
    """This process's loop."""
    pid = os.getpid()
    loop = _loops.get(pid)
    if loop is None:
        fork.close_inherited()
        loop = _loops.setdefault(pid, green.outside_pool(Loop))
    return loop


def current() -> Loop | None:
    """The loop, if this is its thread."""
    return _running.get((os.getpid(), threading.get_ident()))


def is_current() -> bool:
    """Whether this is the loop's thread."""
    return (os.getpid(), threading.get_ident()) in _running


def can_wait() -> bool:
    """Whether the loop keeps running while this thread waits for it.

    It does not if this is the loop's thread, or if interpreter shutdown stopped it mid-round. Under
    gevent the loop is a greenlet of this thread, and no wait returns in the hub or during shutdown.
    """
    if is_current() or green.is_hub():
        return False
    if not sys.is_finalizing():
        return True
    return here()._is_asleep and here()._native_id != threading.get_native_id()


def check_can_wait() -> None:
    """Raises RuntimeError unless :func:`can_wait`."""
    if can_wait():
        return
    if is_current():
        raise RuntimeError(
            "a blocking call of holdfast cannot run on holdfast's own thread, where __del__ and "
            "logging handlers may run; make the call from another thread"
        )
    if green.is_hub():
        raise RuntimeError(
            "a blocking call of holdfast cannot run in gevent's hub, where signal handlers run; "
            "use gevent.signal_handler or gevent.spawn"
        )
    raise RuntimeError("the interpreter is ending; make the last calls of holdfast in atexit")


def take(items: queue.SimpleQueue[T], seconds: float | None = None) -> T:
    """Waits for an item that the loop puts into a queue, without a lock.

    Raises:
        queue.Empty: no item arrived within ``seconds``.
        RuntimeError: this thread cannot wait.
    """
    check_can_wait()
    if sys.is_finalizing():
        here()._stand_in(items, _LAST_CALL_SECONDS)
        if items.empty():
            raise RuntimeError("the interpreter is ending, and a call of holdfast got no answer")
    left = math.inf if seconds is None else seconds
    while left > _SIGNAL_SECONDS and threading.get_ident() == threading.main_thread().ident:
        try:
            return items.get(timeout=_SIGNAL_SECONDS)
        except queue.Empty:
            left -= _SIGNAL_SECONDS
    return items.get(timeout=None if seconds is None else max(left, 0.0))


def let_rest() -> None:
    """Waits briefly until the loop is between rounds, where another thread can take over."""
    loop = _loops.get(os.getpid())
    until = clock.monotonic() + _REST_SECONDS
    while loop is not None and (loop._soon or not loop._is_asleep) and clock.monotonic() < until:
        time.sleep(0.001)


def start_thread(target: Callable[[], object], name: str) -> None:
    """Runs a function on a new daemon thread, or on this one during interpreter shutdown.

    Raises:
        RuntimeError: the process is at its thread limit.
    """

    def launch() -> None:
        try:
            threading.Thread(target=target, name=name, daemon=True).start()
        except RuntimeError:
            target()  # The thread limit allowed only this thread.

    if sys.is_finalizing():
        target()
    else:
        # `Thread.start` takes locks and waits, so a signal handler must not interrupt it.
        green.outside_pool(lambda: _thread.start_new_thread(launch, ()))


# In a forked child, the parent's loops. They are kept alive, because freeing them would take locks
# that the parent's threads may have held.
_inherited: list[Loop] = []


def _abandon_inherited() -> None:
    own = os.getpid()
    for pid in list(_loops):
        # Several threads may make their first call at once.
        if pid != own and (loop := _loops.pop(pid, None)) is not None:
            _inherited.append(loop)
            loop.abandon()
    for key in _running.copy():
        if key[0] != own:
            _running.pop(key, None)


fork.in_child(_abandon_inherited)
