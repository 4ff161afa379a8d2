"""The plugin's rows in Buildbot's table ``object_state``.

They belong to objects whose class begins with ``holdfast.buildbot.``. Stock Buildbot ignores them.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any, TypeVar

import sqlalchemy as sa

if TYPE_CHECKING:
    from buildbot.master import BuildMaster

T = TypeVar("T")

CLASS_NAME = "holdfast.buildbot.Shared"
VALUE_BYTES_MAX = 60_000
"""MariaDB's ``TEXT`` holds 65,535 bytes."""
_PIECE_BYTES = VALUE_BYTES_MAX // 2 - 1
"""Quoting a piece of JSON as a JSON string at most doubles it."""


class Rows:
    """The rows of one object: names and JSON texts.

    The methods block, and run in the caller's transaction.
    """

    def __init__(self, db: Any, objectid: int) -> None:
        self.objectid = objectid
        self._db = db
        self._table = db.model.object_state
        self._mine = self._table.c.objectid == objectid

    @classmethod
    async def named(cls, master: BuildMaster, name: str, class_name: str = CLASS_NAME) -> Rows:
        """Returns the rows of an object, which is created if necessary."""
        return cls(master.db, await master.db.state.getObjectId(name, class_name))

    def get(self, conn: sa.Connection, name: str, *, lock: bool = False) -> str | None:
        """Returns a row's text. With ``lock``, it cannot change until the transaction ends."""
        query = sa.select(self._table.c.value_json).where(self._mine, self._table.c.name == name)
        found: str | None = conn.scalar(query.with_for_update(read=True) if lock else query)
        return found

    def all(self, conn: sa.Connection, prefix: str = "") -> dict[str, str]:
        """Returns the texts of all names that start with a prefix."""
        return dict(conn.execute(self.query(prefix)).all())

    def query(self, prefix: str) -> Any:
        """Returns the statement of :meth:`all`, without running it."""
        return sa.select(self._table.c.name, self._table.c.value_json).where(self._under(prefix))

    def put(self, conn: sa.Connection, name: str, text: str) -> None:
        """Inserts or replaces a row."""
        columns = self._table.c
        self._db.upsert(
            conn,
            self._table,
            where_values=((columns.objectid, self.objectid), (columns.name, name)),
            update_values=((columns.value_json, text),),
            _race_hook=None,
        )

    def put_long(self, conn: sa.Connection, prefix: str, text: str) -> None:
        """Replaces the rows with a prefix by the pieces of a result of ``json.dumps``."""
        self.clear(conn, prefix)
        for at in range(0, len(text), _PIECE_BYTES):
            self.add(conn, {f"{prefix}{at:08}": json.dumps(text[at : at + _PIECE_BYTES])})

    def get_long(self, conn: sa.Connection, prefix: str) -> str:
        """Returns the text of :meth:`put_long`; an empty one if there is none."""
        return "".join(json.loads(piece) for _, piece in sorted(self.all(conn, prefix).items()))

    def add(self, conn: sa.Connection, texts: dict[str, str]) -> None:
        """Inserts rows. Raises ``IntegrityError`` if one exists."""
        rows = [{"objectid": self.objectid, "name": n, "value_json": t} for n, t in texts.items()]
        conn.execute(self._table.insert(), rows)

    def swap(self, conn: sa.Connection, name: str, old: str, new: str | None) -> bool:
        """Replaces or deletes a row if its text is ``old``. Returns whether it matched."""
        table = self._table
        statement = table.delete() if new is None else table.update().values(value_json=new)
        wanted = (self._mine, table.c.name == name, table.c.value_json == old)
        return bool(conn.execute(statement.where(*wanted)).rowcount)

    def delete(self, conn: sa.Connection, name: str) -> None:
        """Deletes a row if it exists."""
        conn.execute(self._table.delete().where(self._mine, self._table.c.name == name))

    def clear(self, conn: sa.Connection, prefix: str = "") -> None:
        """Deletes all rows whose names start with a prefix."""
        conn.execute(self._table.delete().where(self._under(prefix)))

    def _under(self, prefix: str) -> Any:
        return self._mine & self._table.c.name.startswith(prefix) if prefix else self._mine


def parsed(kind: type[T], text: str) -> T:
    """Reads a row into a dataclass, without the fields that a later release has added."""
    known = vars(kind)["__dataclass_fields__"]
    return kind(**{name: value for name, value in json.loads(text).items() if name in known})
