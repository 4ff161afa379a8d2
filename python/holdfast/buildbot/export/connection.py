"""Opens Buildbot's database without a master, and explains why that fails."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager

import sqlalchemy as sa
from buildbot.db import enginestrategy


class SqlError(Exception):
    """Rows cannot be moved. ``code`` names a section of the runbook."""

    def __init__(self, code: str, what: str, cause: str, help: str) -> None:  # noqa: A002
        super().__init__(f"{what}: {cause}")
        self.code = code
        self.what = what
        self.cause = cause
        self.help = help

    def text(self) -> str:
        """The error as the command prints it: always three lines, whatever the values contain."""
        parts = {f"error[{self.code}]": self.what, "  cause": self.cause, "   help": self.help}
        return "\n".join(f"{name}: {' '.join(part.split())}" for name, part in parts.items())


@contextmanager
def connect(url: str, *, to_write: bool) -> Iterator[sa.Connection]:
    """Connects to Buildbot's database and opens a transaction with a consistent snapshot.

    The transaction is committed at the end, or rolled back on an exception. ``url`` is the value of
    ``c['db']['db_url']``; paths are relative to the current directory. Any database error is raised
    as ``SqlError``.
    """
    engine = _engine(url)
    try:
        with engine.connect() as connection:
            _begin(connection, to_write=to_write)
            yield connection
            connection.commit()
    except sa.exc.SQLAlchemyError as error:
        raise _unusable(f"{'write' if to_write else 'read'} the database", error) from error
    finally:
        engine.dispose()


def _engine(url: str) -> sa.Engine:
    try:
        _refuse_missing(sa.engine.make_url(url))
        return enginestrategy.create_engine(url, basedir=os.getcwd())
    except (sa.exc.SQLAlchemyError, ImportError, TypeError) as error:
        # An invalid URL, a missing driver, or an argument that Buildbot does not accept.
        raise _unusable("open the database", error) from error


def _unusable(act: str, error: Exception) -> SqlError:
    return SqlError(
        "buildbot-database",
        f"cannot {act}",
        str(error).splitlines()[0],
        "give what c['db']['db_url'] says, and bring the tables up to date: buildbot "
        "upgrade-master",
    )


def _refuse_missing(url: sa.URL) -> None:
    """Refuses a missing database file, because SQLite would create an empty one."""
    if not url.drivername.startswith("sqlite"):
        return
    path = os.path.join(os.getcwd(), (url.database or "") % {"basedir": os.getcwd()})
    if not os.path.isfile(path):
        raise SqlError(
            "buildbot-database",
            "there is no database",
            f"{path} is no file",
            "run it in the master's directory, or give an absolute path (sqlite:////srv/…)",
        )


def _begin(connection: sa.Connection, *, to_write: bool) -> None:
    if connection.dialect.name == "sqlite":
        # Python's driver begins a transaction only on the first write, not on reads.
        connection.exec_driver_sql("BEGIN IMMEDIATE" if to_write else "BEGIN")
    else:
        connection.execution_options(isolation_level="REPEATABLE READ")
