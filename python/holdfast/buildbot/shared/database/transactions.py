"""Fences Buildbot's database calls, and retries those that were interrupted.

The first write of each transaction is preceded by a write to one of the master's fence rows. That
write does three things:

- It fails if an heir has ended the master's epoch by deleting the rows. The master then exits.
- It limits how long the transaction may be idle, so that a frozen master blocks no heir.
- It leaves a token. If the answer to ``COMMIT`` is lost, the token shows whether it succeeded.

Invariants:

- An heir deletes a fence row only when no transaction holds it, so no write commits afterwards.
- A call runs again only if its last transaction was rolled back.
"""

from __future__ import annotations

import itertools
import queue
import time
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, Callable, TypeVar

import sqlalchemy as sa
from twisted.internet import defer

from holdfast.buildbot.core.notes import note
from holdfast.buildbot.core.outage import cause_of
from holdfast.buildbot.shared.database import dialects

if TYPE_CHECKING:
    from collections.abc import Mapping

    from holdfast.buildbot.shared.database.members import Membership

T = TypeVar("T")

PATIENCE_S = 86_400.0
"""How long a call waits for the database, in seconds: as long as Buildbot's own retries."""
PAUSE_MAX_S = 0.5
"""The longest pause between two attempts, in seconds."""
DOUBLINGS_MAX = 6
"""How many times a call's idle limit may double, so that a slow master's writes succeed."""


class Withheld(Exception):
    """A write did not happen, for a reason that needs no traceback in the log."""


class DatabaseAway(Withheld):
    """The database did not answer in time. The outcome of a ``COMMIT`` may be unknown."""


@dataclass(frozen=True)
class Terms:
    """Extra work for the transactions of the running code. The functions run in a thread."""

    guard: Callable[[sa.Connection], None] | None = None
    """Runs before the first write, and refuses it by raising :class:`Withheld`."""
    riders: Mapping[str, Callable[[sa.Connection, Any], None]] = field(default_factory=dict)
    """By table: runs after a write to it, in the same transaction, and gets the result."""


_terms: ContextVar[Terms] = ContextVar("holdfast_terms", default=Terms())  # noqa: B039 - frozen


def under(
    changes: Mapping[str, Any], function: Callable[..., Any], /, *args: Any, **kwargs: Any
) -> defer.Deferred[Any]:
    """Calls a function with some fields of the current :class:`Terms` changed."""
    token = _terms.set(replace(_terms.get(), **changes))
    try:
        return defer.maybeDeferred(function, *args, **kwargs)
    finally:
        _terms.reset(token)


