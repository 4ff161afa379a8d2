"""The rows that say what would outlive a master with a standby, and what has outlived one.

A master writes a *footprint* before it runs a command or starts a latent instance. The transaction
that ends its epoch turns the footprints into *leftovers*, so no heir can miss one.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field
from typing import TYPE_CHECKING, Any

import sqlalchemy as sa

from holdfast.buildbot.shared.database import dialects
from holdfast.buildbot.shared.database.rows import parsed

if TYPE_CHECKING:
    from holdfast.buildbot.shared.database.members import Member
    from holdfast.buildbot.shared.database.rows import Rows

PREFIX = "leftover/"
Units = dict[str, int]
"""The units that are taken of each ``MasterLock``, by its name."""
EXCLUSIVE = 1 << 128
"""The units of an exclusive access."""


@dataclass(frozen=True)
class Footprint:
    """A running build, or a latent instance."""

    worker: str
    buildid: int | None = None
    requests: list[int] = field(default_factory=list)
    locks: Units = field(default_factory=dict)
    instance: dict[str, Any] | None = None
    """How to find the latent instance."""
    stop_s: float = 0.0
    """How long the build's command may run on after its worker has lost the master, in seconds."""


@dataclass(frozen=True)
class Leftover(Footprint):
    """A footprint of a master whose epoch has ended."""

    master: str = ""
    epoch: str = ""
    until: float = 0.0
    """The end of the grace and of ``stop_s``, by the database's clock."""


@dataclass(frozen=True)
class Remains:
    """The footprints and leftovers of all masters. The methods block."""

    db: Any
    footprints: Rows
    """Named ``MASTER/…``, by the master's id."""
    role: Rows
    """Has the leftovers, so that they are read together with the role."""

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
