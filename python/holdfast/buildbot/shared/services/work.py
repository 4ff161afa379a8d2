"""The units of work of a scheduler or change source, such as a poll, a change or a timer.

Buildbot's connectors do not know their caller. So a unit runs in a scope that identifies it
(:mod:`..database.scope`), and :mod:`.hooks` passes their calls on to the unit. In that scope:

- Each write checks the unit's claim, in the write's own transaction.
- Each database call waits out an outage, because pollers and timers would ignore its error.
- State is held back and stored when the unit ends. Otherwise a poller or timer could record work as
  done, and die before doing it.
- The unit decides what is written together with a new change or buildset.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any, Callable

from twisted.internet import defer

from holdfast.buildbot.core.outage import is_our_outage, is_sites_error
from holdfast.buildbot.shared.database import scope
from holdfast.buildbot.shared.database.rows import Rows

if TYPE_CHECKING:
    import sqlalchemy as sa
    from buildbot.master import BuildMaster
    from twisted.python.failure import Failure

    from holdfast.buildbot.shared.services.holder import Tenure

Call = Callable[..., Any]
Held = dict[tuple[int, str], str]
"""JSON texts by object id and key."""


class UnitOfWork:
    """One unit of work. Subclasses record the changes or buildsets that it adds."""

    def __init__(self, master: BuildMaster, tenure: Tenure) -> None:
        self.master = master
        self.tenure = tenure
        self.held: Held = {}
        """The state that the unit has set and that is not stored yet."""
        self.is_over = False
        """Whether the unit has ended.

        Code that it has started may still run, and is still fenced.
        """

    def run(self, function: Call, /, *args: Any, **kwargs: Any) -> defer.Deferred[Any]:
        """Calls a function as a part of this unit."""
        mine = scope.Scope(unit=self, guard=self.tenure.guard, is_patient=True)
        return mine.run(function, *args, **kwargs)

    async def attempt(self, function: Call, /, *args: Any) -> Any:
        """Runs the site's code.

        State that the code has set stays even if it raises, as on stock Buildbot.
        """
        try:
            return await self.run(function, *args)
        except Exception as error:
            if is_sites_error(error) and not isinstance(error, defer.CancelledError):
                await self.finish()
            raise

    def abandon(self) -> None:
        """Ends the tenure, so that no progress is stored and the next owner repeats the work."""
        self.tenure.end()

    def abandon_after_outage(self, failure: Failure) -> Failure:
        """An errback. Buildbot's caches can pass on the timeout of another caller's read."""
        if is_our_outage(failure.value):
            self.abandon()
        return failure

    async def finish(self, also: Callable[[sa.Connection], None] | None = None) -> None:
        """Stores the held state, in one transaction with ``also``.

        Raises:
            TenureEnded: the claim is lost, and nothing was stored.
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

    async def set_state(self, objectid: int, name: str, value: Any) -> None:
        """``db.state.setState``."""
        try:
            self.held[objectid, name] = json.dumps(value)
        except (TypeError, ValueError) as error:
            raise TypeError(f"Error encoding JSON for {value!r}") from error
