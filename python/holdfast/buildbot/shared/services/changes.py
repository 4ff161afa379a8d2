"""Hands one change to a scheduler.

Buildbot's ``_changeCallback`` does not wait for ``gotChange``, and drops the change if that or
``fileIsImportant`` fails. This replacement waits, and raises the error.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from buildbot.changes.changes import Change

from holdfast.buildbot import adapter
from holdfast.buildbot.core.notes import note
from holdfast.buildbot.shared.database import scope
from holdfast.buildbot.shared.services.scheduling import Scheduling

if TYPE_CHECKING:
    from holdfast.buildbot.shared.services.work import Call


async def hand_change(
    service: Any,
    replaced: Call,
    key: tuple[str, ...],
    message: Any,
    is_important: Call | None,
    change_filter: Any,
    only_important: bool,
) -> None:
    """Applies the scheduler's filters, and calls its ``gotChange``."""
    if replaced.__module__ == "buildbot.schedulers.base":
        row = await service.master.db.changes.getChange(message["changeid"])
        change = await Change.fromChdict(service.master, row)
        if not _passes(service, change_filter, change):
            return
        important = is_important(change) if is_important else True
        if only_important and not important:
            return
        await adapter.schedulers.change_lock(service).run(service.gotChange, change, important)
    else:
        # A subclass has its own version. The lock is free again when ``gotChange`` has ended.
        await replaced(key, message, is_important, change_filter, only_important)
        await adapter.schedulers.change_lock(service).run(lambda: None)
    unit = scope.current.get().unit
    if isinstance(unit, Scheduling):
        unit.is_wanted = True


def _passes(service: Any, change_filter: Any, change: Change) -> bool:
    if change_filter and not change_filter.filter_change(change):
        return False
    if change.codebase not in service.codebases:
        note(f"{service.name!r} ignores a change of the unknown codebase {change.codebase!r}")
        return False
    return True
