"""Reads and writes the rows of an export in Buildbot's tables."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import sqlalchemy as sa
from buildbot.db.model import Model
from buildbot.util.sautils import hash_columns

from holdfast.buildbot.core.stored import COPIES
from holdfast.buildbot.export.connection import SqlError
from holdfast.transfer import ChangeSourceRow, ExpiringValueRow, MasterRow, ObjectRow, Row, ValueRow

_ROWS_AT_ONCE = 1000
"""How many rows of a result are held in memory at once."""


def read_rows(connection: sa.Connection) -> Iterator[Row]:
    """Yields all rows to be moved. Each object is followed by its state.

    The rows are consistent if the connection is in a snapshot transaction. Blocks.
    """
    masters, sources = Model.masters.c, Model.changesources.c
    for row in _select(connection, sa.select(masters.id, masters.name, masters.last_active)):
        yield MasterRow(row.id, row.name, row.last_active * 1000)
    for row in _select(connection, sa.select(sources.id, sources.name)):
        yield ChangeSourceRow(row.id, row.name, None)
    _refuse_orphans(connection)
    objects, state = Model.objects.c, Model.object_state.c
    columns = (objects.id, objects.name, objects.class_name, state.name, state.value_json)
    joined = Model.objects.outerjoin(Model.object_state, state.objectid == objects.id)
    # The record of which values are copies from the cluster is meaningless elsewhere.
    moved = sa.select(*columns).select_from(joined).where(objects.class_name != COPIES[1])
    last = None
    for row in _select(connection, moved, state.name):
        id_, name, class_name, key, value = row
        if id_ != last:
            yield ObjectRow(id_, name, class_name)
            last = id_
        if key is not None:
            yield ValueRow(id_, key, value.encode("utf-8"))


def _select(connection: sa.Connection, query: sa.Select[Any], *then: Any) -> Any:
    """Yields the rows ordered by their first column, without loading them all into memory."""
    first, *_ = query.selected_columns
    ordered = query.order_by(first, *then).execution_options(yield_per=_ROWS_AT_ONCE)
    return connection.execute(ordered)


def _refuse_orphans(connection: sa.Connection) -> None:
    state = Model.object_state.c
    known = sa.select(Model.objects.c.id)
    orphans = sa.select(state.objectid, state.name).where(state.objectid.not_in(known))
    row = connection.execute(orphans.limit(1)).first()
    if row is not None:
        raise SqlError(
            "buildbot-database",
            f"the value {row.name} cannot be moved",
            f"it is of object {row.objectid}, and the table objects has no such row",
            "delete what nothing refers to: DELETE FROM object_state WHERE objectid NOT IN "
            "(SELECT id FROM objects)",
        )


class RowWriter:
    """Writes rows to a database, skipping those that already exist.

    A row that conflicts with an existing one raises ``SqlError``, except that ``overwrite`` lets a
    new value replace the old one. Does not commit. Blocks.
    """

    def __init__(self, connection: sa.Connection, *, overwrite: bool) -> None:
        self._connection = connection
        self._overwrite = overwrite
        self._masters = _Named(connection, Model.masters)
        self._sources = _Named(connection, Model.changesources)
        self._objects = _Named(connection, Model.objects, Model.objects.c.class_name)
        self._values: tuple[int, dict[str, str]] = (0, {})
        self.written = 0
        self.ungrouped = 0
        self.unexpiring = 0
        """How many values had a lifetime, which the database cannot store."""

    def write(self, line: int, row: Row) -> None:
        """Writes a row. ``line`` is its line number, for errors."""
        try:
            self.written += self._write(row)
        except _Clash as clash:
            help_ = "mend one of both; nothing was written"
            if isinstance(row, ValueRow):
                help_ += "; or let the values of the cluster win: --overwrite"
            what = f"line {line} of the export contradicts what is in the database"
            cause = f"the export has {clash.row}, the database has {clash.found}"
            raise SqlError("import-conflict", what, cause, help_) from None

    def _write(self, row: Row) -> bool:
        if isinstance(row, MasterRow):
            active = {"active": 0, "last_active": row.last_active_ms // 1000}
            return self._masters.add(
                row.id, (row.name,), name_hash=hash_columns(row.name), **active
            )
        if isinstance(row, ChangeSourceRow):
            self.ungrouped += row.group is not None
            return self._sources.add(row.id, (row.name,), name_hash=hash_columns(row.name))
        if isinstance(row, ObjectRow):
            return self._objects.add(row.id, (row.name, row.class_name))
        self.unexpiring += isinstance(row, ExpiringValueRow)
        return self._write_value(row)

    def _write_value(self, row: ValueRow) -> bool:
        if not self._objects.has(row.object_id):
            what = f"value {row.name} of object {row.object_id}"
            raise _Clash(what, f"no object {row.object_id}")
        text = _text(row)
        if self._values[0] != row.object_id:
            self._values = (row.object_id, self._values_of(row.object_id))
        values = self._values[1]
        found = values.get(row.name)
        if found == text:
            return False
        if found is not None and not self._overwrite:
            value = f"value {row.name} of object {row.object_id}"
            raise _Clash(f"{value} = {_shown(text)}", f"{value} = {_shown(found)}")
        table = Model.object_state
        if found is None:
            key = {"objectid": row.object_id, "name": row.name}
            self._connection.execute(table.insert().values(value_json=text, **key))
        else:
            here = sa.and_(table.c.objectid == row.object_id, table.c.name == row.name)
            self._connection.execute(table.update().where(here).values(value_json=text))
        values[row.name] = text
        return True

    def _values_of(self, object_id: int) -> dict[str, str]:
        state = Model.object_state.c
        query = sa.select(state.name, state.value_json).where(state.objectid == object_id)
        return {row.name: row.value_json for row in self._connection.execute(query)}

    def end(self) -> None:
        """Ensures that the ids the database assigns later are higher than those written."""
        if self._connection.dialect.name != "postgresql":
            return  # SQLite and MySQL continue from the highest existing id.
        for table in (Model.masters, Model.changesources, Model.objects):
            sequence = sa.func.pg_get_serial_sequence(table.name, "id")
            highest = sa.select(sa.func.max(table.c.id)).scalar_subquery()
            setval = sa.func.setval(sequence, sa.func.coalesce(highest, 1), highest.is_not(None))
            self._connection.execute(sa.select(setval))


class _Clash(Exception):
    def __init__(self, row: str, found: str) -> None:
        super().__init__(row, found)
        self.row = row
        self.found = found


class _Named:
    """A table whose rows have a unique id and a unique name."""

    def __init__(self, connection: sa.Connection, table: Any, *more: Any) -> None:
        self._connection = connection
        self._table = table
        self._columns = (table.c.name, *more)
        rows = connection.execute(sa.select(table.c.id, *self._columns))
        self._names: dict[int, tuple[str, ...]] = {id_: tuple(name) for id_, *name in rows}
        self._ids = {name: id_ for id_, name in self._names.items()}

    def add(self, id_: int, name: tuple[str, ...], **more: object) -> bool:
        """Returns whether the row is new. Raises ``_Clash`` if it conflicts with another row."""
        if self._names.get(id_) == name:
            return False
        row = self._row(id_, name)
        if id_ in self._names:
            raise _Clash(row, self._row(id_, self._names[id_]))
        if name in self._ids:
            raise _Clash(row, self._row(self._ids[name], name))
        members = {column.name: part for column, part in zip(self._columns, name)}
        self._connection.execute(self._table.insert().values(id=id_, **members, **more))
        self._names[id_] = name
        self._ids[name] = id_
        return True

    def has(self, id_: int) -> bool:
        return id_ in self._names

    def _row(self, id_: int, name: tuple[str, ...]) -> str:
        return f"{self._table.name} {id_} {'/'.join(reversed(name))}"


def _text(row: ValueRow) -> str:
    try:
        return row.value.decode("utf-8")
    except UnicodeDecodeError:
        raise _Clash(
            f"value {row.name} of object {row.object_id}, which is no text",
            "a column for texts",
        ) from None


def _shown(text: str) -> str:
    return text if len(text) <= 60 else f"{text[:60]}…"
