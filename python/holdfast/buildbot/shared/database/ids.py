"""Keeps the ids of new changes and buildsets above all that schedulers have seen.

SQLite issues the ids of the newest rows again after they were deleted, and so does a sequence that
was reset. A scheduler would take such a row for one that it has handled. So each table has a
*ceiling*, and a row that gets an id up to it is inserted again with a higher one.

Invariant: a ceiling is committed before any cursor reaches it, and never falls.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Callable

import sqlalchemy as sa

if TYPE_CHECKING:
    from holdfast.buildbot.shared.database.rows import Rows

# Unlike ``setval``, this needs no further right, and cannot undo the work of another session.
_ADVANCE_SEQUENCE = sa.text(
    "SELECT count(nextval(pg_get_serial_sequence(:table, :column)))"
    " FROM generate_series(1, CAST(:count AS bigint))"
)


class Ceilings:
    """The ceilings, one row for each table. The methods block, in the caller's transaction."""

    def __init__(self, db: Any, rows: Rows) -> None:
        self._state = db.model.object_state
        self._rows = rows
        self.columns = {
            "changes": db.model.changes.c.changeid,
            "buildsets": db.model.buildsets.c.id,
        }
        """The ids, by the name of their table."""

    def create(self, conn: sa.Connection) -> None:
        """Adds the missing rows. Raises ``IntegrityError`` if another master does the same."""
        if missing := self.columns.keys() - self._rows.all(conn).keys():
            self._rows.add(conn, dict.fromkeys(sorted(missing), _text(0)))

    def of(self, conn: sa.Connection, table: str) -> int:
        """Returns a table's ceiling."""
        return int((self._rows.get(conn, table) or "0").strip('"'))

    def lift(self, conn: sa.Connection, table: str, id_: int) -> None:
        """Raises a ceiling to an id, unless it is higher."""
        state, text = self._state.c, _text(id_)
        row = (state.objectid == self._rows.objectid, state.name == table, state.value_json < text)
        conn.execute(self._state.update().where(*row).values(value_json=text))

    def write(self, conn: sa.Connection, statement: Any, run: Callable[[Any], Any]) -> Any:
        """Runs any writing statement. ``run`` executes one with the caller's parameters."""
        column = self.columns.get(statement.table.name) if statement.is_insert else None
        if column is None:
            return run(statement)
        # Read first: afterwards, a later row of another master may have lifted it.
        ceiling = self.of(conn, column.table.name)
        result = run(statement)
        keys = result.inserted_primary_key_rows
        id_ = keys[0][0] if len(keys) == 1 and keys[0] else None
        if id_ is None or id_ > ceiling:
            return result
        _take_back(conn, column, id_)
        if conn.dialect.name == "sqlite":
            return run(statement.values({column: ceiling + 1}))
        if conn.dialect.name == "postgresql":
            names = {"table": column.table.name, "column": column.name}
            conn.execute(_ADVANCE_SEQUENCE, {**names, "count": ceiling - id_})
        # A row with that id moves InnoDB's counter. ``ALTER TABLE`` would commit.
        elif run(statement.values({column: ceiling}).prefix_with("IGNORE")).rowcount:
            _take_back(conn, column, ceiling)
        return run(statement)


def _take_back(conn: sa.Connection, column: Any, id_: int) -> None:
    """Goes straight to the driver, so that it does not count as a write of the caller."""
    conn.exec_driver_sql(f"DELETE FROM {column.table.name} WHERE {column.name} = {id_:d}")


def _text(id_: int) -> str:
    """Pads an id to a fixed length, so that the texts compare as the numbers do."""
    return f'"{id_:020}"'
