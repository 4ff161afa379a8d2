"""Checks a record against what Buildbot's tables say of its build, and of the builds since."""

from __future__ import annotations

from typing import Any

import sqlalchemy as sa
from buildbot.locks import BaseLockId, WorkerLock
from buildbot.process.results import EXCEPTION, FAILURE, WARNINGS, statusToString

from holdfast.buildbot import adapter
from holdfast.buildbot.core.definitions import Walk
from holdfast.buildbot.shared.retries.records import Unsafe

NOTICE = "holdfast_resume"
"""The name of the step that says whether a retry resumes."""
_PREPARATIONS = ("worker_preparation", "locks_acquire", NOTICE)


def bad_result(step: Any) -> str:
    """Returns the obstacle that a step's result is."""
    return f"the step {step.name!r} ended with {statusToString(step.results)}"


async def check_steps(db: Any, buildid: int, recorded: int) -> None:
    """Raises :class:`Unsafe` if a build went on after its record, beyond an interrupted step."""
    steps = [one for one in await db.steps.getSteps(buildid) if one.name not in _PREPARATIONS]
    for step in steps:
        if step.results in (WARNINGS, FAILURE, EXCEPTION):
            raise Unsafe(bad_result(step))
    if len(steps) > recorded + 1:
        raise Unsafe("its last steps were not recorded")


async def check_rivals(build: Any, last: Any, *, works_outside: bool) -> None:
    """Raises :class:`Unsafe` if a build since the last try may have had its directory or its lock.

    With ``works_outside``, the try had a ``workdir`` that any builder of the worker may use.
    """
    db, mine = build.master.db, build.builder.config
    builders = {one.name: one for one in build.master.config.builders}
    for name, workerid, number in await db.pool.do(_builds_since, db.model, last.id):
        other, is_here = builders.get(name), workerid == last.workerid
        is_neighbour = other is None or other.workerbuilddir == mine.workerbuilddir
        if is_here and (works_outside or is_neighbour):
            raise Unsafe(f"{name} #{number} may have used the directory since")
        exclusive = {
            access.lockid.name
            for lock, access in adapter.builds.locks_of(build)
            if access.mode == "exclusive" or access.count >= lock.maxCount
            if is_here or not isinstance(access.lockid, WorkerLock)
        }
        for part in Walk().through((other.locks, other.factory)) if exclusive and other else ():
            if isinstance(part, BaseLockId) and part.name in exclusive:
                raise Unsafe(f"{name} #{number} may have held the lock {part.name!r} since")


def _builds_since(conn: sa.Connection, model: Any, buildid: int) -> list[Any]:
    """Returns builder, worker and first number of the later builds that have begun a step."""
    builds, requests, steps = model.builds.c, model.buildrequests.c, model.steps.c
    builders = model.builders.c
    # The request has the real builder, where the build may have a virtual one.
    query = sa.select(builders.name, builds.workerid, sa.func.min(builds.number)).where(
        builds.id > buildid,
        builds.buildrequestid == requests.id,
        requests.builderid == builders.id,
        sa.exists().where(steps.buildid == builds.id, steps.name.not_in(_PREPARATIONS)),
    )
    return list(conn.execute(query.group_by(builders.name, builds.workerid)))
