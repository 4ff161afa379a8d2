"""A scheduler's progress, as one small value. Uses no clock and does no IO.

Ids can commit out of order: change 8 may be visible while the transaction of change 7 is still
running. So a cursor is the highest handled id together with the gaps below it.
"""

from __future__ import annotations

import bisect
import json
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

GAP_S = 3600
"""How long a missing id may still commit, in seconds. Most gaps are rolled-back transactions."""
GAPS_MAX = 500
"""The maximum number of gaps per cursor, so that a ledger fits in a row. The oldest are dropped."""


@dataclass(frozen=True)
class Cursor:
    """The handled ids of one table: all up to ``top``, except for the gaps."""

    top: int
    gaps: tuple[tuple[int, int, int], ...] = ()
    """Each gap's first id, last id and time of detection, in ascending order."""

    @property
    def floor(self) -> int:
        """All ids up to this one are handled."""
        return self.gaps[0][0] - 1 if self.gaps else self.top

    def open(self, ids: Sequence[int]) -> list[int]:
        """Returns the unhandled ids from an ascending list."""
        found: list[int] = []
        for first, last, _ in self.gaps:
            found += ids[bisect.bisect_left(ids, first) : bisect.bisect_right(ids, last)]
        return [*found, *ids[bisect.bisect_right(ids, self.top) :]]

    def after(self, id_: int, now: int) -> Cursor:
        """Returns the cursor with one more handled id."""
        if id_ > self.top:
            top, gaps = id_, [*self.gaps, (self.top + 1, id_ - 1, now)]
        else:
            top, gaps = self.top, []
            for first, last, since in self.gaps:
                gaps += [(first, min(last, id_ - 1), since), (max(first, id_ + 1), last, since)]
        return Cursor(top, tuple(gap for gap in gaps if gap[0] <= gap[1])[-GAPS_MAX:])

    def aged(self, now: int) -> Cursor:
        """Returns the cursor without old gaps. Their ids must have been missing at ``now``."""
        return Cursor(self.top, tuple(gap for gap in self.gaps if now - gap[2] < GAP_S))


@dataclass(frozen=True)
class Ledger:
    """The progress of one scheduler."""

    cursors: Mapping[str, Cursor]
    """The cursors, by table: ``changes`` and ``buildsets``."""
    newest_own: int = 0
    """The id of the last buildset that was recorded here."""
    made: Mapping[str, Sequence[tuple[str, int]]] = field(default_factory=dict)
    """The buildsets of unfinished units of work, by key: a hash of the sources, and the id."""

    @classmethod
    def parse(cls, text: str) -> Ledger:
        """Reads :attr:`text`."""
        fields = json.loads(text)
        cursors = {
            table: Cursor(top, tuple(map(tuple, gaps)))
            for table, (top, gaps) in fields["cursors"].items()
        }
        made = {key: tuple(map(tuple, made)) for key, made in fields["made"].items()}
        return cls(cursors, fields["newest_own"], made)

    @property
    def text(self) -> str:
        """The text of its row."""
        cursors = {table: (cursor.top, cursor.gaps) for table, cursor in self.cursors.items()}
        fields = {"cursors": cursors, "newest_own": self.newest_own, "made": self.made}
        return json.dumps(fields, separators=(",", ":"))

    def moved(self, table: str, cursor: Cursor) -> Ledger:
        """Returns the ledger with another cursor."""
        return replace(self, cursors={**self.cursors, table: cursor})

    def skipped(self, table: str, id_: int) -> Ledger:
        """Returns a ledger in which all ids up to this one count as handled."""
        made = {key: made for key, made in self.made.items() if not key.startswith(f"{table}/")}
        return replace(self, made=made).moved(table, Cursor(max(id_, self.cursors[table].top)))

    def added(self, key: str | None, sources: str, bsid: int) -> Ledger:
        """Returns the ledger with a new buildset. A unit of work without a key is not repeated."""
        made = dict(self.made)
        if key is not None:
            made[key] = (*made.get(key, ()), (sources, bsid))
        return replace(self, newest_own=max(self.newest_own, bsid), made=made)

    def resumed(self, key: str, made: Sequence[tuple[str, int]]) -> Ledger:
        """Returns the ledger with the buildsets of a skipped unit, unless it has them already."""
        return replace(self, made={key: made, **self.made})

    def finished(self, key: str | None) -> Ledger:
        """Returns the ledger without the buildsets of a unit of work."""
        return replace(self, made={one: made for one, made in self.made.items() if one != key})
