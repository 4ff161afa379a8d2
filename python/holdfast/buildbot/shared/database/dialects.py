"""Differences between PostgreSQL and MariaDB: errors, time-outs and table engines."""

from __future__ import annotations

import math
from typing import Any

import sqlalchemy as sa

_POSTGRESQL_TRANSIENT = ("08", "57P", "40001", "40P01", "25P03", "25006", "53300")
"""Prefixes of SQLSTATE codes: connection, shutdown, serialization, deadlock, idle transaction,
read-only after a fail-over, too many connections."""
_MARIADB_TRANSIENT = frozenset(
    {1020, 1040, 1047, 1053, 1205, 1213, 1290, 1927, 2002, 2003, 2006, 2013}
)
"""The same kinds of errors, and the time-out of a row lock."""

_WRITE = "UPDATE object_state SET value_json = :text WHERE objectid = :objectid AND name = :name"
_WRITE_MARIADB = sa.text(_WRITE)
_WRITE_POSTGRESQL = sa.text(
    f"{_WRITE} RETURNING set_config('idle_in_transaction_session_timeout', :idle_ms, true)"
)
_WITHOUT_TRANSACTIONS = sa.text(
    "SELECT table_name FROM information_schema.tables"
    " WHERE table_schema = DATABASE() AND engine <> 'InnoDB' ORDER BY table_name"
)


def unfit(conn: sa.Connection, tables: Any) -> str | None:
    """Returns why a database cannot check fences, or None. ``tables`` are Buildbot's, by name."""
    if conn.dialect.name == "postgresql":
        return None
    if not getattr(conn.dialect, "is_mariadb", False):
        return f"database='shared' needs PostgreSQL or MariaDB, not {conn.dialect.name}"
    found = [name for name in conn.scalars(_WITHOUT_TRANSACTIONS) if name in tables]
    if not found:
        return None
    return (
        f"database='shared' needs transactions, and {len(found)} of Buildbot's tables, such as "
        f"{found[0]}, are not InnoDB tables. Run ALTER TABLE name ENGINE=InnoDB for each of them, "
        "and add ?storage_engine=InnoDB to the URL of the database"
    )


def write_limited(conn: sa.Connection, objectid: int, name: str, text: str, idle_s: float) -> bool:
    """Replaces a text in ``object_state``; returns whether the row exists.

    From then on, the server rolls the transaction back if it is idle for ``idle_s`` seconds.
    """
    values = {"objectid": objectid, "name": name, "text": text}
    if conn.dialect.name == "postgresql":
        values["idle_ms"] = str(round(idle_s * 1000))
        return conn.execute(_WRITE_POSTGRESQL, values).first() is not None
    seconds = math.ceil(idle_s)
    if conn.info.get("holdfast_idle_s") != seconds:
        conn.exec_driver_sql(f"SET SESSION idle_write_transaction_timeout = {seconds}")
        conn.info["holdfast_idle_s"] = seconds
    return bool(conn.execute(_WRITE_MARIADB, values).rowcount)


def is_read_only(error: sa.exc.DBAPIError) -> bool:
    """Whether the connection leads to a former primary. If so, a new connection is needed."""
    return _sqlstate(error.orig) == "25006" or error.orig.args[:1] == (1290,)


def is_transient(error: sa.exc.DBAPIError) -> bool:
    """Whether the same transaction can succeed on a new connection."""
    if error.connection_invalidated:
        return True
    cause = error.orig
    if cause.args and isinstance(cause.args[0], int):
        return cause.args[0] in _MARIADB_TRANSIENT
    code = _sqlstate(cause)
    if code is None:
        # The error comes from the driver itself: the server did not answer.
        return isinstance(error, sa.exc.OperationalError)
    return code.startswith(_POSTGRESQL_TRANSIENT)


def _sqlstate(cause: Exception) -> str | None:
    return getattr(cause, "pgcode", None) or getattr(cause, "sqlstate", None)
