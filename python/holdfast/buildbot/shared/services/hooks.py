"""Passes calls of Buildbot's connectors on to the unit of work that makes them.

Each function gets Buildbot's own method first, and calls it if no unit is concerned.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, TypeVar

from holdfast.buildbot import adapter
from holdfast.buildbot.shared.database import scope
from holdfast.buildbot.shared.services.scheduling import Scheduling
from holdfast.buildbot.shared.services.source import Poll
from holdfast.buildbot.shared.services.work import Call, UnitOfWork

if TYPE_CHECKING:
    from buildbot.master import BuildMaster

    from holdfast.buildbot.adapter.patches import Patches

U = TypeVar("U", bound=UnitOfWork)


def install(master: BuildMaster, patches: Patches) -> None:
    """Wraps the connectors of a master."""
    db, updates = master.db, master.data.updates
    patches.wrap(db.state, adapter.database.GET_STATE, _get_state)
    patches.wrap(db.state, adapter.database.SET_STATE, _set_state)
    patches.wrap(updates, adapter.database.ADD_CHANGE, _add_change)
    patches.wrap(updates, adapter.database.ADD_BUILDSET, _add_buildset)
    patches.wrap(db.buildsets, adapter.database.INSERT_BUILDSET, _insert_buildset)
    patches.wrap(db.schedulers, adapter.database.GET_CLASSIFIED, _get_classified)
    patches.wrap(db.schedulers, adapter.database.FLUSH_CLASSIFIED, _flush_classified)
    # These read after they write. A time-out in between would leave a request claimed for good.
    patches.wrap(updates, adapter.database.CLAIM_REQUESTS, scope.patiently)
    patches.wrap(updates, adapter.database.COMPLETE_REQUESTS, scope.patiently)
    patches.wrap(updates, adapter.database.FINISH_BUILD, scope.patiently)


def _running(kind: type[U]) -> U | None:
    unit = scope.current.get().unit
    return unit if isinstance(unit, kind) and not unit.is_over else None


async def _get_state(get: Call, *args: Any, **kw: Any) -> Any:
    unit = _running(UnitOfWork)
    return await (unit.get_state(get, *args, **kw) if unit else get(*args, **kw))


async def _set_state(set_: Call, *args: Any, **kw: Any) -> Any:
    unit = _running(UnitOfWork)
    return await (unit.set_state(*args, **kw) if unit else set_(*args, **kw))


async def _add_change(add: Call, *args: Any, **kw: Any) -> Any:
    poll = _running(Poll)
    return await (poll.add_change(add, *args, **kw) if poll else scope.patiently(add, *args, **kw))


async def _add_buildset(add: Call, *args: Any, **kw: Any) -> Any:
    unit = _running(Scheduling)
    added = await unit.already_added(kw.get("sourcestamps")) if unit else None
    # After the insert, Buildbot claims and completes the requests that the buildset replaces. A
    # lost claim must not stop that half-way, so only the insert is guarded.
    return added or await scope.guarded(None, scope.patiently, add, *args, **kw)


async def _insert_buildset(insert: Call, *args: Any, **kw: Any) -> Any:
    unit = scope.current.get().unit
    if isinstance(unit, Scheduling) and not unit.is_over:
        return await unit.run(unit.insert_buildset, insert, *args, **kw)
    if isinstance(unit, UnitOfWork):
        return await unit.run(insert, *args, **kw)
    return await insert(*args, **kw)


async def _get_classified(get: Call, *args: Any, **kw: Any) -> Any:
    unit = _running(Scheduling)
    return await (unit.get_classified(get, *args, **kw) if unit else get(*args, **kw))


async def _flush_classified(flush: Call, *args: Any, **kw: Any) -> Any:
    unit = _running(Scheduling)
    return await (unit.flush_classified(flush, *args, **kw) if unit else flush(*args, **kw))
