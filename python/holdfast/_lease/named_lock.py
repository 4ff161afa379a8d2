"""A lock object: threads or tasks acquire it one by one, and each gets the cluster's lock.

Invariants:
- The object has at most one grant, and at most one caller in the cluster's queue. Its other callers
  wait locally, in order of arrival.
- An acquisition lasts until the program releases it, even if the grant is lost meanwhile. So the
  blocks of one object never overlap.
- A forked child starts with an empty queue, and never frees its parent's grant.
"""

from __future__ import annotations

import contextlib
import os
import threading
from collections import deque
from dataclasses import replace
from typing import TYPE_CHECKING

from holdfast._engine import arguments, boottime, task
from holdfast._lease import lock_advice as _lock_advice
from holdfast._lease.held_grant import BlockGrant
from holdfast.errors import HoldfastError, LeaseLost, LockTaken

if TYPE_CHECKING:
    from concurrent.futures import Future

    from holdfast._lease.lock_request import Request
    from holdfast.locks import HeldLock, Locks


class NamedLock:
    """A reusable lock object. Thread-safe."""

    def __init__(self, locks: Locks, request: Request) -> None:
        self._locks = locks
        self.request = request
        self.acquisition: Acquisition | None = None
        """The last acquisition that got the lock."""
        self._queue = _Queue()

    def __reduce__(self) -> tuple[type[NamedLock], tuple[Locks, Request]]:
        return NamedLock, (self._locks, self.request)

    @property
    def held(self) -> HeldLock | None:
        """The grant that this process has acquired and not released. It may be lost."""
        last = self.acquisition
        return None if last is None or last.is_over or last.is_inherited else last.held

    def patience(self, blocking: bool, timeout: float | None) -> float | None:
        """How long ``acquire`` waits with these arguments, in seconds; None: without a limit."""
        if timeout is None or timeout == -1:
            return self.request.wait if blocking else 0.0
        if not blocking:
            raise ValueError("can't specify a timeout for a non-blocking call")
        if arguments.seconds("timeout", timeout) < 0:
            raise ValueError(f"timeout is {timeout}; give 0 or more seconds, or -1 for no limit")
        return timeout

    def acquire(
        self, seconds: float | None, *, blocks_thread: bool = False
    ) -> task.Make[Acquisition]:
        """Returns an operation that waits for this object, then for the lock, within ``seconds``.

        Raises:
            LockTaken: one of them was not free within this time.
            LeaseLost: the client was closed meanwhile.
        """
        name, user = self.request.name, threading.get_ident()
        thread = user if blocks_thread else None
        request = replace(self.request, wait=seconds, began=boottime.now(), thread=thread)
        return lambda: self._locks.unless_closed(
            name, self._acquire(request, user), Acquisition.give_up
        )

    def release(self, acquisition: Acquisition | None, *, is_failing: bool = False) -> Future[None]:
        """Ends an acquisition at once. The future is done when the cluster has answered.

        With ``is_failing``, nothing is raised.

        Raises:
            RuntimeError: the acquisition is already over.
            LeaseLost: the lock was lost, and the program has not seen that.
        """
        if acquisition is not None and not acquisition.is_over:
            if not acquisition.give_up() and not is_failing:
                acquisition.held.lease.check_unseen()
        elif not is_failing:
            raise RuntimeError(f"cannot release lock {self.request.name!r}: it is not acquired")
        return task.hand_over(lambda: _released(acquisition, is_failing=is_failing))

    async def _acquire(self, request: Request, user: int) -> Acquisition:
        if self._queue.pid != os.getpid():
            self._queue = _Queue()
        queue, place = self._queue, task.Signal[bool]()
        queue.places.append(place)
        try:
            if queue.places[0] is not place:
                await self._await_head(place, request)
            last = self.acquisition
            if last is not None and not last.is_inherited:
                # Otherwise a non-blocking call could find the lock held by the last one.
                with contextlib.suppress(LeaseLost, TimeoutError):
                    await task.within(request.time_left(), task.start(last.freed()))
            held = await self._locks.hold_as(request)
        except BaseException:
            queue.leave(place)
            raise
        held.lease.user = user
        self.acquisition = Acquisition(held, queue, place)
        return self.acquisition

    async def _await_head(self, place: task.Signal[bool], request: Request) -> None:
        _lock_advice.check_shared_object(self._locks.namespace, request)
        if (held := self.held) is not None and request.wait != 0:
            _lock_advice.check_wait(held.lease, request)
        if await place.wait(request.wait_left()):
            return
        if self.held is None:
            # The caller ahead may be waiting for a cluster that is down, and not for a holder.
            await self._locks.check_reachable(request)
        if not place.told:
            raise LockTaken(request.name)


class Acquisition:
    """One grant of a lock object, from its acquire to its release."""

    def __init__(self, held: HeldLock, queue: _Queue, place: task.Signal[bool]) -> None:
        self.held = held
        self.grant = BlockGrant(self, held.lease, held.lease, held.fence)
        self.is_over = False
        self._queue = queue
        self._place = place

    @property
    def is_inherited(self) -> bool:
        """Whether this process is a forked child of the one that acquired it."""
        return self._queue.pid != os.getpid()

    def give_up(self) -> bool:
        """Ends the acquisition without waiting. Returns whether the lock was still held."""
        was_live = self.held.lease.give_up()
        if not self.is_inherited:
            task.spawn(self._pass_on)
        self.is_over = True
        return was_live

    async def freed(self) -> None:
        """Waits until the cluster has answered the release, if one was sent.

        Raises:
            LeaseLost: the cluster had already ended the grant.
        """
        try:
            if self.held.lease.is_given_up:
                await self.held.lease.freed()
        except LeaseLost:
            raise
        except HoldfastError:
            pass  # The lease has logged the error and will expire. The work was protected.

    async def _pass_on(self) -> None:
        self.is_over = True
        self._queue.leave(self._place)


class _Queue:
    """The callers of one object in one process. On the package's thread only."""

    def __init__(self) -> None:
        self.pid = os.getpid()
        self.places: deque[task.Signal[bool]] = deque()
        """The first one holds the lock, or waits for it in the cluster."""
        self._is_waking = False

    def leave(self, place: task.Signal[bool]) -> None:
        with contextlib.suppress(ValueError):
            self.places.remove(place)
        # A woken caller may fail at once, and must not wake the next one from deeper in the stack.
        if self._is_waking:
            return
        self._is_waking = True
        try:
            while self.places and not self.places[0].told:
                self.places[0].tell(True)
        finally:
            self._is_waking = False


async def _released(acquisition: Acquisition | None, *, is_failing: bool) -> None:
    try:
        if acquisition is not None and not acquisition.is_inherited:
            await acquisition.freed()
    except LeaseLost:
        if not is_failing:
            raise
