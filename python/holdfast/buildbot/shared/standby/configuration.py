"""Digests a master's configuration, so that operators see where a standby's differs.

The digests cover builders, workers, schedulers, change sources and services. They leave out what
rightly differs between masters: their directories, hosts, ports and passwords, and the plug-in.

Nodes warn if two masters report different digests, whatever their versions. So the masters first
compare their versions in the database, and report no digest while those differ.
"""

from __future__ import annotations

import hashlib
import json
import secrets
from pathlib import PurePath
from typing import TYPE_CHECKING, Any

from twisted.internet import threads

from holdfast.buildbot import adapter
from holdfast.buildbot.core.cluster import Plugin
from holdfast.buildbot.core.definitions import Walk, masking
from holdfast.buildbot.core.notes import note
from holdfast.buildbot.shared.database.role import DIGEST
from holdfast.buildbot.shared.database.rows import Rows

if TYPE_CHECKING:
    import sqlalchemy as sa
    from buildbot.master import BuildMaster

    from holdfast.buildbot.shared.database.role import RoleRows, View

Digests = dict[str, str]
"""By the name of the part, as users read it."""

VERSION = 2
"""Rises when the same configuration gets other digests. Release 0.4.0 stored no version."""
NAMED_MAX = 3
"""How many differences a sentence names."""
_LOCAL = ("port", "masterFQDN")
_UNORDERED = ("workernames", "builderNames", "tags")
"""Sites often make these lists from sets, whose order differs in each process."""


class Configuration:
    """Stores this master's digests, and compares them with the active master's."""

    def __init__(self, master: BuildMaster, role: RoleRows) -> None:
        self._master = master
        self._role = role
        self._digests: Digests = {}
        self._compared: tuple[str, str] | None = None
        self.whole: str | None = None
        """The digest of all parts, once it is known."""
        self.reported: str | None = None
        """The same, if it can be compared with those of all other masters."""
        self.remarks: list[str] = []
        """Says what differs from the active master's configuration."""

    async def digest(self, config: Any) -> Digests:
        """Digests a configuration that is not applied yet."""
        master, objectid = self._master, self._role.rows.objectid
        # The digests may cover tokens, so only readers of the database may be able to test a guess.
        salt = await master.db.state.atomicCreateState(objectid, "salt", secrets.token_hex)
        local = [master.basedir, master.hostname]
        found: Digests = await threads.deferToThread(digests_of, config, salt, *local)
        return found

    def adopt(self, digests: Digests | None) -> None:
        """Takes the digests of the configuration that was applied; None if they are unknown."""
        self._digests = digests or {}
        whole = hashlib.sha256(json.dumps(digests, sort_keys=True).encode())
        self.whole = whole.hexdigest()[:16] if digests else None

    async def follow(self, view: View) -> None:
        """Brings the rows, :attr:`reported` and :attr:`remarks` up to date."""
        role, mine = self._role, self.whole
        head = {"version": VERSION, "epoch": role.epoch, "digest": mine}
        if view.digests.get(role.masterid) != head:
            pool, text = self._master.db.pool, json.dumps(self._digests)
            await pool.do_with_transaction(self._store, await self._rows(), head, text)
        heads = [*view.digests.values(), head]
        known = {one["epoch"]: one["digest"] for one in heads if one["version"] == VERSION}
        epochs = {epoch for epoch, one in view.members.items() if one.has_standby}
        self.reported = mine if epochs <= known.keys() else None
        theirs = view.active and known.get(view.active.epoch)
        if not (view.active and mine and theirs) or mine == theirs:
            self._compared, self.remarks = None, []
        elif self._compared != (mine, theirs):
            await self._compare(view.active.masterid)
            self._compared = (mine, theirs)

    async def _compare(self, masterid: int) -> None:
        rows = await self._rows()
        text = await self._master.db.pool.do(rows.get_long, f"{masterid}/")
        named = differences(self._digests, json.loads(text))
        self.remarks = [f"its configuration differs from the active master's in {named}"]
        note(f"this master's configuration differs from the active master's in {named}")

    async def _rows(self) -> Rows:
        return await Rows.named(self._master, "configurations")

    def _store(self, conn: sa.Connection, rows: Rows, head: dict[str, Any], text: str) -> None:
        self._role.rows.put(conn, f"{DIGEST}{self._role.masterid}", json.dumps(head))
        rows.put_long(conn, f"{self._role.masterid}/", text)


def differences(mine: Digests, theirs: Digests) -> str:
    """Names the parts that differ, first those that only one master has."""
    names = sorted(mine.keys() ^ theirs.keys())
    names += [name for name in mine if theirs.get(name, mine[name]) != mine[name]]
    more = f" and {len(names) - NAMED_MAX:,} more" if len(names) > NAMED_MAX else ""
    return ", ".join(names[:NAMED_MAX]) + more


def digests_of(config: Any, salt: str, directory: str, host: str) -> Digests:
    """Digests the configuration of the master in a directory and on a host. Blocks.

    What several parts share counts for the first of them.
    """
    walk, found = Walk(masking(config.workers)), {}
    for its_name, root in _parts(config):
        name, digest = its_name.replace(directory, ""), hashlib.sha256(salt.encode())
        for part in walk.through(root, name):
            if isinstance(part, (str, PurePath)):
                label = "" if part == host else str(part).replace(directory, "")
            elif isinstance(part, (int, float, bytes)):
                label = repr(part)
            else:
                label = (part if isinstance(part, type) else type(part)).__name__
            digest.update(ascii(label).encode())
        found[name] = digest.hexdigest()[:16]
    return found


def _parts(config: Any) -> list[tuple[str, Any]]:
    parts = {f"the builder {one.name!r}": _common(vars(one)) for one in config.builders}
    kinds = {
        "worker": config.workers,
        "scheduler": config.schedulers.values(),
        "change source": config.change_sources,
        "service": [one for one in config.services.values() if not isinstance(one, Plugin)],
    }
    for kind, services in kinds.items():
        for one in services:
            args, kwargs = adapter.services.arguments_of(one)
            login = (one.name, one.password) if kind == "worker" else ()
            given = [arg for arg in args if not any(arg is part for part in login)]
            arguments = {"class": type(one).__name__, "args": given, "kwargs": _common(kwargs)}
            parts[f"the {kind} {one.name!r}"] = arguments
    return [("c['properties']", config.properties.asDict()), *sorted(parts.items())]


def _common(arguments: dict[str, Any]) -> dict[str, Any]:
    return {
        name: sorted(value, key=str) if name in _UNORDERED and isinstance(value, list) else value
        for name, value in arguments.items()
        if name not in _LOCAL and "passw" not in name.lower()
    }
