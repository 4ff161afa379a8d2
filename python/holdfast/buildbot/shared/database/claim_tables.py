"""The tables that record which master runs a scheduler, a change source or another service."""

from __future__ import annotations

from typing import Any, Callable

import sqlalchemy as sa


class ClaimTable:
    """A table with one row for each claimed service. The methods block.

    Args:
        service: the column with the id of the service.
        master: the column with the id of the master.
        stored: converts an id to the type of these columns.
        fixed: the values of the other columns.
    """

    def __init__(
        self,
        service: sa.Column,
        master: sa.Column,
        stored: Callable[[int], Any] = int,
        **fixed: Any,
    ) -> None:
        self._table = service.table
        self._service = service
        self._master = master
        self._stored = stored
        self._fixed = fixed

    def owners(self, conn: sa.Connection) -> dict[int, int]:
        """Returns a map from service id to master id."""
        rows = conn.execute(sa.select(self._service, self._master).where(*self._rows()))
        return {int(serviceid): int(masterid) for serviceid, masterid in rows}

    def claim(self, conn: sa.Connection, serviceid: int, masterid: int) -> bool:
        """Claims a service if it is free, and commits. Returns whether the master has the claim."""
        owner = conn.scalar(sa.select(self._master).where(*self._rows(serviceid=serviceid)))
        if owner is not None:
            return int(owner) == masterid
        row = {
            self._service.name: self._stored(serviceid),
            self._master.name: self._stored(masterid),
        }
        try:
            conn.execute(self._table.insert(), {**self._fixed, **row})
            conn.commit()
        except sa.exc.IntegrityError:
            conn.rollback()
            return False
        return True

    def holds(self, conn: sa.Connection, serviceid: int, masterid: int) -> bool:
        """Whether a master has a claim. If so, the claim is locked until the transaction ends."""
        query = sa.select(self._master).where(*self._rows(masterid, serviceid))
        return conn.scalar(query.with_for_update(read=True)) is not None

    def free(self, conn: sa.Connection, masterid: int, serviceid: int | None = None) -> int:
        """Deletes one or all claims of a master; returns how many were deleted."""
        deleted = conn.execute(self._table.delete().where(*self._rows(masterid, serviceid)))
        return int(deleted.rowcount)

    def _rows(self, masterid: int | None = None, serviceid: int | None = None) -> list[Any]:
        wanted = [self._table.c[name] == value for name, value in self._fixed.items()]
        for column, id_ in ((self._master, masterid), (self._service, serviceid)):
            if id_ is not None:
                wanted.append(column == self._stored(id_))
        return wanted
