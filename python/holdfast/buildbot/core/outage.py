"""Classifies the errors of a master's database, for both layouts.

Every database error is an *outage*, unless it is known to be about the statement or its data. So an
error that nobody has thought of delays a change, and does not lose it.

Codes are PostgreSQL's SQLSTATEs or their classes (manual, appendix A), and MariaDB's error numbers.
"""

from __future__ import annotations

import enum

import sqlalchemy as sa
from twisted.internet.defer import FirstError

PAUSE_S = 1.0
"""Pause before retrying a failed database, in seconds."""
DRIVERS = ("psycopg2", "psycopg", "pg8000", "pymysql", "mysqldb", "pysqlite")
"""The drivers whose codes this module can read, by SQLAlchemy's names."""
_BLAMED = "holdfast_is_of_database"


class Withheld(Exception):
    """A write did not happen, for a reason that needs no traceback in the log."""


class Outage(enum.Enum):
    """The cause of a database failure after which the same call may succeed."""

    UNREACHABLE = enum.auto()
    """The connection is lost or refused."""
    READ_ONLY = enum.auto()
    """The connection may lead to a former primary."""
    CONFLICT = enum.auto()
    """The server has rolled the transaction back in favour of another one."""
    DENIED = enum.auto()
    """The database user lacks a privilege."""
    TIME_OUT = enum.auto()
    """The statement ran, or waited for a lock, for too long."""
    OTHER = enum.auto()
    """Anything else, such as a full disk or a missing table."""


_CODES: dict[str | int, Outage | None] = {
    **dict.fromkeys(("08", "57", "25P03", "53300"), Outage.UNREACHABLE),
    **dict.fromkeys((1040, 1047, 1053, 1927, 2002, 2003, 2006, 2013), Outage.UNREACHABLE),
    **dict.fromkeys(("25006", 1290, 1792), Outage.READ_ONLY),
    **dict.fromkeys(("40001", "40P01", 1020, 1213), Outage.CONFLICT),
    **dict.fromkeys(("42501", 1044, 1142, 1143), Outage.DENIED),
    **dict.fromkeys(("57014", "55P03", 1205, 1317, 1969), Outage.TIME_OUT),
    # A sequence has run out, which is not the fault of one row.
    "2200H": Outage.OTHER,
    # A value is invalid or too large, or violates a constraint.
    **dict.fromkeys(("21", "22", "23", "54", 1118, 1153, 1292, 1364, 1690, 4025)),
    # A text does not fit the column's character set.
    **dict.fromkeys((1267, 1270, 1271, 1300, 1366)),
    # The statement is malformed, has a value of the wrong type, or follows an ignored error.
    **dict.fromkeys(("42601", "42804", "42846", "42883", "42P18", "25P02", 1064, 1241, 1242)),
}
_SQLITE_BUSY = (
    "database is locked",
    "database table is locked",
    "database schema is locked",
    # Another process has kept a lock of the WAL-index for 10 s, as a frozen master may.
    "locking protocol",
)
_SQLITE_STATEMENT = (
    "near ",
    "too many ",
    "Expression tree",
    "no such function",
    "integer overflow",
)
"""The beginnings of SQLite's messages. Python has SQLite's codes only from version 3.11 on."""


def outage_of(error: BaseException | None) -> Outage | None:
    """Returns the kind of outage; None if the same call would fail again."""
    if isinstance(error, FirstError):
        return outage_of(error.subFailure.value)
    if isinstance(error, (sa.exc.DisconnectionError, sa.exc.TimeoutError)):
        return Outage.UNREACHABLE
    if not isinstance(error, sa.exc.DBAPIError):
        return None
    if error.connection_invalidated:
        return Outage.UNREACHABLE
    code = _code_of(error.orig)
    if isinstance(code, str):
        return _CODES.get(code, _CODES.get(code[:2], Outage.OTHER))
    if isinstance(error, (sa.exc.DataError, sa.exc.IntegrityError)):
        return None
    if code is not None:
        return _CODES.get(code, Outage.OTHER)
    if isinstance(error, sa.exc.OperationalError) and type(error.orig).__module__ == "sqlite3":
        # Another writer has the whole database, so all calls would wait alike.
        if str(error.orig).startswith(_SQLITE_BUSY):
            return Outage.UNREACHABLE
        return None if str(error.orig).startswith(_SQLITE_STATEMENT) else Outage.OTHER
    # Without a code, the error is the driver's own: it has no answer, or cannot send a value.
    if isinstance(error, (sa.exc.OperationalError, sa.exc.InterfaceError)):
        return Outage.UNREACHABLE
    return None if isinstance(error, sa.exc.ProgrammingError) else Outage.OTHER


def is_outage(error: BaseException | None) -> bool:
    """Whether the database has failed, so that the same query may succeed later."""
    return outage_of(error) is not None


def blame_database(error: BaseException) -> BaseException:
    """Marks an error that leaves the master's pool, and returns it."""
    vars(error)[_BLAMED] = True
    return error


def is_of_database(error: BaseException | None) -> bool:
    """Whether an error comes from the master's database. A site's code may use other databases."""
    if isinstance(error, FirstError):
        return is_of_database(error.subFailure.value)
    return hasattr(error, _BLAMED)


def is_our_outage(error: BaseException | None) -> bool:
    """As :func:`is_outage`, for an error that has passed through a site's code."""
    return is_of_database(error) and is_outage(error)


def is_sites_error(error: BaseException | None) -> bool:
    """Whether the site's code has failed by itself, as it would on stock Buildbot."""
    if isinstance(error, FirstError):
        return is_sites_error(error.subFailure.value)
    return not (isinstance(error, Withheld) or is_of_database(error))


def cause_of(error: BaseException) -> str:
    """Describes an error in one line, without the query and its values."""
    cause = getattr(error, "orig", None) or error
    lines = str(_fields_of(cause).get("M", cause)).strip().split("\n")
    if isinstance(error, sa.exc.OperationalError) and not error.statement and not _code_of(cause):
        # libpq writes a line for each host that it has tried, and indents its advice.
        return f"{type(cause).__name__}: {'; '.join(one for one in lines if one[:1].strip())}"
    return f"{type(cause).__name__}: {lines[0]}"


def _code_of(cause: BaseException) -> str | int | None:
    if cause.args and isinstance(cause.args[0], int):
        return cause.args[0]
    code = getattr(cause, "pgcode", None) or getattr(cause, "sqlstate", None)
    return code or _fields_of(cause).get("C")


def _fields_of(cause: BaseException) -> dict[str, str]:
    """pg8000 passes on the fields of the server's ErrorResponse."""
    return cause.args[0] if cause.args and isinstance(cause.args[0], dict) else {}
