"""Runs Buildbot's database calls behind the :mod:`.fence`, and repeats them after an outage.

While the database is unreachable, a call keeps its thread: no other call could use it, and the
queue keeps its order. After any other outage the call leaves the thread pool, because calls to
other tables may still work. :func:`patience_s` says how long it is repeated.

Invariant: a call runs again only if its last transaction was rolled back.
"""

from __future__ import annotations

import itertools
import math
import queue
import threading
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Callable, TypeVar

import sqlalchemy as sa
from twisted.internet import defer, task

from holdfast.buildbot.core.mutex import Semaphore
from holdfast.buildbot.core.notes import note
from holdfast.buildbot.core.outage import Outage, Withheld, blame_database, outage_of
from holdfast.buildbot.core.timers import steady
from holdfast.buildbot.shared.database.fence import FencedConnection, Interrupted
from holdfast.buildbot.shared.database.scope import Scope, current

if TYPE_CHECKING:
    from holdfast.buildbot.shared.database.ids import Ceilings
    from holdfast.buildbot.shared.database.members import Membership

T = TypeVar("T")
Query = Callable[[sa.Connection], Any]

PATIENCE_S = 86_400.0
"""How long a call waits for the database, in seconds: as long as Buildbot's own retries."""
BRIEF_PATIENCE_S = 600.0
"""How long a call waits that may never succeed, in seconds.

An example is a clean-up that always times out.
"""
PAUSE_MAX_S = 0.5
"""The longest pause between two attempts, in seconds."""
DOUBLINGS_MAX = 6
"""How many times a call's idle limit may double, so that a slow master's writes succeed."""
STUCK_S = 60.0
"""How long a stop may last, counted from the start of a hung or abandoned call, in seconds."""


class DatabaseAway(Withheld):
    """The database did not answer in time. The outcome of a ``COMMIT`` may be unknown."""


def patience_s(scope: Scope, failed: Interrupted) -> float:
    """Returns how long a call is repeated, in seconds. With 0, the caller gets the error."""
    if scope.is_patient:
        return math.inf
    if failed.outage is Outage.UNREACHABLE:
        return PATIENCE_S
    if failed.is_write:
        return BRIEF_PATIENCE_S if failed.outage is Outage.TIME_OUT else PATIENCE_S
    # The query itself may be the cause, and a page would add another one at each reload.
    return 0.0 if failed.outage in (Outage.TIME_OUT, Outage.OTHER) else BRIEF_PATIENCE_S


@dataclass(eq=False)
class _Call:
    query: Query
    scope: Scope
    began: float
    doublings: int = 0


