"""Copies of the cluster's values in the master's own database.

They are stored as Buildbot's own state. So Buildbot continues from them when the plugin is
removed, and the cluster starts from them when the plugin is added.

For each copy, the database also records which write of the cluster it comes from. This
distinguishes a value that Buildbot has changed without the plugin from a copy that is only out of
date.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from holdfast.buildbot.core.notes import note
from holdfast.buildbot.core.outage import cause_of, is_outage
from holdfast.buildbot.core.stored import COPIES, copy_name

if TYPE_CHECKING:
    import sqlalchemy as sa
    from buildbot.db.state import StateConnectorComponent

ABSENT = object()
"""Represents a missing value, because None is a value."""
OWN = "own"
"""Recorded in place of a write for a value that was made here, and was never in the cluster."""


class Mirror:
    """The copies in one database.

    Args:
        stock: Buildbot's own state connector.
    """

    def __init__(self, stock: StateConnectorComponent) -> None:
        self._stock = stock
        self._written: dict[tuple[int, str], str] = {}

    async def get(self, objectid: int, key: str) -> tuple[Any, str | None]:
        """Returns the value of a key, or ABSENT, and the write that it was last copied from."""
        copies = await self._stock.getObjectId(*COPIES)

        def get(conn: sa.Connection) -> tuple[Any, str | None]:
            value = self._stock.thdGetState(conn, objectid, key, default=ABSENT)
            write = self._stock.thdGetState(conn, copies, copy_name(objectid, key), default=None)
            return value, write

        found: tuple[Any, str | None] = await self._stock.db.pool.do(get)
        return found

    async def put(self, objectid: int, key: str, value: Any, write: str) -> None:
        """Stores a copy of a write; does nothing if that write was copied last.

        During an outage of the database the copy stays out of date, until the next read or write.
        """
        if self._written.get((objectid, key)) == write:
            return
        try:
            await self.store(objectid, key, value, write)
        except Exception as error:
            if not is_outage(error):
                raise
            note(f"{key!r} is not copied to this master's database: {cause_of(error)}")

    def changed(self, objectid: int, key: str) -> None:
        """Records that a copy was changed without the cluster."""
        self._written.pop((objectid, key), None)

    async def store(self, objectid: int, key: str, value: Any, write: str) -> None:
        """Stores a value and the write that it comes from. Database errors propagate."""
        copies = await self._stock.getObjectId(*COPIES)

        def put(conn: sa.Connection) -> None:
            # The order matters: after a crash in between, the copy counts as out of date.
            self._stock.thdSetState(conn, objectid, key, value)
            self._stock.thdSetState(conn, copies, copy_name(objectid, key), write)

        await self._stock.db.pool.do(put)
        self._written[objectid, key] = write
