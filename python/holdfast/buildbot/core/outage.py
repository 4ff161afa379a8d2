"""Distinguishes an outage of the master's database from other errors.

Buildbot retries a query only if SQLite is locked or MySQL has gone away. All other errors reach the
caller, including a refused connection.
"""

from __future__ import annotations

import sqlalchemy as sa

PAUSE_S = 1.0
"""Pause before retrying a failed database, in seconds."""
_BAD_STRING = 1366
"""MySQL's code for text that a column cannot store. Some drivers call it operational."""
_OUTAGES = (
    sa.exc.OperationalError,
    sa.exc.InterfaceError,
    sa.exc.InternalError,  # PostgreSQL: the server is read-only.
    sa.exc.DisconnectionError,
    sa.exc.TimeoutError,
)


def is_outage(error: BaseException) -> bool:
    """Whether the database has failed, so that the same query may succeed later."""
    if isinstance(error, sa.exc.DBAPIError):
        if error.connection_invalidated:
            return True
        if error.orig is not None and error.orig.args[:1] == (_BAD_STRING,):
            return False
    return isinstance(error, _OUTAGES)


def cause_of(error: BaseException) -> str:
    """Describes an error in one line, without the query and its values."""
    cause = getattr(error, "orig", None) or error
    line = str(cause).strip().partition("\n")[0]
    return f"{type(cause).__name__}: {line}"
