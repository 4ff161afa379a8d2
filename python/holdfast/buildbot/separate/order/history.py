"""Reads from a master's database where a request came from, and what else its branch has.

The functions that take a connection block.
"""

from __future__ import annotations

import hashlib
import json
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, NamedTuple

import sqlalchemy as sa
from buildbot.db.model import Model
from buildbot.schedulers.dependent import Dependent
from buildbot.schedulers.forcesched import ForceScheduler
from buildbot.schedulers.triggerable import Triggerable
from buildbot.schedulers.trysched import TryBase

from holdfast.buildbot.core.logins import without_logins
from holdfast.buildbot.core.requests import is_waiting
from holdfast.buildbot.core.unfinished import unfinished

if TYPE_CHECKING:
    from collections.abc import Mapping

BRANCH = ("codebase", "project", "repository", "branch")
"""The columns that identify a branch."""
RECENT_CHANGES = 20
"""So many of the last changes count as open, because their schedulers may still be at work."""
REPEAT = "holdfast-repeat"
"""Begins the ``external_idstring`` of a buildset that requests a newer revision again."""


class Change(NamedTuple):
    """A change of this master that names a revision."""

    id: int
    revision: str
    branch: str
    """A digest of the columns :data:`BRANCH`."""

    @property
    def key(self) -> str:
        """Names the change in the cluster. A new database gives the id to another change."""
        return digest(self)


@dataclass(frozen=True)
class Work:
    """A build request that came from a change."""

    builder: str
    builderid: int
    change: Change
    """The latest of its changes. For a repeat: the id and branch of the change that it follows."""
    repeats: int | None
    """For a repeat: the place of its revision."""
    scheduler: str | None
    is_awaited: bool
    """Whether a running build has triggered the request, and waits for its result."""
    stamps: list[dict[str, Any]]
    repositories: list[str]
    """The URLs of the stamps, with the logins that those leave out."""
    properties: dict[str, list[Any]]
    """Those of the change and the buildset, each with its source."""

    @property
    def stamp(self) -> dict[str, Any]:
        """The source stamp of the change's branch."""
        return next(one for one in self.stamps if branch_of(one) == self.change.branch)

    @property
    def kind(self) -> str:
        """Equal for two requests of a builder if Buildbot's default rule would collapse them."""
        others = [one for one in self.stamps if one is not self.stamp]
        given = self.properties.items()
        chosen = {k: v for k, (v, source) in given if source == "Scheduler" and k != "scheduler"}
        return digest([others, chosen])


def digest(value: Any) -> str:
    """Returns a short name for a JSON value."""
    return hashlib.blake2b(json.dumps(value, sort_keys=True).encode(), digest_size=8).hexdigest()


def branch_of(row: Mapping[str, Any]) -> str:
    """Returns the digest of the branch of a change or a source stamp."""
    return digest([_told(row)[one] for one in BRANCH])


def _told(row: Mapping[str, Any]) -> dict[str, Any]:
    """Returns a stamp for other masters, which may have other logins."""
    return {**{one: row[one] for one in BRANCH}, "repository": without_logins(row["repository"])}


def repeat_id(work: Work, place: int) -> str:
    """Returns the ``external_idstring`` for the repeat that follows a request."""
    return f"{REPEAT} {place} {work.change.id} {work.change.branch}"


def work_of(conn: sa.Connection, brid: int, schedulers: Mapping[str, Any]) -> Work | None:
    """Returns None unless a request came from a change. A forced one may name the same revision."""
    requests, builders = Model.buildrequests, Model.builders
    query = sa.select(requests, builders.c.name).join_from(requests, builders)
    request = conn.execute(query.where(requests.c.id == brid)).one()
    buildset, properties = _buildset(conn, request.buildsetid)
    linked = Model.buildset_sourcestamps
    query = sa.select(Model.sourcestamps).join_from(linked, Model.sourcestamps)
    query = query.where(linked.c.buildsetid == buildset.id).order_by(Model.sourcestamps.c.codebase)
    stamps = conn.execute(query).mappings().all()
    if _is_rebuild(buildset) or any(one["patchid"] is not None for one in stamps):
        return None
    repeats = None
    if (buildset.external_idstring or "").startswith(REPEAT):
        _, place, changeid, branch = buildset.external_idstring.split()
        repeats, change = int(place), Change(int(changeid), "", branch)
    else:
        changes = _changes(conn, Model.changes.c.sourcestampid.in_([one["id"] for one in stamps]))
        if not changes or not _follows_changes(conn, buildset, properties, schedulers):
            return None
        change = changes[-1]
        its = sa.select(Model.change_properties).filter_by(changeid=change.id)
        properties = {**_properties(conn, its), **properties}
    parent = sa.select(Model.builds.c.id).filter_by(id=buildset.parent_buildid, complete_at=None)
    return Work(
        builder=request.name,
        builderid=request.builderid,
        change=change,
        repeats=repeats,
        scheduler=_scheduler(properties),
        is_awaited=bool(request.waited_for and conn.scalar(parent)),
        stamps=[{**_told(one), "revision": one["revision"]} for one in stamps],
        repositories=[one["repository"] for one in stamps],
        properties=properties,
    )


