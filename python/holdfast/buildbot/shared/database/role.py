"""The rows that say which master is the active one, and what a draining master still has.

Each row names its writer's epoch, and counts only while that epoch lasts. So the role is free in
the same commit that fences its holder out, and never earlier.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field
from typing import Any

import sqlalchemy as sa

from holdfast.buildbot.gates.traces import Leftover, Units
from holdfast.buildbot.shared.database import dialects
from holdfast.buildbot.shared.database.leftovers import PREFIX
from holdfast.buildbot.shared.database.members import Member
from holdfast.buildbot.shared.database.rows import Rows, parsed

_ACTIVE = "active"
DRAIN = "drain"
HEIR = "heir"
DIGEST = "digest/"
LockNames = dict[str, list[str]]
"""The names of locks of any kind, by the id of a build."""


@dataclass(frozen=True)
class Share:
    """The locks and workers that one of the two masters holds during a drain."""

    epoch: str
    locks: Units = field(default_factory=dict)
    turn: str | None = None
    """The heir asks for a turn by writing a new name here.

    The draining master grants the turn by writing the same name.
    """
    workers: list[int] = field(default_factory=list)
    siblings: list[int] = field(default_factory=list)
    """The workers of the master's running latent machines."""
    holds: LockNames = field(default_factory=dict)
    """The locks that the heir's builds hold."""
    wants: LockNames = field(default_factory=dict)
    """The locks that the heir's builds wait for."""


@dataclass(frozen=True)
class View:
    """All rows at one moment."""

    claim: str | None = None
    """The text of the role's row, which may name an epoch that has ended."""
    active: Member | None = None
    drain: Share | None = None
    heir: Share | None = None
    leftovers: dict[str, Leftover] = field(default_factory=dict)
    members: dict[str, Member] = field(default_factory=dict)
    """The members, by epoch."""
    now: float = 0.0
    """The database's time, if there are leftovers."""
    digests: dict[int, dict[str, Any]] = field(default_factory=dict)
    """The digest of each master's configuration, by the master's id."""

    @property
    def lost_by(self) -> int | None:
        """The master that died while it was active. None once another master claims the role."""
        return None if self.active or not self.claim else int(json.loads(self.claim)["masterid"])


@dataclass(frozen=True)
class RoleRows:
    """The rows, as one master reads and writes them. The methods block."""

    db: Any
    rows: Rows
    members: Rows
    masterid: int
    epoch: str

    def read(self, conn: sa.Connection) -> View:
        """Reads these rows and the member rows in one statement."""
        state, ours = self.db.model.object_state.c, self.rows.objectid
        query = sa.select(state.objectid, state.name, state.value_json)
        found = conn.execute(query.where(state.objectid.in_([ours, self.members.objectid]))).all()
        texts = {name: text for objectid, name, text in found if objectid == ours}
        everyone = (parsed(Member, text) for _, name, text in found if name.isdigit())
        members = {one.epoch: one for one in everyone if one.epoch is not None}
        shares = {name: parsed(Share, texts[name]) for name in (DRAIN, HEIR) if name in texts}
        live = {name: one for name, one in shares.items() if one.epoch in members}
        leftovers = {n: parsed(Leftover, text) for n, text in texts.items() if n.startswith(PREFIX)}
        claim = texts.get(_ACTIVE)
        active = members.get(json.loads(claim)["epoch"]) if claim else None
        now = dialects.now(conn) if leftovers else 0.0
        digests = {
            int(name.removeprefix(DIGEST)): json.loads(text)
            for name, text in texts.items()
            if name.startswith(DIGEST)
        }
        drain, heir = live.get(DRAIN), live.get(HEIR)
        return View(claim, active, drain, heir, leftovers, members, now, digests)

    def claim(self, conn: sa.Connection, view: View) -> None:
        """Claims a free role unless its row has changed, and commits.

        A claim ends this master's drain.
        """
        try:
            if view.claim is None:
                self.rows.add(conn, {_ACTIVE: self._claim})
            elif not self.rows.swap(conn, _ACTIVE, view.claim, self._claim):
                return
            self.end_drain(conn)
            conn.commit()
        except sa.exc.IntegrityError:
            conn.rollback()

    def begin_drain(self, conn: sa.Connection, share: Share) -> None:
        """Frees the role, and publishes what this master keeps."""
        self.release(conn)
        self.rows.delete(conn, HEIR)
        self.publish(conn, DRAIN, share)

    def publish(self, conn: sa.Connection, name: str, share: Share) -> None:
        """Writes this master's share."""
        self.rows.put(conn, name, json.dumps(asdict(share)))

    def end_drain(self, conn: sa.Connection) -> None:
        """Deletes the row of a drain, if it is this master's."""
        text = self.rows.get(conn, DRAIN)
        if text is not None and parsed(Share, text).epoch == self.epoch:
            self.rows.swap(conn, DRAIN, text, None)

    def release(self, conn: sa.Connection) -> None:
        """Frees the role, if this master has it."""
        self.rows.swap(conn, _ACTIVE, self._claim, None)

    @property
    def _claim(self) -> str:
        return json.dumps({"masterid": self.masterid, "epoch": self.epoch})
