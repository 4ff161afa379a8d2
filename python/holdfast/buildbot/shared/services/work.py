"""The units of work of a scheduler or change source, such as a poll, a change or a timer.

Buildbot's connectors do not know their caller. So a unit runs in a context that identifies it, and
Twisted keeps that context across every ``yield`` and ``await``. In that context:

- Each write checks the unit's claim, in the write's own transaction.
- State is held back and stored when the unit ends. Otherwise a poller or timer could record work as
  done, and die before doing it.
- The unit decides what is written together with a new change or buildset.
"""

from __future__ import annotations

import json
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Callable, Optional

from twisted.internet import defer

from holdfast.buildbot.shared.database.rows import Rows
from holdfast.buildbot.shared.database.transactions import under

if TYPE_CHECKING:
    import sqlalchemy as sa
    from buildbot.master import BuildMaster

    from holdfast.buildbot.core.patches import Patches
    from holdfast.buildbot.shared.services.holder import Tenure

Call = Callable[..., Any]
Held = dict[tuple[int, str], str]
"""JSON texts by object id and key."""

current: ContextVar[Optional[UnitOfWork]] = ContextVar("holdfast_unit", default=None)  # noqa: UP045
"""The unit to which the running code belongs."""


class UnitOfWork:
    """One unit of work. Subclasses decide how to handle changes, buildsets and messages."""

    def __init__(self, master: BuildMaster, tenure: Tenure) -> None:
        self.master = master
        self.tenure = tenure
        self.held: Held = {}
        """The state that the unit has set and that is not stored yet."""
        self.is_over = False
        """Whether it has ended. Code that it has started may still run, and is still fenced."""

    def run(self, function: Call, /, *args: Any, **kwargs: Any) -> defer.Deferred[Any]:
        """Calls a function as a part of this unit."""
        token = current.set(self)
        try:
            return under({"guard": self.tenure.guard}, function, *args, **kwargs)
        finally:
            current.reset(token)

    async def finish(self, also: Callable[[sa.Connection], None] | None = None) -> None:
        """Stores the held state, in one transaction with ``also``.

        Raises:
            ClaimLost: the claim is lost, and nothing was stored.
        """

        def store(conn: sa.Connection, held: Held) -> None:
            self.store(conn, held)
            if also is not None:
                also(conn)

        while self.held or also is not None:
            held = dict(self.held)
            await self.run(self.master.db.pool.do_with_transaction, store, held)
            self.stored(held)
            also = None
        self.is_over = True

    def store(self, conn: sa.Connection, held: Held) -> None:
        """Writes held state. Blocks."""
        db = self.master.db
        for (objectid, key), text in held.items():
            name = db.state.ensureLength(db.model.object_state.c.name, key)
            Rows(db, objectid).put(conn, name, text)

    def stored(self, held: Held) -> None:
        """Forgets held state that was written, unless it was set again meanwhile."""
        self.held = {key: text for key, text in self.held.items() if held.get(key) != text}

    async def get_state(self, get: Call, objectid: int, name: str, *args: Any, **kw: Any) -> Any:
        """``db.state.getState``."""
        text = self.held.get((objectid, name))
        return await get(objectid, name, *args, **kw) if text is None else json.loads(text)

    async def set_state(self, _set: Call, objectid: int, name: str, value: Any) -> None:
        """``db.state.setState``."""
        try:
            self.held[objectid, name] = json.dumps(value)
        except (TypeError, ValueError) as error:
            raise TypeError(f"Error encoding JSON for {value!r}") from error

    async def add_change(self, add: Call, *args: Any, **change: Any) -> Any:
        """``data.updates.addChange``."""
        return await add(*args, **change)

    async def add_buildset(self, add: Call, *args: Any, **buildset: Any) -> Any:
        """``data.updates.addBuildset``. It runs without the guard; see :meth:`insert_buildset`."""
        return await add(*args, **buildset)

    async def insert_buildset(self, insert: Call, *args: Any, **buildset: Any) -> Any:
        """``db.buildsets.addBuildset``, under the guard."""
        return await insert(*args, **buildset)

    async def get_classified(self, get: Call, *args: Any, **kwargs: Any) -> Any:
        """``db.schedulers.getChangeClassifications``."""
        return await get(*args, **kwargs)

    async def flush_classified(self, flush: Call, *args: Any, **kwargs: Any) -> Any:
        """``db.schedulers.flushChangeClassifications``."""
        return await flush(*args, **kwargs)

    def consume(self, _callback: Call, _filter: tuple[str | None, ...]) -> Any:
        """Returns a subscription that is fed from the database, or None for a normal one."""
        return None


def install(master: BuildMaster, patches: Patches) -> None:
    """Lets the current unit handle Buildbot's calls."""
    db, updates = master.db, master.data.updates
    for owner, name, method in (
        (db.state, "getState", "get_state"),
        (db.state, "setState", "set_state"),
        (updates, "addChange", "add_change"),
        (updates, "addBuildset", "add_buildset"),
        (db.buildsets, "addBuildset", "insert_buildset"),
        (db.schedulers, "getChangeClassifications", "get_classified"),
        (db.schedulers, "flushChangeClassifications", "flush_classified"),
    ):
        patches.wrap(owner, name, _through(method))
    # After a buildset is added, Buildbot claims and completes the requests that it replaces. A lost
    # claim must not stop that half-way.
    patches.wrap(
        updates, "addBuildset", lambda add, *a, **kw: under({"guard": None}, add, *a, **kw)
    )
    patches.wrap(db.buildsets, "addBuildset", _guarded)


def _through(method: str) -> Call:
    def call(stock: Call, *args: Any, **kwargs: Any) -> Any:
        unit = current.get()
        if unit is None or unit.is_over:
            return stock(*args, **kwargs)
        return defer.Deferred.fromCoroutine(getattr(unit, method)(stock, *args, **kwargs))

    return call


def _guarded(stock: Call, *args: Any, **kwargs: Any) -> Any:
    unit = current.get()
    return stock(*args, **kwargs) if unit is None else unit.run(stock, *args, **kwargs)
