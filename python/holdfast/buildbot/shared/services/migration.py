"""Takes the pollers' progress from the cluster when a site moves here from the separate layout.

There, the cluster has the progress, and a master's database has it only as of that master's last
poll. The first master that shares such a database records that the migration is pending. No change
source is claimed until one transaction has copied the progress and marked the migration as done.

The database wins where Buildbot has polled on it without the cluster.
"""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Callable

import sqlalchemy as sa

from holdfast.buildbot.adapter.pollers import pull_objects
from holdfast.buildbot.core.logins import without_logins
from holdfast.buildbot.core.loops import Loop
from holdfast.buildbot.core.notes import note
from holdfast.buildbot.core.stored import (
    COPIES,
    MARKS_CLASS,
    SESSION_SECRET,
    UNSHARED,
    copy_name,
    mode_name,
)
from holdfast.buildbot.polling import poll_times
from holdfast.buildbot.shared.database.rows import CLASS_NAME, Rows
from holdfast.errors import HoldfastError

if TYPE_CHECKING:
    from buildbot.master import BuildMaster

    from holdfast.buildbot.shared.link import Link
    from holdfast.state import Object, StateItem

_ROW = "migration"
_DONE = '"done"'
_BY_REPOSITORY = {"BitbucketPullrequestPoller", "GitHubPullrequestPoller"}
"""Buildbot's pollers that name their objects after a repository."""
SLACK_S = 600
"""If a master has used the database for this long after a poll in the cluster was due, it has run
without the plugin. In seconds; allows for clocks that differ."""


async def detect(master: BuildMaster, site: Rows) -> bool:
    """Returns whether the migration is pending. Call it before the site gets its id."""
    db = master.db
    kind = db.model.objects.c.class_name
    # In a reconfiguration, Buildbot has just created the plug-in's own object.
    is_trace = kind == COPIES[1] if master.running else kind.startswith("holdfast.")

    def last_separate_use(conn: sa.Connection) -> int | None:
        traces = sa.exists().where(is_trace, kind != CLASS_NAME)
        at: int | None = conn.scalar(
            sa.select(sa.func.max(db.model.masters.c.last_active)).where(traces)
        )
        # Read last: a master that starts at the same time leaves traces after the id.
        return at if site.get(conn, "id") is None else None

    used_at = await db.pool.do(last_separate_use)
    if used_at is not None:
        await db.state.atomicCreateState(site.objectid, _ROW, lambda: {"used_at": used_at})
    return await db.pool.do(site.get, _ROW) not in (None, _DONE)


@dataclass
class _Progress:
    """The pollers' progress, as rows to write."""

    values: list[tuple[int, StateItem]] = field(default_factory=list)
    """The state values, with the ids of their objects in the database."""
    marks: dict[str, str] = field(default_factory=dict)


class Migration:
    """Copies the progress, and tries again until the cluster answers.

    Args:
        master: the master.
        site: has the row of the migration.
        marks: the marks of change sources.
        link: returns the current link to the cluster.
        is_pending: the result of :func:`detect`.
    """

    def __init__(
        self,
        master: BuildMaster,
        site: Rows,
        marks: Rows,
        link: Callable[[], Link],
        *,
        is_pending: bool,
    ) -> None:
        self._master = master
        self._site = site
        self._marks = marks
        self._link = link
        self.is_pending = is_pending
        self._has_waited = False
        self.loop = Loop(master.reactor, "taking the pollers' progress from the cluster", self._try)

    async def _try(self) -> None:
        # The change sources must be configured, to know their classes and intervals.
        if not self.is_pending or self._master.initLock.locked or not list(self._master.change_svc):
            return
        pool = self._master.db.pool
        row = await pool.do(self._site.get, _ROW)
        if row not in (None, _DONE):
            try:
                state = await self._read()
            except HoldfastError as error:
                if not self._has_waited:
                    note(f"change sources wait for their progress in the cluster: {error}")
                self._has_waited = True
                return
            if self._is_outdated(state, json.loads(row)["used_at"]):
                note("the pollers' progress in the cluster is older than this database")
                state = {}
            if await pool.do_with_transaction(self._store, row, await self._select(state)):
                note("moved from the separate layout: the pollers continue in this database")
        self.is_pending = False

    async def _read(self) -> dict[Object, list[StateItem]]:
        """Reads the objects that have the name or the class of a change source."""
        db, cluster = self._master.db, self._link().cluster
        names = await cluster.source_names()
        names |= {db.state.ensureLength(db.model.objects.c.name, name) for name in names}
        sources = self._master.config.change_sources
        kinds = {kind.__name__ for one in sources for kind in type(one).__mro__}
        return await cluster.read_state(names, kinds | _BY_REPOSITORY)

    def _is_outdated(self, state: dict[Object, list[StateItem]], used_at: int) -> bool:
        polls = [
            json.loads(item.value)["finished_at"]
            for found, items in state.items()
            for item in items
            if (found.class_name, item.name) == (poll_times.CLASS_NAME, poll_times.KEY)
        ]
        last = max(filter(None, polls), default=None)
        pause = max(getattr(one, "pollInterval", None) or 0 for one in self._master.change_svc)
        return last is not None and used_at > last + pause + SLACK_S

    async def _select(self, state: dict[Object, list[StateItem]]) -> _Progress:
        db, progress = self._master.db, _Progress()
        copies = await db.pool.do((await Rows.named(self._master, *COPIES)).all)
        names: dict[str, str | None] = {}
        for source in self._master.change_svc:
            is_shared = copies.get(mode_name(source.name)) != json.dumps(UNSHARED)
            for name in (source.name, *(name for name, _ in pull_objects(source))):
                cut = db.state.ensureLength(db.model.objects.c.name, without_logins(name))
                # The cluster has its name without the login, and nothing of an unshared source.
                names.update(
                    dict.fromkeys([without_logins(name), cut], name if is_shared else None)
                )
        for found, items in state.items():
            local = names.get(found.name, found.name)
            if local is None:
                continue
            if found.class_name == MARKS_CLASS:
                sourceid = await db.changesources.findChangeSourceId(local)
                for item in items:
                    # Equal changes have the marks HASH, HASH-2 and so on.
                    key = item.name.partition("-")[0]
                    progress.marks[f"{sourceid}/{item.name}"] = json.dumps(key)
            # A change source may have the name of the web server's object.
            elif not found.class_name.startswith(("holdfast.", SESSION_SECRET[1])):
                objectid = await db.state.getObjectId(local, found.class_name)
                for item in items:
                    # If the database has had this write, its value is the same or newer.
                    write = json.loads(copies.get(copy_name(objectid, item.name), '""'))
                    if not write.endswith(f"/{item.mod_revision}") and _is_json(item.value):
                        progress.values.append((objectid, item))
        # A source may have progress under its former name, too. The later write is stored last.
        progress.values.sort(key=lambda one: one[1].mod_revision)
        return progress

    def _store(self, conn: sa.Connection, row: str, progress: _Progress) -> bool:
        """Returns False if another master was faster."""
        if not self._site.swap(conn, _ROW, row, _DONE):
            return False
        db = self._master.db
        for objectid, item in progress.values:
            name = db.state.ensureLength(db.model.object_state.c.name, item.name)
            Rows(db, objectid).put(conn, name, item.value.decode())
        for name, text in progress.marks.items():
            self._marks.put(conn, name, text)
        return True


def _is_json(value: bytes) -> bool:
    """Whether a value is JSON. Other programs may store other values in the namespace."""
    try:
        json.loads(value.decode())
    except ValueError:
        return False
    return True
