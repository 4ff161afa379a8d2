"""SQLAlchemy's connection, whose events cannot handle the error of a commit."""

from __future__ import annotations

from typing import Callable

from sqlalchemy.engine import Connection

from holdfast.buildbot.adapter.parts import Part, Use

# SQLAlchemy 1.4 lacks this name, and the shared layout needs version 2.
_CONNECTION = Part("sqlalchemy:Connection")

_CONNECTION.hook(Use.SHARED, "_commit_impl()")
_CONNECTION.hook(Use.SHARED, "_rollback_to_savepoint_impl(name)")


class ObservedConnection(Connection):
    """A connection whose subclass sees each commit, and each rollback to a savepoint."""

    def around_commit(self, commit: Callable[[], None]) -> None:
        """Must call ``commit``, which sends ``COMMIT``."""
        raise NotImplementedError

    def before_partial_rollback(self) -> None:
        """Called before a rollback to a savepoint."""
        raise NotImplementedError

    def _commit_impl(self) -> None:
        self.around_commit(super()._commit_impl)

    def _rollback_to_savepoint_impl(self, name: str) -> None:
        self.before_partial_rollback()
        super()._rollback_to_savepoint_impl(name)
