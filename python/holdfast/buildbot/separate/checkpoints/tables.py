"""Plain SQL on Buildbot's SQLite database. All methods block, and run on its only thread.

SQLAlchemy would take several times as long for the many small statements of an adoption.
"""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING, Any

from buildbot.db.model import Model
from buildbot.util.sautils import hash_columns

from holdfast.buildbot.core.unfinished import ON_SQLITE
from holdfast.buildbot.separate.checkpoints.records import Unreadable

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Iterable, Iterator

Row = dict[str, Any]

IDS = {"changes": "changeid", "buildsets": "id", "buildrequests": "id", "builds": "id"}
"""The tables whose ids have one meaning in all databases of a site, besides ``builders``."""
STAMP = ("branch", "revision", "repository", "project", "codebase")
"""The columns of a source stamp, in the order in which Buildbot hashes them."""
UNFINISHED = ON_SQLITE.format("complete")
"""Finds the incomplete requests or buildsets through their index."""
VALUES_MAX = 500
"""The most values in one statement. SQLite before 3.32 allows 999."""
_COLUMNS = {name: set(table.c.keys()) for name, table in Model.metadata.tables.items()}


def batches(values: Iterable[Any]) -> Iterator[list[Any]]:
    """Yields sorted values, as many at a time as fit into a statement."""
    ordered = sorted(values)
    return (ordered[at : at + VALUES_MAX] for at in range(0, len(ordered), VALUES_MAX))


class Tables:
    """One connection."""

    def __init__(self, db: sqlite3.Connection) -> None:
        self.db = db

    def run(self, statement: str, *values: Any) -> list[Any]:
        """Returns the rows of a statement, as tuples."""
        return self.db.execute(statement, values).fetchall()

    def value(self, query: str, *values: Any) -> Any:
        """Returns the first value of the first row, or None."""
        return next(iter(self.run(query, *values)), (None,))[0]

    def among(self, query: str, values: Iterable[Any]) -> list[Any]:
        """Returns the rows of a query in which ``{}`` stands for a list of any length."""
        return [row for cursor in self._cursors(query, values) for row in cursor]

    def rows(
        self, table: str, key: str, values: Iterable[int], *without: str
    ) -> defaultdict[int, list[Row]]:
        """Returns the rows for each value of the column ``key``, which is left out."""
        found = defaultdict(list)
        for cursor in self._cursors(f"select * from {table} where {key} in ({{}})", values):
            names = [one[0] for one in cursor.description]
            for fields in cursor:
                row = dict(zip(names, fields))
                for name in without:
                    del row[name]
                found[row.pop(key)].append(row)
        return found

    def has(self, table: str, id_: int | None) -> bool:
        """Whether one of the tables of :data:`IDS` has an id."""
        return bool(self.run(f"select 1 from {table} where {IDS[table]} = ?", id_))

    def tops(self) -> dict[str, int]:
        """Returns the highest id in each of the tables of :data:`IDS`, or 0."""
        return {
            name: self.value(f"select max({key}) from {name}") or 0 for name, key in IDS.items()
        }

    def put(self, table: str, row: Row) -> int:
        """Inserts or replaces a row; returns its id. The row may come from the cluster."""
        if unknown := row.keys() - _COLUMNS[table]:
            raise Unreadable(f"the table {table} has no column {min(unknown)!r:.80}")
        statement = f"replace into {table} ({', '.join(row)}) values ({', '.join('?' * len(row))})"
        return self.db.execute(statement, list(row.values())).lastrowid or 0

    def find(self, table: str, key: Row, **rest: Any) -> int:
        """Returns the id of the row with a key, which is inserted if necessary."""
        where = " and ".join(f"{column} = ?" for column in key)
        found: int | None = self.value(f"select id from {table} where {where}", *key.values())
        return found or self.put(table, {**key, **rest})

    def named(self, table: str, name: str) -> int:
        """As :meth:`find`, for a builder or a scheduler."""
        return self.find(table, {"name_hash": hash_columns(name)}, name=name)

    def _cursors(self, query: str, values: Iterable[Any]) -> Iterator[sqlite3.Cursor]:
        for some in batches(values):
            yield self.db.execute(query.format(",".join("?" * len(some))), some)
