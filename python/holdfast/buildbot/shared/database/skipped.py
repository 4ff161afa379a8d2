"""The changes that schedulers have skipped, because their own code has failed.

A row is written in the transaction that moves the scheduler's ledger past the change. An operator
marks it for a retry (:mod:`holdfast.buildbot.admin`), and the transaction that records the retry
deletes it.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING, Any, NamedTuple

import sqlalchemy as sa

from holdfast.buildbot.core.loops import Loop

if TYPE_CHECKING:
    from collections.abc import Sequence

    from buildbot.master import BuildMaster

    from holdfast.buildbot.shared.database.rows import Rows

SHOWN_MAX = 5
"""How many skipped changes a master names in its status."""
ERROR_CHARACTERS_MAX = 500
"""How much of an error is stored. The log has all of it."""
ADMIN = "python -m holdfast.buildbot.admin"
_DUE = '{"is_due": true'


class Subject(NamedTuple):
    """A change or buildset, as one scheduler sees it."""

    table: str
    id: int
    schedulerid: int

    @classmethod
    def parse(cls, name: str) -> Subject:
        """Reads :attr:`name`."""
        table, id_, schedulerid = name.split("/")
        return cls(table, int(id_), int(schedulerid))

    @property
    def name(self) -> str:
        """The name of its row. Names sort by id."""
        return f"{self.table}/{self.id:012}/{self.schedulerid}"

    @property
    def path(self) -> str:
        """Its path in Buildbot's API, which is also the key of its unit of work."""
        return f"{self.table}/{self.id}"


@dataclass(frozen=True)
class Skip:
    """The value of a row."""

    is_due: bool
    """Whether an operator has asked for a retry. It is the first field: queries match a prefix."""
    scheduler: str
    error: str
    made: Sequence[tuple[str, int]]
    """The buildsets of the failed attempts, which a retry must not add again."""

    @classmethod
    def parse(cls, text: str) -> Skip:
        """Reads :attr:`text`."""
        fields = json.loads(text)
        made = tuple(map(tuple, fields["made"]))
        return cls(fields["is_due"], fields["scheduler"], fields["error"], made)

    @property
    def text(self) -> str:
        """The row's text."""
        return json.dumps({**asdict(self), "error": self.error[:ERROR_CHARACTERS_MAX]})


class Skipped:
    """Follows the rows, for this master's status and for its schedulers."""

    def __init__(self, master: BuildMaster, rows: Rows) -> None:
        self._master = master
        self.rows = rows
        self.status: dict[str, Any] | None = None
        """The number of rows and the newest ones, for operators; None without rows."""
        self.due: list[Subject] = []
        """The rows that were marked for a retry at the last read, oldest first."""
        self.loop = Loop(master.reactor, "reading the skipped changes", self._sweep)

    @property
    def warnings(self) -> list[str]:
        """Names the newest rows in one sentence, if there are any."""
        if self.status is None:
            return []
        named = [f"{one['what']} by {one['scheduler']!r}" for one in self.status["newest"]]
        rest = self.status["count"] - len(named)
        listed = ", ".join(named) + (f" and {rest:,} more" if rest else "")
        return [
            f"skipped after a scheduler's error: {listed}. The log has the tracebacks. "
            f"Fix the scheduler, then run: {ADMIN} retry DATABASE_URL --all"
        ]

    async def _sweep(self) -> None:
        self.status, self.due = await self._master.db.pool.do(self._read)

    def _read(self, conn: sa.Connection) -> tuple[dict[str, Any] | None, list[Subject]]:
        state = self._master.db.model.object_state.c
        mine = state.objectid == self.rows.objectid
        count = conn.scalar(sa.select(sa.func.count(state.name)).where(mine))
        if not count:
            return None, []
        query = sa.select(state.name, state.value_json).where(mine).order_by(state.name.desc())
        newest = [
            {"scheduler": Skip.parse(text).scheduler, "what": Subject.parse(name).path}
            for name, text in conn.execute(query.limit(SHOWN_MAX))
        ]
        due = conn.scalars(sa.select(state.name).where(mine, state.value_json.startswith(_DUE)))
        return {"count": count, "newest": newest}, sorted(map(Subject.parse, due))