class Transactions:
    """Replaces ``master.db.pool.do``.

    Args:
        pool: Buildbot's pool of database threads.
        membership: has the fence rows, one for each thread.
    """

    def __init__(self, pool: Any, membership: Membership) -> None:
        self._pool = pool
        self.membership = membership
        self._fences: queue.SimpleQueue[str] = queue.SimpleQueue()
        for fence in membership.fences:
            self._fences.put(fence)
        self.tokens = itertools.count(1)
        self._patience_s = PATIENCE_S
        self._answered_at = time.monotonic()
        self._noted_at = float("-inf")

    def do(self, function: Callable[..., T], /, *args: Any, **kwargs: Any) -> defer.Deferred[T]:
        """Calls ``function(conn, …)`` in a thread, under the caller's :class:`Terms`."""
        terms = _terms.get()
        ran = self._pool.do_with_engine(
            lambda engine: self._run(engine, terms, lambda conn: function(conn, *args, **kwargs))
        )
        result: defer.Deferred[T] = ran.addCallback(_raise_withheld)
        return result

    def hurry(self, seconds: float) -> None:
        """Makes calls fail once the database has been down for this many seconds from now."""
        self._patience_s, self._answered_at = seconds, time.monotonic()

    async def settled(self) -> None:
        """Waits until no call is running. Calls that begin afterwards would wait forever."""
        for _ in self.membership.fences:
            await self._pool.do_with_engine(lambda _engine: self._fences.get())

    def persist(self, attempt: Callable[[], T]) -> T:
        """Repeats an attempt until the database answers. Blocks."""
        began = time.monotonic()
        for tries in itertools.count():
            try:
                result = attempt()
            except sa.exc.DBAPIError as error:
                # An error without a statement is a connection error.
                is_connecting = isinstance(error, sa.exc.OperationalError) and not error.statement
                if not (is_connecting or dialects.is_transient(error)):
                    raise
                if dialects.is_read_only(error):
                    self._pool.engine.dispose()
                self._pause(error, began, tries)
            else:
                self._answered_at = time.monotonic()
                return result
        raise AssertionError("the loop has no end")

    def _run(self, engine: sa.Engine, terms: Terms, call: Callable[[sa.Connection], Any]) -> Any:
        fence = self._fences.get()
        doublings = 0

        def attempt() -> Any:
            nonlocal doublings
            idle_s = self.membership.idle_s * 2 ** min(doublings, DOUBLINGS_MAX)
            with _Fenced(engine, self, fence, terms, idle_s) as conn:
                try:
                    return call(conn)
                finally:
                    doublings += conn.has_written

        try:
            return self.persist(attempt)
        except Withheld as error:
            # Returned, because Buildbot's pool logs each exception as fatal.
            return _Withholding(error)
        finally:
            self._fences.put(fence)

    def _pause(self, error: sa.exc.DBAPIError, began: float, tries: int) -> None:
        now = time.monotonic()
        reason = cause_of(error)
        if now > began + PATIENCE_S or now > self._answered_at + self._patience_s:
            raise DatabaseAway(f"the database does not answer: {reason}") from error
        if now > self._noted_at + 10:
            self._noted_at = now
            note(f"repeating a database call: {reason}")
        time.sleep(min(0.05 * tries, PAUSE_MAX_S))


@dataclass(frozen=True)
class _Withholding:
    error: Withheld


def _raise_withheld(result: Any) -> Any:
    if isinstance(result, _Withholding):
        raise result.error
    return result


class _Fenced(sa.Connection):
    """The connection of one attempt."""

    def __init__(
        self, engine: sa.Engine, calls: Transactions, fence: str, terms: Terms, idle_s: float
    ) -> None:
        super().__init__(engine)
        self._calls = calls
        self._fence = fence
        self._terms = terms
        self._idle_s = idle_s
        self._token = ""
        self._fenced: Any = None
        """The transaction that has passed the fence."""
        self._is_fencing = False
        self.has_written = False

    def execute(self, statement: Any, *args: Any, **kwargs: Any) -> Any:
        if self._is_fencing or not _is_write(statement):
            return super().execute(statement, *args, **kwargs)
        if not self._is_fenced():
            self._pass_fence()
        result = super().execute(statement, *args, **kwargs)
        rider = self._terms.riders.get(statement.table.name) if statement.is_dml else None
        if rider is not None:
            rider(self, result)
        return result

    def _is_fenced(self) -> bool:
        return self._fenced is not None and self._fenced is self.get_transaction()

    def _pass_fence(self) -> None:
        self._token = str(next(self._calls.tokens))
        self._is_fencing = True
        try:
            self._calls.membership.stamp(self, self._fence, self._token, self._idle_s)
        finally:
            self._is_fencing = False
        self._fenced = self.get_transaction()
        self.has_written = True
        if self._terms.guard is not None:
            self._terms.guard(self)

    def _commit_impl(self) -> None:
        try:
            super()._commit_impl()
        except sa.exc.DBAPIError as error:
            if not (error.connection_invalidated and self._is_fenced() and self._has_committed()):
                raise

    def _has_committed(self) -> bool:
        calls = self._calls
        return calls.persist(lambda: calls.membership.last_token(self._fence)) == self._token


def _is_write(statement: Any) -> bool:
    if isinstance(statement, sa.TextClause):
        return statement.text.lstrip()[:6].upper() in ("INSERT", "UPDATE", "DELETE")
    return bool(getattr(statement, "is_dml", False))
