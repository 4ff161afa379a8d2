"""Notes which rows Buildbot and the site's code write, so that a checkpoint reads only those.

SQLite reports them through temporary triggers, which end with their connection and leave the
database's schema unchanged: https://sqlite.org/lang_createtrigger.html. Other programs' writes are
not seen here. All methods run on the database's only thread.
"""

from __future__ import annotations

from collections import defaultdict
from typing import Any

NOTES_MAX = 100_000
"""Limits the notes for one table, because a master without the role never clears them."""
_NOTED = {
    "builders": "id",
    "buildrequests": "buildsetid",
    "builds": "id",
    "buildsets": "id",
    "changes": "changeid",
    "object_state": "objectid",
    "objects": "id",
    "scheduler_changes": "changeid",
    "schedulers": "id",
    "workers": "id",
}
"""The followed tables, each with the column whose value is noted."""
_FUNCTION = "holdfast_touch"
_HAS_ALL = "holdfast_has_all_triggers"


class Touches:
    """The writes since the last checkpoint, including those that were rolled back."""

    def __init__(self) -> None:
        self.noted: defaultdict[str, set[int]] = defaultdict(set)
        """The values of the noted column, by table."""
        self.first_new: dict[str, int] = {}
        """The lowest id of an inserted row, by table."""
        self.is_complete = True
        """False if any row may have changed."""

    def follow(self, conn: Any, table: str) -> None:
        """Prepares SQLAlchemy's connection for a write to a table; to any, if the name is empty."""
        if conn.info.get(_HAS_ALL):
            return
        db = conn.connection.driver_connection
        if _FUNCTION not in conn.info:
            db.create_function(_FUNCTION, 3, self._note)
            conn.info[_FUNCTION] = True
        for name in _NOTED.keys() & {table} if table else _NOTED:
            old, new = (f"{_FUNCTION}('{name}', {row}.{_NOTED[name]}" for row in ("old", "new"))
            for event, calls in (
                ("insert", f"{new}, new.rowid)"),
                ("update", f"{old}, null), {new}, null)"),
                ("delete", f"{old}, null)"),
            ):
                conn.exec_driver_sql(
                    f"create temp trigger if not exists holdfast_{event}_{name} "
                    f"after {event} on main.{name} begin select {calls}; end"
                )
        # A rollback removes the triggers that its transaction has created.
        conn.info[_HAS_ALL] = not table and not db.in_transaction

    def clear(self) -> None:
        """Forgets the writes, once a checkpoint has read them."""
        self.noted.clear()
        self.first_new.clear()
        self.is_complete = True

    def _note(self, table: str, value: int, new_id: int | None) -> None:
        if len(self.noted[table]) < NOTES_MAX:
            self.noted[table].add(value)
        else:
            self.is_complete = False
        if new_id is not None:
            self.first_new[table] = min(new_id, self.first_new.get(table, new_id))
