"""Decides which masters a master with a new host name replaces. It has no clock and does no IO.

A container gets a new host name at each start, so it finds no row that says what it had configured.
It takes the most similar row of a master with the same directory as its own. A wrong guess would
drop the changes that wait for another master, so in doubt it replaces nobody.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Mapping

    from holdfast.buildbot.shared.database.configured import Configured

OVERLAP_S = 3600.0
"""How long a predecessor may run beside its successor, in seconds: a rolling update."""
KEPT_NAME_OVERLAP_S = 60.0
"""The overlap for a predecessor that has restarted under one name, and so may do that again."""


def candidates(name: str, known: Mapping[int, str]) -> dict[int, str]:
    """Returns the known masters whose names differ only in the host, if ``name`` is new."""
    if name in known.values():
        return {}
    directory = name.partition(":")[2]
    return {id_: other for id_, other in known.items() if other.partition(":")[2] == directory}


def predecessors(mine: Configured, rows: Mapping[int, Configured]) -> set[int]:
    """Returns the masters with the configuration that ``mine`` has evolved from."""
    if not rows:
        return set()
    closest = min(rows.values(), key=lambda row: (_size(row - mine) + _size(mine - row), -row.at))
    kept = closest.schedulers & mine.schedulers
    if 2 * len(kept) < len(closest.schedulers) or (mine.schedulers and not kept):
        return set()
    return {masterid for masterid, row in rows.items() if row == closest}


def overlap_s(row: Configured) -> float:
    """Returns how soon after its successor's start a master must stop to count as replaced."""
    return OVERLAP_S if row.is_first_run else KEPT_NAME_OVERLAP_S


def _size(row: Configured) -> int:
    reporters = {objectid for objectid, _ in row.reporters | row.destinations}
    return len(row.schedulers) + len(row.sources) + len(reporters)
