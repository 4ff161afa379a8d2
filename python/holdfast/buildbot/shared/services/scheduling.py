"""A scheduler's unit of work, which records each buildset in the transaction that adds it.

A unit that handles a change has a *key*. If its master dies, the next master runs the unit again
and skips the buildsets that the ledger lists under that key. So a subclass may add several
buildsets for one change.

A timer's unit has no key. The transaction that adds its buildset removes the reason to run it
again: it stores the time of the last build, and deletes the changes that the scheduler had
collected.
"""

from __future__ import annotations

import hashlib
import json
from typing import TYPE_CHECKING, Any

from holdfast.buildbot.core.mutex import Lock
from holdfast.buildbot.core.notes import note
from holdfast.buildbot.shared.database.rows import Rows
from holdfast.buildbot.shared.database.scope import AfterWrite, extended
from holdfast.buildbot.shared.services.work import Call, Held, UnitOfWork

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    import sqlalchemy as sa

    from holdfast.buildbot.shared.database.ledger import Ledger
    from holdfast.buildbot.shared.services.holder import Tenure
    from holdfast.buildbot.shared.services.scheduler import Scheduler

LAST_TRIGGER = "lastTrigger"
"""The state of a ``NightlyTriggerable`` that any master may set at any time."""


class Scheduling(UnitOfWork):
    """One unit of work of a scheduler.

    Args:
        scheduler: has the ledger.
        tenure: the claim under which it runs.
        key: names the unit across masters; None for a timer.
    """

    def __init__(self, scheduler: Scheduler, tenure: Tenure, key: str | None) -> None:
        super().__init__(scheduler.master, tenure)
        self._scheduler = scheduler
        self.key = key
        self._repeated = list(scheduler.ledger.made.get(key, ())) if key else []
        self._adding = Lock()
        self._classified: set[int] | None = None
        """The collected changes that the unit has read."""
        self._triggers: Held = {}
        self.building: Collection[int] = ()
        """The changes of the buildset that is being added."""
        self.is_wanted = False
        """Whether the unit's change has passed the scheduler's filters."""
        self.also: Callable[[sa.Connection], None] | None = None
        """Runs in the unit's last transaction."""

    def record(self, conn: sa.Connection, ledger: Ledger) -> None:
        """Writes the ledger. Blocks."""
        self._scheduler.feed.ledgers.put(conn, str(self.tenure.serviceid), ledger.text)

    def consume(self, callback: Call, filter_: tuple[str | None, ...]) -> Any:
        """Returns a subscription that is fed from the database, or None for a normal one."""
        return self._scheduler.subscribe(callback, filter_)

    async def already_added(self, sourcestamps: Any) -> tuple[int, dict[int, int]] | None:
        """Returns the ids of a buildset and its requests, if an earlier run has added it."""
        sources = _hash(sourcestamps)
        for made in self._repeated:
            if made[0] == sources:
                self._repeated.remove(made)
                note(f"{self._scheduler.service.name!r} has already added buildset {made[1]}")
                requests = await self.master.db.buildrequests.getBuildRequests(bsid=made[1])
                return made[1], {one.builderid: one.buildrequestid for one in requests}
        return None

    async def insert_buildset(self, insert: Call, *args: Any, **buildset: Any) -> Any:
        """Inserts a buildset together with its record."""
        scheduler, sources, built = self._scheduler, _hash(buildset["sourcestamps"]), self.building
        async with self._adding:
            ledger, held = scheduler.ledger, {} if self.key else dict(self.held)

            def record(conn: sa.Connection, result: Any) -> None:
                self.record(conn, ledger.added(self.key, sources, result.inserted_primary_key[0]))
                self.store(conn, held)
                if self.key is None:
                    self._forget(conn, built)

            recording = AfterWrite(self.master.db.model.buildsets, record)
            bsid, brids = await extended(recording, insert, *args, **buildset)
            scheduler.ledger = scheduler.ledger.added(self.key, sources, bsid)
            self.stored(held)
        return bsid, brids

    async def get_classified(self, get: Call, *args: Any, **kwargs: Any) -> Any:
        """Records which collected changes the unit has read."""
        found = await get(*args, **kwargs)
        self._classified = {*(self._classified or ()), *found}
        return found

    async def flush_classified(
        self, flush: Call, schedulerid: int, less_than: int | None = None
    ) -> None:
        """Deletes only the changes that the unit has read.

        Buildbot deletes all lower ids, including changes on other branches and late arrivals.
        """
        if less_than is None or self._classified is None or schedulerid != self.tenure.serviceid:
            await flush(schedulerid, less_than)
        else:
            ids = [id_ for id_ in self._classified if id_ < less_than]
            await self.master.db.pool.do_with_transaction(self._forget, ids)

    async def get_state(self, get: Call, objectid: int, name: str, *args: Any, **kw: Any) -> Any:
        """Records which trigger the unit has read."""
        value = await super().get_state(get, objectid, name, *args, **kw)
        if name == LAST_TRIGGER:
            self._triggers.setdefault((objectid, name), json.dumps(value))
        return value

    def store(self, conn: sa.Connection, held: Held) -> None:
        """Writes held state, but keeps a trigger that is newer than the one the unit read."""
        for (objectid, name), before in self._triggers.items():
            if (objectid, name) in held:
                Rows(self.master.db, objectid).swap(conn, name, before, held[objectid, name])
        super().store(conn, {key: text for key, text in held.items() if key not in self._triggers})

    def _forget(self, conn: sa.Connection, changeids: Collection[int]) -> None:
        table = self.master.db.model.scheduler_changes
        mine = table.delete().where(table.c.schedulerid == self.tenure.serviceid)
        for batch in self.master.db.schedulers.doBatch(changeids, 1000):
            conn.execute(mine.where(table.c.changeid.in_(batch)))


def _hash(sourcestamps: Any) -> str:
    text = json.dumps(sourcestamps or [], sort_keys=True, default=repr)
    return hashlib.blake2b(text.encode(), digest_size=6).hexdigest()
