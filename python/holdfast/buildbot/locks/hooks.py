"""Wraps the methods of Buildbot that a lock object cannot observe.

A lock does not learn for which request the distributor asks, whether that request then starts, or
which other locks it needs. The methods are wrapped in memory when the first ``HoldfastLock`` is
created, so a site without one runs Buildbot's own code.
"""

from __future__ import annotations

import functools
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Callable

from buildbot import config
from buildbot.config.master import MasterConfig
from buildbot.process import builder as builder_module
from buildbot.process.build import Build
from buildbot.process.buildrequestdistributor import BuildRequestDistributor
from buildbot.steps.download_secret_to_worker import RemoveWorkerFileSecret

from holdfast.buildbot import adapter
from holdfast.buildbot.adapter import guards
from holdfast.buildbot.adapter.gate import Gate
from holdfast.buildbot.adapter.parts import Use
from holdfast.buildbot.adapter.patches import Patches
from holdfast.buildbot.locks.owners import without_plugin
from holdfast.buildbot.locks.real import RealLock, in_cluster, needs_of
from holdfast.buildbot.locks.service import LockService, plugin_of

if TYPE_CHECKING:
    from collections.abc import Iterator

Call = Callable[..., Any]

_request: ContextVar[Any] = ContextVar("request", default=None)
"""The build request that the distributor is asking about."""


class _Taken:
    """A placeholder for locks that the cluster has not granted."""

    def isAvailable(self, _requester: Any, _access: Any) -> bool:  # noqa: N802
        return False


def install() -> None:
    """Wraps the methods once, or reports that this Buildbot version lacks them."""
    lack = _wrap()
    if lack is not None:
        config.error(f"HoldfastLock: {lack}")


@functools.cache
def _wrap() -> str | None:
    lack = guards.complaint(Use.LOCKS)
    if lack is None:
        wrap = Patches().wrap
        wrap(MasterConfig, adapter.locks.CHECK, _check_locks)
        wrap(BuildRequestDistributor, adapter.distributor.PASS, _pass)
        wrap(builder_module.Builder, adapter.distributor.BUILDER_CAN_START, _can_start_build)
        wrap(builder_module, adapter.locks.OF_REQUEST, _locks_of_request)
        wrap(Build, adapter.builds.START, _start_build)
        wrap(Build, adapter.locks.SET_UP, _set_up_locks)
        wrap(Build, adapter.locks.ACQUIRE, _acquire_locks)
        wrap(Build, adapter.builds.NEXT_STEP, _get_next_step)
    return lack


def _check_locks(check: Call, new_config: Any) -> None:
    check(new_config)
    if plugin_of(new_config) is None:
        for name in dict.fromkeys(_configured_names(new_config)):
            config.error(f"Holdfast: {without_plugin(name)}")


def _configured_names(new_config: Any) -> Iterator[str]:
    """Yields the names of the ``HoldfastLock`` objects, except those that are rendered."""
    lists = [getattr(worker, "access", None) for worker in new_config.workers]
    for builder in new_config.builders:
        lists.append(builder.locks)
        for step in getattr(builder.factory, "steps", ()):
            lists.append(getattr(step, "kwargs", {}).get("locks"))
            lists.append(getattr(getattr(step, "step_class", None), "locks", None))
    for listed in lists:
        for access in listed if isinstance(listed, (list, tuple)) else ():
            lock: Any = getattr(access, "lockid", access)
            if getattr(lock, "lockClass", None) is RealLock:
                yield lock.name


async def _pass(start_builds: Call, distributor: Any, builder: Any) -> None:
    Gate.of(distributor.master)  # It must see the chooser of this pass.
    with LockService.of(distributor.master).reservations.during_pass(builder.name):
        await start_builds(distributor, builder)


async def _can_start_build(can_start: Call, builder: Any, worker: Any, request: Any) -> Any:
    _request.set(request)  # The coroutine has its own context.
    return await can_start(builder, worker, request)


async def _locks_of_request(
    get: Call, accesses: Any, properties: Any, builder: Any, worker: Any, config_version: int
) -> list[tuple[Any, Any]]:
    """Buildbot starts the request if all locks that this returns are available."""
    request, master, of_worker = _request.get(), builder.master, in_cluster(worker.worker.locks)
    locks = [*await get(accesses, properties, builder, worker, config_version), *of_worker]
    needs, service = needs_of(locks), LockService.of(master)
    # Without the plug-in, the build starts and fails with the reason.
    must_reserve = needs and request is not None and service.has_cluster()
    if not (must_reserve and all(lock.isAvailable(None, access) for lock, access in locks)):
        return locks
    if await service.reservations.is_ready(builder.name, request, needs):
        return locks
    Gate.of(master).note_refusal()
    return [(_Taken(), None)]


async def _start_build(start: Call, build: Any, worker: Any) -> None:
    service = LockService.of(build.master)
    ticket = service.reservations.take(build)
    if ticket is not None:
        service.owners.adopt(build, ticket)
    try:
        await start(build, worker)
    except Exception:
        # Buildbot never finishes such a build.
        service.owners.close(build)
        raise
    service.owners.settle(build)


async def _set_up_locks(set_up: Call, build: Any) -> None:
    worker = build.workerforbuilder.worker
    await set_up(build)
    adapter.builds.add_locks(build, in_cluster(worker and worker.locks))


def _acquire_locks(acquire: Call, build: Any, *result: Any) -> Any:
    acquiring = acquire(build, *result)
    LockService.of(build.master).owners.settle(build)
    return acquiring


def _get_next_step(get: Call, build: Any) -> Any:
    needs = needs_of(adapter.builds.locks_of(build))
    if needs and not LockService.of(build.master).owners.is_inside(build):
        # Buildbot would run the steps with `alwaysRun`, although another build may have the lock.
        build.steps[:] = [one for one in build.steps if isinstance(one, RemoveWorkerFileSecret)]
    return get(build)
