"""Chooses the row of ``masters`` that a stock master in a supervised directory would take.

After a crash, stock Buildbot frees only the claims and requests of its own row, which it finds by
``name_hash``. So the active twin's row carries the hash of the stock master's name, the *home*, and
returns it in an orderly stop. Names and ids never change, and twins find their rows by name.

Functions that take ``conn`` block.
"""

from __future__ import annotations

from typing import Any

import sqlalchemy as sa
from buildbot.util.sautils import hash_columns


def id_of(conn: sa.Connection, masters: sa.Table, name: str) -> int | None:
    """Returns the row with a name. Release 0.13.0 adds a second one if the first has that hash."""
    found: int | None = conn.scalar(
        sa.select(sa.func.max(masters.c.id)).where(masters.c.name == name)
    )
    return found


def take(conn: sa.Connection, masters: sa.Table, home: str, masterid: int) -> None:
    """Makes a stock master clean up after this twin."""
    _move(conn, masters, _locked(conn, masters), home, masterid)


def give_back(conn: sa.Connection, masters: sa.Table, home: str, masterid: int) -> None:
    """Undoes :func:`take`, unless another twin has taken the hash since."""
    rows = _locked(conn, masters)
    if (holder := rows.get(hash_columns(home))) is not None and holder.id == masterid:
        _move(conn, masters, rows, home, id_of(conn, masters, home))


def _locked(conn: sa.Connection, masters: sa.Table) -> dict[str, Any]:
    query = sa.select(masters).order_by(masters.c.id).with_for_update(key_share=True)
    return {row.name_hash: row for row in conn.execute(query)}


def _move(
    conn: sa.Connection, masters: sa.Table, rows: dict[str, Any], home: str, to: int | None
) -> None:
    def mark(masterid: int, name_hash: str) -> None:
        conn.execute(masters.update().where(masters.c.id == masterid).values(name_hash=name_hash))

    holder = rows.get(hash_columns(home))
    if holder is not None:
        if holder.id == to:
            return
        # The hashes are unique, so the home's own row needs another one meanwhile.
        own = hash_columns(holder.name)
        mark(holder.id, hash_columns(holder.name, holder.id) if own in rows else own)
    if to is not None:
        mark(to, hash_columns(home))
