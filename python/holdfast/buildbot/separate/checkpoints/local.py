"""A master's own database: what it records about its site, and how Buildbot's writes are followed.

The *seal* shows that a master has run without ``standby=True``. It has the highest ids and the last
heartbeat, and each transaction that raises one of them renews it.
"""

from __future__ import annotations

import secrets
import sys
from dataclasses import asdict
from typing import TYPE_CHECKING, Any, Callable, TypeVar

import sqlalchemy as sa

from holdfast.buildbot.adapter.patches import is_module_of_site
from holdfast.buildbot.core.notes import note
from holdfast.buildbot.core.outage import is_outage
from holdfast.buildbot.separate.checkpoints.records import CLASS, text_of, value_of
from holdfast.buildbot.separate.checkpoints.succession import Membership, Own
from holdfast.buildbot.separate.checkpoints.tables import IDS, Tables
from holdfast.buildbot.separate.checkpoints.touches import Touches

if TYPE_CHECKING:
    from buildbot.db.pool import DBThreadPool

T = TypeVar("T")

COPY = "checkpoint"
"""The key of a checkpoint that the cluster has not taken."""
JOINED = "joined"
"""The key of the last site that the database has joined empty, or as another master's copy."""
_OBJECT = {"name": "site", "class_name": CLASS}
_UNREAD = frozenset(
    {"steps", "logs", "logchunks", "build_properties", "build_data", "test_results", "masters"}
)
"""Busy tables whose writes do not call for a checkpoint."""


def get(tables: Tables, key: str) -> Any:
    """Returns one of the plugin's values, or None."""
    query = """select value_json from objects o join object_state s on objectid = o.id
        where o.name = ? and class_name = ? and s.name = ?"""
    return value_of(tables.value(query, *_OBJECT.values(), key) or "null")


def put(tables: Tables, key: str, value: Any) -> None:
    """Stores one of the plugin's values."""
    put_text(tables, key, text_of(value))


def put_text(tables: Tables, key: str, text: str) -> None:
    """As :func:`put`, for a value that is JSON already."""
    row = {"objectid": tables.find("objects", _OBJECT), "name": key, "value_json": text}
    tables.put("object_state", row)


def own(tables: Tables, name: str) -> Own:
    """Describes the database of the master with this name."""
    schema = tables.value("select version_num from alembic_version")
    return Own(name, _membership(tables), schema, max(tables.tops().values()), get(tables, JOINED))


def record(tables: Tables, membership: Membership) -> None:
    """Stores the membership. Call it also in each transaction that has added rows with ids."""
    put(tables, "membership", asdict(membership))
    put(tables, "seal", _seal(tables))


def leave(tables: Tables) -> None:
    """Ends the membership."""
    put(tables, COPY, None)
    record(tables, Membership(former=_membership(tables).site))


def is_member(tables: Tables) -> bool:
    """Whether the database belongs to a site. A broken seal ends the membership."""
    if _membership(tables).site is None:
        return False
    sealed = get(tables, "seal")
    # A master that starts under a new name has already added its row.
    found = _seal(tables, sealed["master"])
    # Lower values mean nothing: upgrade-master resets the heartbeats, and sites delete old rows.
    if all(value <= sealed[key] for key, value in found.items()):
        return True
    note("this database has left its site, because a master has used it without standby=True")
    leave(tables)
    return False


def _membership(tables: Tables) -> Membership:
    return Membership(**get(tables, "membership") or {})


def _seal(tables: Tables, last_master: int | None = None) -> dict[str, int]:
    query = "select max(id), max(last_active) from masters where id <= coalesce(?, id)"
    [(master, beat)] = tables.run(query, last_master)
    return {**tables.tops(), "master": master or 0, "beat": beat or 0}


class Local:
    """Runs transactions on the database's only thread, and listens to those of Buildbot."""

    def __init__(self, pool: DBThreadPool) -> None:
        self._pool = pool
        self.writes = 0
        """Rises with each statement that may change a checkpoint."""
        self.touches = Touches()
        self.seconds: Callable[[], float] = pool.reactor.seconds
        """The clock of the times in Buildbot's rows."""
        self.floor = 0
        """The lowest id for a new row."""
        self.numbers: dict[int, int] = {}
        """The highest build number that an earlier master may have used, by builder."""
        self._has_failed = False

    def listen(self) -> None:
        """Follows Buildbot's statements for the life of the process."""
        sa.event.listen(self._pool.engine, "before_execute", self._before, retval=True)
        sa.event.listen(self._pool.engine, "before_cursor_execute", self._before_sql)
        sa.event.listen(self._pool.engine, "after_execute", self._after)
        sa.event.listen(self._pool.engine, "handle_error", self._failed)

    async def run(self, work: Callable[..., T], *args: Any) -> T:
        """Calls a function with :class:`Tables`, in one transaction. Raises SQLite's errors."""

        def transaction(conn: Any) -> T:
            tables = _tables(conn)
            if self._has_failed:
                # A database that can only be read has lost work, which no checkpoint may confirm.
                with tables.db:
                    put(tables, "probe", secrets.token_hex(16 << 10))
                self._has_failed = False
            with tables.db:
                return work(tables, *args)

        result: T = await self._pool.do(transaction)
        return result

    def _before(self, conn: Any, statement: Any, rows: Any, row: Any, _options: Any) -> Any:
        table = _written_by(statement)
        if table is not None and table not in _UNREAD:
            self.writes += 1
            self.touches.follow(conn, table)
        if table in IDS and statement.is_insert and not rows:
            # SQLite counts on from the highest id.
            if self.floor and _tables(conn).tops()[table] < self.floor:
                row = {IDS[table]: self.floor, **row}
            if table == "changes" and (row.get("parent_changeids") or 0) < self.floor:
                # Another master may have built that parent, or later changes; see `blame`.
                row = {**row, "parent_changeids": None}
            if table == "builds" and row.get("builderid") in self.numbers:
                row = {**row, "number": max(row["number"], self.numbers[row["builderid"]] + 1)}
        return statement, rows, row

    def _before_sql(
        self, conn: Any, _cursor: Any, _text: str, _values: Any, context: Any, _is_many: bool
    ) -> None:
        """Follows all tables from a site's first statement on.

        A new temporary trigger aborts the open queries of its connection, and the site may write
        while it goes through one. Also, ``exec_driver_sql`` does not reach :meth:`_before`.
        """
        if is_module_of_site(_issuer()):
            self.touches.follow(conn, "")
            self.writes += context.compiled is None

    def _after(
        self, conn: Any, statement: Any, _rows: Any, _row: Any, _options: Any, result: Any
    ) -> None:
        table = _written_by(statement)
        if (table in IDS and statement.is_insert) or (table == "masters" and result.rowcount):
            put(_tables(conn), "seal", _seal(_tables(conn)))

    def _failed(self, context: Any) -> None:
        if is_outage(context.sqlalchemy_exception):
            self._has_failed = True
            self.writes += 1


def _tables(conn: Any) -> Tables:
    return Tables(conn.connection.driver_connection)


def _issuer() -> str:
    """Returns the module that has called SQLAlchemy. Only an event's listener may call this."""
    frame = sys._getframe(2)
    while frame.f_back and frame.f_globals.get("__name__", "").startswith("sqlalchemy."):
        frame = frame.f_back
    return str(frame.f_globals.get("__name__"))


def _written_by(statement: Any) -> str | None:
    """Returns a table's name; it is empty for a site's own SQL text, and None for a query."""
    if getattr(statement, "is_dml", False):
        return str(statement.table.name)
    return None if getattr(statement, "is_select", False) else ""