class Transactions:
    """Replaces ``master.db.pool.do``.

    Args:
        pool: Buildbot's pool of database threads.
        membership: has the fence rows, one for each thread.
        ceilings: keep deleted ids from coming back.
    """

    def __init__(self, pool: Any, membership: Membership, ceilings: Ceilings) -> None:
        self._ceilings = ceilings
        self._pool = pool
        self._membership = membership
        self._fences: queue.SimpleQueue[str] = queue.SimpleQueue()
        for fence in membership.fences:
            self._fences.put(fence)
        self._repeating = Semaphore(max(1, len(membership.fences) // 3))
        """Leaves most threads to first attempts, however many calls keep failing."""
        self._calls: set[_Call] = set()
        self._stop_s = math.inf
        self._stop_began = math.inf
        self._failed_at = math.inf
        """The start time of the first call that was abandoned during the stop."""
        self._answered_at = time.monotonic()
        self._noted_at = -math.inf

    def do(self, function: Callable[..., T], /, *args: Any, **kwargs: Any) -> defer.Deferred[T]:
        """Calls ``function(conn, …)`` in a thread, in the caller's :class:`.scope.Scope`."""
        call = _Call(lambda conn: function(conn, *args, **kwargs), current.get(), time.monotonic())
        self._calls.add(call)
        done: defer.Deferred[T] = self._pool.do_with_engine(self._in_thread, call)
        return done.addBoth(self._after_first_attempt, call)

    def longest_wait_s(self) -> float:
        """Returns the age of the oldest call that has not ended."""
        now = time.monotonic()
        return now - min((call.began for call in self._calls), default=now)

    def hurry(self, seconds: float) -> None:
        """Gives an outage only this many seconds from now, because the master stops."""
        self._stop_began = self._answered_at = time.monotonic()
        self._stop_s = seconds
        threading.Thread(target=self._exit_if_stuck, name="holdfast-stop", daemon=True).start()

    async def settled(self) -> None:
        """Waits until no call is running. Calls that begin afterwards would wait forever."""
        while self._calls:
            await task.deferLater(steady(self._pool.reactor), 0.02)
        # The thread of a cancelled call may still run.
        for _ in self._membership.fences:
            await self._pool.do_with_engine(lambda _engine: self._fences.get())

    def _after_first_attempt(self, result: Any, call: _Call) -> Any:
        """Handles the result of a first attempt.

        Nearly all calls end here, and a coroutine for each would cost measurable CPU time.
        """
        if isinstance(result, (Interrupted, Withheld)):
            return defer.Deferred.fromCoroutine(self._after_failure(result, call))
        self._calls.discard(call)
        return result

    async def _after_failure(self, result: Any, call: _Call) -> Any:
        try:
            tries = 0
            while isinstance(result, Interrupted):
                if patience_s(call.scope, result) == 0:
                    raise blame_database(result.error)
                self._check_patience(call, result, self._stop_began)
                tries += 1
                result = await self._repeat(call, tries)
            if isinstance(result, Withheld):
                raise result
            return result
        except DatabaseAway:
            if self._stop_began < math.inf:
                self._failed_at = min(self._failed_at, call.began)
            if call.scope.unit is not None:
                call.scope.unit.abandon()
            raise
        finally:
            self._calls.discard(call)

    async def _repeat(self, call: _Call, tries: int) -> Any:
        async with self._repeating:
            result = await self._pool.do_with_engine(self._in_thread, call)
            if isinstance(result, Interrupted):
                # Pausing in turn limits the rate of failures, and does not slow the recovery.
                await task.deferLater(steady(self._pool.reactor), _pause_s(tries))
        return result

    def _in_thread(self, engine: sa.Engine, call: _Call) -> Any:
        fence = self._fences.get()
        try:
            return self._until_reached(call, lambda: self._attempt(engine, call, fence))
        except (Interrupted, Withheld) as error:
            if isinstance(error, Interrupted) and error.outage is Outage.READ_ONLY:
                engine.dispose()
            # Returned, because Buildbot's pool logs each exception as fatal.
            return error
        finally:
            self._fences.put(fence)

    def _attempt(self, engine: sa.Engine, call: _Call, fence: str) -> Any:
        def read_count(fence: str) -> int:
            return self._until_reached(call, lambda: self._read_count(fence))

        idle_s = self._membership.idle_s * 2 ** min(call.doublings, DOUBLINGS_MAX)
        conn = FencedConnection(
            engine, self._membership, self._ceilings, fence, call.scope, idle_s, read_count
        )
        try:
            with conn:
                return call.query(conn)
        except sa.exc.SQLAlchemyError as error:
            outage = outage_of(blame_database(error))
            if outage is None:
                raise
            raise Interrupted(error, outage, is_write=conn.has_written) from error

    def _read_count(self, fence: str) -> int:
        try:
            return self._membership.read_count(fence)
        except (sa.exc.SQLAlchemyError, OSError) as error:
            # Whatever the error is, the call must keep its fence row until it knows the outcome.
            self._membership.close()
            raise Interrupted(error, Outage.UNREACHABLE, is_write=False) from error

    def _until_reached(self, call: _Call, attempt: Callable[[], T]) -> T:
        """Repeats an attempt while the database is unreachable. Blocks."""
        for tries in itertools.count():
            try:
                result = attempt()
            except Interrupted as failed:
                if failed.outage is not Outage.UNREACHABLE:
                    raise
                call.doublings += failed.is_write
                self._check_patience(call, failed, self._answered_at)
                time.sleep(_pause_s(tries))
            else:
                self._answered_at = time.monotonic()
                return result
        raise AssertionError("the loop has no end")

    def _check_patience(self, call: _Call, failed: Interrupted, since: float) -> None:
        """Raises ``DatabaseAway``, or logs the retry. A stopping master counts from ``since``."""
        now = time.monotonic()
        if now > call.began + patience_s(call.scope, failed) or now > since + self._stop_s:
            raise DatabaseAway(f"the database does not answer: {failed}") from failed.error
        if now > self._noted_at + 10:
            self._noted_at = now
            note(f"repeating a database call: {failed}")

    def _exit_if_stuck(self) -> None:
        """Ends a stop that waits for a hung thread, or for a build that could not be ended."""
        while True:
            time.sleep(PAUSE_MAX_S)
            oldest = min([self._failed_at, *(call.began for call in self._calls.copy())])
            if time.monotonic() > max(oldest, self._stop_began) + STUCK_S:
                self._membership.exit(f"the database has held up the stop for {STUCK_S:g} s")


def _pause_s(tries: int) -> float:
    return min(0.05 * tries, PAUSE_MAX_S)
