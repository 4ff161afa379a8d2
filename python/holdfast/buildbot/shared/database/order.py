"""Keeps the writes to one row in the order of their calls.

:mod:`.transactions` repeats each call on its own, so after an outage they end in any order. That
matters wherever Buildbot begins a write without waiting for the previous one to the same row.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any
from weakref import WeakValueDictionary

from buildbot.util import Notifier

from holdfast.buildbot import adapter
from holdfast.buildbot.core.mutex import Lock
from holdfast.buildbot.shared.database.scope import Call, patiently

if TYPE_CHECKING:
    from buildbot.master import BuildMaster

    from holdfast.buildbot.adapter.patches import Patches


def install(master: BuildMaster, patches: Patches) -> None:
    """Wraps the writes that need ordering.

    ``core/stopping.py`` orders the states of a build, in both layouts.
    """
    updates = master.data.updates
    for owner, hook, key in (
        (updates, adapter.database.SET_WORKER_PAUSED, ["workerid"]),
        (updates, adapter.database.SET_WORKER_GRACEFUL, ["workerid"]),
        (updates, adapter.database.ENABLE_SCHEDULER, ["schedulerid"]),
        (updates, adapter.database.DESCRIBE_BUILDER, ["builderid"]),
        (master.db.masters, adapter.database.SET_MASTER_STATE, ["masterid"]),
        (master.db.state, adapter.database.SET_STATE, ["objectid", "name"]),
    ):
        patches.wrap(owner, hook, _Table(key).write)
    connections = _Table(["workerid"])
    patches.wrap(updates, adapter.database.LOG_OUT, connections.write)
    # Buildbot takes a worker from its builders after the write of its logout. An earlier login that
    # went on before that would attach the newest connection, which would then lose its builders.
    patches.wrap(updates, adapter.database.LOG_IN, connections.write_and_settle)
    # Both read after they write, and Buildbot skips the builders after an error.
    patches.wrap(updates, adapter.database.LOG_OUT, patiently)
    patches.wrap(updates, adapter.database.LOG_IN, patiently)


class _Row:
    def __init__(self) -> None:
        self.turn = Lock()
        self.settled = Notifier()


class _Table:
    """The rows that have a write in flight. ``key`` names the first arguments of each write."""

    def __init__(self, key: list[str]) -> None:
        self._key = key
        self._rows: WeakValueDictionary[tuple[Any, ...], _Row] = WeakValueDictionary()

    async def write(self, stock: Call, /, *args: Any, **kwargs: Any) -> Any:
        """Writes when the earlier writes to the row have ended."""
        row = self._row(args, kwargs)
        try:
            async with row.turn:
                return await stock(*args, **kwargs)
        finally:
            if not row.turn.locked:
                row.settled.notify(None)

    async def write_and_settle(self, stock: Call, /, *args: Any, **kwargs: Any) -> None:
        """Like :meth:`write`, but returns only when the later writes have ended too."""
        row = self._row(args, kwargs)
        await self.write(stock, *args, **kwargs)
        if row.turn.locked:
            await row.settled.wait()

    def _row(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> _Row:
        given = {**dict(zip(self._key, args)), **kwargs}
        return self._rows.setdefault(tuple(given.get(name) for name in self._key), _Row())
