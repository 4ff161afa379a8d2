"""The rows that say what would outlive a master with a standby, and what has outlived one.

A master writes a *footprint* before it runs a command or starts a latent instance. The transaction
that ends its epoch turns the footprints into *leftovers*, so no heir can miss one.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING, Any

import sqlalchemy as sa

from holdfast.buildbot.gates.traces import Footprint, Leftover
from holdfast.buildbot.shared.database import dialects
from holdfast.buildbot.shared.database.rows import parsed

if TYPE_CHECKING:
    from holdfast.buildbot.shared.database.members import Member
    from holdfast.buildbot.shared.database.rows import Rows

PREFIX = "leftover/"


@dataclass(frozen=True)
class Remains:
    """The footprints and leftovers of all masters. The methods block."""

    db: Any
    footprints: Rows
    """The footprint rows, named ``MASTER/…`` after the master's id."""
    role: Rows
    """The role's rows. They include the leftovers, so that one read gets both."""

    def store(
        self,
        conn: sa.Connection,
        masterid: int,
        before: dict[str, Footprint],
        wanted: dict[str, Footprint],
    ) -> None:
        """Brings a master's footprints up to date."""
        for name in before.keys() - wanted.keys():
            self.footprints.delete(conn, f"{masterid}/{name}")
        for name, one in wanted.items():
            if one != before.get(name):
                self.footprints.put(conn, f"{masterid}/{name}", json.dumps(asdict(one)))

    def forget(self, conn: sa.Connection, names: list[str]) -> None:
        """Deletes leftovers."""
        for name in names:
            self.role.delete(conn, name)

    def bury(self, conn: sa.Connection, member: Member) -> None:
        """Turns a master's footprints into leftovers. Its fence rows must be deleted by now."""
        prefix = f"{member.masterid}/"
        # Only a locking read sees commits after MariaDB's snapshot.
        texts = conn.execute(self.footprints.query(prefix).with_for_update()).all()
        if not texts:
            return
        found = {name: parsed(Footprint, text) for name, text in texts}
        builds, ids = self.db.model.builds.c, [one.buildid for one in found.values()]
        query = sa.select(builds.id).where(builds.id.in_(ids), builds.results.is_not(None))
        ended, grace_end = set(conn.scalars(query)), dialects.now(conn) + member.build_grace_s
        for name, one in found.items():
            if one.buildid not in ended:
                until = grace_end + one.stop_s
                left = {**asdict(one), "master": member.name, "epoch": member.epoch, "until": until}
                self.role.put(conn, f"{PREFIX}{member.epoch}/{name}", json.dumps(left))
        self.footprints.clear(conn, prefix)

    def leftovers(self, conn: sa.Connection) -> list[Leftover]:
        """Returns all leftovers."""
        return [parsed(Leftover, text) for text in self.role.all(conn, PREFIX).values()]
