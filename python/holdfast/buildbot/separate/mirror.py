"""Copies of the cluster's values in the master's own database.

They are stored as Buildbot's own state. So Buildbot continues from them when the plugin is
removed, and the cluster starts from them when the plugin is added.

Each copy has a *record*, ``CLUSTER/DIGEST/REVISION``: the revision of the cluster at which it was
current, and a digest of its value. This distinguishes a value that Buildbot has changed without the
plugin from a copy that is only out of date. Records of release 0.13.0 have no digest.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

import sqlalchemy as sa

from holdfast.buildbot.core.cluster import Position
from holdfast.buildbot.core.mutex import Lock
from holdfast.buildbot.core.notes import note
from holdfast.buildbot.core.outage import cause_of, is_outage
from holdfast.buildbot.core.stored import COPIES, copy_name
from holdfast.buildbot.separate.order.history import digest

if TYPE_CHECKING:
    from buildbot.db.state import StateConnectorComponent

ABSENT = object()
"""Represents a missing value, because None is a value."""
OWN = "own"
"""The record of a value that was made here, and was never in the cluster."""
RESTORED_MIN = 10**15
"""A restored cluster counts its revisions from the microseconds since 1970."""


def record_of(value: Any, at: Position) -> str:
    """Returns the record of a copy."""
    # JSON turns all keys into strings, which changes their order.
    return f"{at.cluster}/{digest(json.loads(json.dumps(value)))}/{at.revision}"


def position_in(record: str | None) -> Position:
    """Returns where a copy was current. A value without a record is below all revisions."""
    if record is None or record == OWN:
        return Position("", -1)
    return Position(record.partition("/")[0], int(record.rpartition("/")[2]))


def is_changed(value: Any, record: str | None) -> bool:
    """Whether a value was written without the cluster, as far as its record shows."""
    if record is None:
        return True
    return record.count("/") > 1 and record != record_of(value, position_in(record))


def is_newer(record: str | None, mod_revision: int, now: Position) -> bool:
    """Whether a copy should replace a value of the cluster that differs from it.

    The revisions of another cluster count only after a restore: a new cluster starts again at 1.
    """
    at = position_in(record)
    is_comparable = at.cluster == now.cluster or now.revision >= RESTORED_MIN
    return is_comparable and at.revision >= mod_revision


class Mirror:
    """The copies in one database. ``stock`` is Buildbot's own state connector."""

    def __init__(self, stock: StateConnectorComponent) -> None:
        self._stock = stock
        self._written: dict[tuple[int, str], Position] = {}
        self._storing = Lock()

    async def get(self, objectid: int, key: str) -> tuple[Any, str | None]:
        """Returns the value of a key, or ABSENT, and its record."""
        return (await self.all(objectid, key)).get(key, (ABSENT, None))

    async def all(self, objectid: int, only: str | None = None) -> dict[str, tuple[Any, Any]]:
        """Returns the values of an object with their records, by key."""
        stock, state = self._stock, self._stock.db.model.object_state.c
        copies = await stock.getObjectId(*COPIES)
        query = sa.select(state.name).filter_by(objectid=objectid, **{"name": only} if only else {})

        def both(conn: sa.Connection, key: str) -> tuple[Any, Any]:
            record = stock.thdGetState(conn, copies, copy_name(objectid, key), default=None)
            return stock.thdGetState(conn, objectid, key, default=ABSENT), record

        return dict(
            await stock.db.pool.do(lambda x: {k: both(x, k) for k in x.scalars(query).all()})
        )

    async def put(self, objectid: int, key: str, value: Any, write: Position) -> None:
        """Stores a copy of a write; does nothing if that write was copied last.

        During an outage of the database the copy stays out of date, until the next read or write.
        """
        if self._written.get((objectid, key)) == write:
            return
        try:
            await self.store(objectid, key, value, write)
            self._written[objectid, key] = write
        except Exception as error:
            if not is_outage(error):
                raise
            note(f"{key!r} is not copied to this master's database: {cause_of(error)}")

    def changed(self, objectid: int, key: str) -> None:
        """Records that a copy was changed without the cluster."""
        self._written.pop((objectid, key), None)

    async def store(self, objectid: int, key: str, value: Any, at: Position | None) -> None:
        """Stores a value and its record in one transaction. Database errors propagate."""
        copies, state = await self._stock.getObjectId(*COPIES), self._stock.db.model.object_state
        record = OWN if at is None else record_of(value, at)
        rows = [(objectid, key, value), (copies, copy_name(objectid, key), record)]

        def put(conn: sa.Connection) -> None:
            for id_, name, content in rows:
                row, text = {"objectid": id_, "name": name}, json.dumps(content)
                update = state.update().filter_by(**row).values(value_json=text)
                if not conn.execute(update).rowcount:
                    conn.execute(state.insert().values(**row, value_json=text))
            conn.commit()

        # Two first copies of a key would both insert.
        await self._storing.run(self._stock.db.pool.do, put)