def open_work(conn: sa.Connection) -> tuple[list[Change], set[str]]:
    """Returns the changes that may still be built, oldest first, and the branches with work."""
    changes, linked, stamps = Model.changes.c, Model.buildset_sourcestamps.c, Model.sourcestamps.c
    buildsets = sa.select(Model.buildsets.c.id).where(unfinished(Model.buildsets))
    used = sa.select(linked.sourcestampid).where(linked.buildsetid.in_(buildsets))
    last = conn.scalar(sa.select(sa.func.max(changes.changeid))) or 0
    conditions = (
        changes.changeid > last - RECENT_CHANGES,
        changes.changeid.in_(sa.select(Model.scheduler_changes.c.changeid)),
        changes.sourcestampid.in_(used),
    )
    found = sorted({one for condition in conditions for one in _changes(conn, condition)})
    # A repeat has no change here.
    repeated = sa.select(*(stamps[one] for one in BRANCH)).where(stamps.id.in_(used))
    return found, {
        *(one.branch for one in found),
        *map(branch_of, conn.execute(repeated).mappings()),
    }


def changes_from(conn: sa.Connection, changeid: int) -> list[Change]:
    """Returns a change and all later ones, oldest first."""
    return _changes(conn, Model.changes.c.changeid >= changeid)


def requested_after(conn: sa.Connection, work: Work) -> list[Change]:
    """Returns the later changes of a request's branch that have a request for the same builder."""
    changes, linked, requests = (
        Model.changes.c,
        Model.buildset_sourcestamps.c,
        Model.buildrequests.c,
    )
    is_requested = sa.exists().where(
        linked.sourcestampid == changes.sourcestampid,
        requests.buildsetid == linked.buildsetid,
        requests.builderid == work.builderid,
    )
    later = _changes(conn, sa.and_(changes.changeid > work.change.id, is_requested))
    return [one for one in later if one.branch == work.change.branch]


def is_known(conn: sa.Connection, work: Work, revision: str) -> bool:
    """Whether this master has a revision before a request's, or has requested it afterwards."""
    same = _changes(conn, Model.changes.c.revision == revision)
    before = [one for one in same if one.branch == work.change.branch and one.id <= work.change.id]
    return bool(before or set(same).intersection(requested_after(conn, work)))


def waiting_repeats(conn: sa.Connection, work: Work) -> list[int]:
    """Returns the places of the repeats that wait for a request's builder and branch."""
    buildsets = Model.buildsets.c
    waiting = sa.select(Model.buildrequests.c.buildsetid).where(
        is_waiting(Model), Model.buildrequests.c.builderid == work.builderid
    )
    is_repeat = buildsets.external_idstring.like(f"{REPEAT} % {work.change.branch}")
    query = sa.select(buildsets.external_idstring).where(buildsets.id.in_(waiting), is_repeat)
    return [int(one.split()[1]) for one in conn.scalars(query)]


def _changes(conn: sa.Connection, condition: Any) -> list[Change]:
    changes = Model.changes.c
    query = sa.select(changes.changeid, changes.revision, *(changes[one] for one in BRANCH))
    rows = conn.execute(query.where(condition, changes.revision.is_not(None))).mappings()
    return sorted(Change(one["changeid"], one["revision"], branch_of(one)) for one in rows)


def _buildset(conn: sa.Connection, bsid: int) -> tuple[Any, dict[str, list[Any]]]:
    row = conn.execute(sa.select(Model.buildsets).filter_by(id=bsid)).one()
    return row, _properties(conn, sa.select(Model.buildset_properties).filter_by(buildsetid=bsid))


def _properties(conn: sa.Connection, query: Any) -> dict[str, list[Any]]:
    return {one.property_name: json.loads(one.property_value) for one in conn.execute(query)}


def _scheduler(properties: dict[str, list[Any]]) -> str | None:
    return str(properties["scheduler"][0]) if "scheduler" in properties else None


def _is_rebuild(buildset: Any) -> bool:
    return bool(buildset.reason == "rebuild" or buildset.rebuilt_buildid is not None)


def _follows_changes(
    conn: sa.Connection,
    buildset: Any,
    properties: dict[str, list[Any]],
    schedulers: Mapping[str, Any],
) -> bool:
    """Whether a scheduler of changes has started a buildset, or the build that has triggered it."""
    builds, requests = Model.builds.c, Model.buildrequests.c
    while buildset.parent_buildid is not None and not _is_rebuild(buildset):
        is_parent = sa.and_(
            builds.id == buildset.parent_buildid, requests.id == builds.buildrequestid
        )
        bsid = conn.scalar(sa.select(requests.buildsetid).where(is_parent))
        if bsid is None:
            return False
        buildset, properties = _buildset(conn, bsid)
    scheduler, seen = schedulers.get(_scheduler(properties) or ""), set()
    while isinstance(scheduler, Dependent) and scheduler.name not in seen:
        seen.add(scheduler.name)
        scheduler = schedulers.get(scheduler.upstream_name)
    is_asked_for = isinstance(scheduler, (ForceScheduler, TryBase, Triggerable))
    return scheduler is not None and not (is_asked_for or _is_rebuild(buildset))
