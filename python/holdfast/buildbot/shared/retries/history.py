"""Checks a record against Buildbot's rows for the recorded build and for later builds."""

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
    """Returns the reason why a step's result prevents resuming."""
    return f"the step {step.name!r} ended with {statusToString(step.results)}"


async def check_steps(db: Any, buildid: int, recorded: int) -> None:
    """Raises :class:`Unsafe` if a build went on after its record, beyond an interrupted step."""
    steps = [one for one in await db.steps.getSteps(buildid) if one.name not in _PREPARATIONS]
    for step in steps[recorded:]:
        if step.results in (WARNINGS, FAILURE, EXCEPTION):
            raise Unsafe(bad_result(step))
    if len(steps) > recorded + 1:
        raise Unsafe("its last steps were not recorded")


async def check_rivals(build: Any, worker: Any, last: Any, *, works_outside: bool) -> None:
    """Raises :class:`Unsafe` if a build since the last try may have had its directory or its lock.

    With ``works_outside``, the try had a ``workdir`` that any builder of the worker may use.
    """
    master, mine = build.master, build.builder.config
    builders = {one.name: one for one in master.config.builders}
    # Buildbot holds a worker's locks for as long as the build runs.
    held = [*adapter.builds.locks_of(build), *worker.locks]
    for rival in await master.db.pool.do(_builds_since, master.db.model, last.id):
        other, is_here = builders.get(rival.builder), rival.workerid == last.workerid
        name = f"{rival.builder} #{rival.number}"
        is_neighbour = other is None or other.workerbuilddir == mine.workerbuilddir
        if is_here and rival.newest > last.id and (works_outside or is_neighbour):
            raise Unsafe(f"{name} may have used the directory since")
        exclusive = {
            access.lockid.name
            for lock, access in held
            if access.mode == "exclusive" or access.count >= lock.maxCount
            if is_here or not isinstance(access.lockid, WorkerLock)
        }
        its_worker = master.workers.workers.get(rival.worker)
        users = (its_worker and its_worker.access, other and (other.locks, other.factory))
        for part in Walk().through(users) if exclusive else ():
            if isinstance(part, BaseLockId) and part.name in exclusive:
                raise Unsafe(f"{name} may have held the lock {part.name!r} since")


def _builds_since(conn: sa.Connection, model: Any, buildid: int) -> list[Any]:
    """Returns, by builder and worker, the other builds that may have worked since a build ended."""
    builds, requests, steps = model.builds.c, model.buildrequests.c, model.steps.c
    builders, workers = model.builders.c, model.workers.c
    interrupted = conn.scalar(
        sa.select(sa.func.max(steps.started_at)).where(steps.buildid == buildid)
    )
    its_step = sa.exists().where(steps.buildid == builds.id)
    is_later = (builds.id > buildid) & its_step.where(steps.name.not_in(_PREPARATIONS))
    # It may have waited for a lock of the interrupted build.
    went_on = (
        (builds.id < buildid)
        & (builds.complete_at.is_(None) | (builds.complete_at >= interrupted))
        & its_step.where(steps.locks_acquired_at >= interrupted)
    )
    groups = (builders.name.label("builder"), builds.workerid, workers.name.label("worker"))
    ends = (sa.func.min(builds.number).label("number"), sa.func.max(builds.id).label("newest"))
    # The request has the real builder, where the build may have a virtual one.
    query = sa.select(*groups, *ends).where(
        is_later | went_on,
        builds.buildrequestid == requests.id,
        requests.builderid == builders.id,
        builds.workerid == workers.id,
    )
    return list(conn.execute(query.group_by(*groups)))
