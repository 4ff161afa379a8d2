"""The connection on which every write of a master passes its fence.

The first write of each transaction is preceded by a write to one of the master's fence rows
(``Membership.stamp``). That write does four things:

- It fails if an heir has ended the master's epoch by deleting the rows. The master then exits.
- It limits how long the transaction may be idle, so that a frozen master blocks no heir.
- It counts the commit. If the answer to ``COMMIT`` is lost, the count shows whether it succeeded.
- It finds a database that has gone back in time, whose counts are too low. The master then exits.

Invariant: an heir deletes a fence row only when no transaction holds it, so no write commits
afterwards.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Callable

import sqlalchemy as sa

from holdfast.buildbot.adapter.connection import ObservedConnection
from holdfast.buildbot.core.outage import Outage, cause_of, outage_of

if TYPE_CHECKING:
    from holdfast.buildbot.shared.database.ids import Ceilings
    from holdfast.buildbot.shared.database.members import Membership
    from holdfast.buildbot.shared.database.scope import Scope


class Interrupted(Exception):
    """An outage has ended an attempt, and its transaction is rolled back.

    This is not an SQLAlchemy error, because Buildbot treats a write's ``ProgrammingError`` as a
    lost race. After a revoked privilege, Buildbot would drop the write or repeat it without a
    pause.
    """

    def __init__(self, error: Exception, outage: Outage, *, is_write: bool) -> None:
        super().__init__(cause_of(error))
        self.error = error
        self.outage = outage
        self.is_write = is_write


class FencedConnection(ObservedConnection):
    """The connection of one attempt.

    Args:
        engine: Buildbot's engine.
        membership: has the fence rows.
        ceilings: keep deleted ids from coming back.
        fence: the row that only this connection writes.
        scope: the caller's.
        idle_s: how long a transaction may be idle after its first write, in seconds.
        read_count: reads a fence row on another connection, and waits for the database to do so.
    """

    def __init__(
        self,
        engine: sa.Engine,
        membership: Membership,
        ceilings: Ceilings,
        fence: str,
        scope: Scope,
        idle_s: float,
        read_count: Callable[[str], int],
    ) -> None:
        try:
            super().__init__(engine)
        except (sa.exc.DBAPIError, OSError) as error:
            raise Interrupted(error, Outage.UNREACHABLE, is_write=False) from error
        self._membership = membership
        self._ceilings = ceilings
        self._fence = fence
        self._scope = scope
        self._idle_s = idle_s
        self._read_count = read_count
        # Copied before the first read, so that each snapshot of this connection has these commits.
        self._known = dict(membership.commits)
        self._count = 0
        self._fenced: Any = None
        """The transaction that has passed the fence."""
        self._is_fencing = False
        self.has_written = False

    def execute(self, statement: Any, *args: Any, **kwargs: Any) -> Any:
        """Runs a statement; a write passes the fence first."""
        execute = super().execute
        if self._is_fencing or not _is_write(statement):
            return execute(statement, *args, **kwargs)
        try:
            self.pass_fence()
            result = self._ceilings.write(self, statement, lambda x: execute(x, *args, **kwargs))
            after = self._scope.after_write
            if after is not None and statement.is_dml and statement.table is after.table:
                after.function(self, result)
        except sa.exc.DBAPIError as error:
            outage = outage_of(error)
            if outage is None:
                raise
            raise Interrupted(error, outage, is_write=True) from error
        return result

    def pass_fence(self) -> None:
        """Writes the fence row and asks the caller's guard, once for each transaction."""
        if self._is_fenced():
            return
        self._is_fencing = True
        try:
            self._count = self._membership.stamp(self, self._fence, self._known, self._idle_s)
        except sa.exc.DBAPIError as error:
            # Whatever its code, this error is not about the caller's data.
            raise Interrupted(error, outage_of(error) or Outage.OTHER, is_write=True) from error
        finally:
            self._is_fencing = False
        self._fenced = self.get_transaction()
        self.has_written = True
        if self._scope.guard is not None:
            self._scope.guard(self)

    def _is_fenced(self) -> bool:
        return self._fenced is not None and self._fenced is self.get_transaction()

    def before_partial_rollback(self) -> None:
        """Notes that the rollback may undo the write to the fence row."""
        self._fenced = None

    def around_commit(self, commit: Callable[[], None]) -> None:
        """Commits. If the answer is lost, the count shows whether the commit has succeeded."""
        is_fenced = self._is_fenced()
        try:
            commit()
        except sa.exc.DBAPIError as error:
            outage = outage_of(error)
            if outage is None or not is_fenced:
                raise
            # The server must end the transaction before the count can be read.
            self.invalidate()
            if self._read_count(self._fence) != self._count:
                raise Interrupted(error, outage, is_write=True) from error
        if is_fenced:
            self._membership.commits[self._fence] = self._count


def _is_write(statement: Any) -> bool:
    if isinstance(statement, sa.TextClause):
        return statement.text.lstrip()[:6].upper() in ("INSERT", "UPDATE", "DELETE")
    return bool(getattr(statement, "is_dml", False))
