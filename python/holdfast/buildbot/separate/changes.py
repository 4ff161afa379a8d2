"""Checks the claim and the marks before a poll adds a change.

A poll is broken if it cannot add a change, or if the database fails under any of its queries.
Pollers catch such errors, and would store that they have seen all changes.

Changes from other sources, such as web hooks and ``buildbot sendchange``, are added unchanged.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Callable, cast

from twisted.internet import defer, task

from holdfast.buildbot import adapter
from holdfast.buildbot.adapter.patches import Patches
from holdfast.buildbot.core.claim import ClaimLost
from holdfast.buildbot.core.cluster import BRIEF_S
from holdfast.buildbot.core.notes import note, note_failure
from holdfast.buildbot.core.outage import blame_database, cause_of, is_outage
from holdfast.buildbot.core.timers import steady
from holdfast.buildbot.separate.deliveries import Deliveries
from holdfast.buildbot.separate.poll import adding, alone, current, finder, run_in, run_with
from holdfast.errors import HoldfastError

if TYPE_CHECKING:
    from buildbot.master import BuildMaster
    from twisted.python.failure import Failure

    from holdfast.buildbot.separate.guard import Layout
    from holdfast.buildbot.separate.poll import Poll

RECENT_MAX = 10_000
"""The number of changes whose source is remembered, for the schedulers that are behind."""


class Changes:
    """Replaces both methods called ``addChange``, and ``do`` of the database's pool."""

    def __init__(self, master: BuildMaster, layout: Layout) -> None:
        self._layout = layout
        self.deliveries = Deliveries(master)
        self._master = master
        self._add: Callable[..., Any] = master.data.updates.addChange
        self._add_row: Callable[..., Any] = master.db.changes.addChange
        self._do: Callable[..., Any] = master.db.pool.do
        self._patches = Patches()
        self._finders: dict[int, str | None] = {}

    def install(self) -> None:
        """Replaces the methods."""
        self._patches.set(self._master.data.updates, adapter.database.ADD_CHANGE, self.add_change)
        self._patches.set(self._master.db.changes, adapter.database.INSERT_CHANGE, self.add_row)
        self._patches.set(self._master.db.pool, adapter.database.DO, self.do)
        self.deliveries.install(self._patches)

    def remove(self) -> None:
        """Restores the methods."""
        self._patches.undo()

    def add_change(self, *args: Any, **change: Any) -> defer.Deferred[int | None]:
        """``addChange`` of the data API. Fires with None if the change is repeated or skipped.

        Raises:
            ClaimLost: the poll has lost its claim. The change was not added, or it was added but
                not marked; the poll must stop.
        """
        return defer.Deferred.fromCoroutine(self._add_marked(*args, **change))

    def add_row(self, *args: Any, **change: Any) -> Any:
        """``addChange`` of the database: checks the claim just before the row is written."""
        poll = current.get() or adding.get()
        if poll is not None:
            poll.check()
        return self._add_row(*args, **change).addCallback(self._added, finder.get())

    def finder_of(self, changeid: int) -> str | None:
        """Returns the source that has added a recent change. None for a hook's."""
        return self._finders.get(changeid)

    def do(self, *args: Any, **kwargs: Any) -> Any:
        """``do`` of the database's pool: an outage breaks the poll that has caused the query."""
        poll = current.get() or adding.get()
        done = self._do(*args, **kwargs).addErrback(_blame)
        return done if poll is None else done.addErrback(_fail_on_outage, poll)

    def _added(self, changeid: int, source: str | None) -> int:
        self._finders[changeid] = source
        self._finders.pop(changeid - RECENT_MAX, None)
        return changeid

    async def _add_marked(self, *args: Any, **change: Any) -> int | None:
        poll = current.get()
        if poll is None:
            # The builds that follow belong to no change source.
            return cast("int", await run_with({alone: False}, self._add, *args, **change))
        poll.check()
        if poll.is_over and not poll.marks.has_state:
            # A stateless listener: its next owner will not find the change again.
            return cast("int", await run_in(adding, poll, self._add, *args, **change))
        await self._load_marks(poll)
        self._leave_to_next_owner(poll)
        poll.check()
        poll.found += 1
        key = poll.marks.next_key(change)
        if poll.marks.is_inherited(key):
            note(f"change {change.get('revision')} was already added")
            return None
        schedulers = self.deliveries.subscribed()
        added = await self._add_or_skip(poll, key, *args, **change)
        if not schedulers <= self.deliveries.subscribed():
            # A scheduler has stopped, and may have missed the change.
            self._leave_to_next_owner(poll)
        try:
            # With a role, the checkpoint has what the schedulers still owe.
            if not self._layout.has_role:
                await self.deliveries.finished(poll)
            await poll.marks.put(poll, key, change)
        except BaseException as error:
            # A listener that has stopped waiting for this change still adds the next one.
            if not poll.is_over or isinstance(error, ClaimLost):
                poll.is_broken = True
            raise
        return added

    async def _load_marks(self, poll: Poll) -> None:
        """Loads the marks.

        A failure breaks a running poll. A listening source waits instead, because nothing would
        restart it.
        """
        while True:
            try:
                await poll.marks.load(poll.claim)
            except HoldfastError as error:
                if not poll.is_over:
                    poll.is_broken = True
                    raise
                note(f"{poll.claim.source!r}: a change waits for the cluster: {error}")
                await task.deferLater(steady(self._master.reactor), BRIEF_S)
                poll.check()
            else:
                return

    def _leave_to_next_owner(self, poll: Poll) -> None:
        """Breaks the poll of a stopping master, if its changes can be found again."""
        if self._layout.is_leaving and poll.marks.has_state and not poll.is_over:
            poll.fail("this master is stopping")

    async def _add_or_skip(self, poll: Poll, key: str, /, *args: Any, **change: Any) -> int | None:
        try:
            added: int = await run_in(adding, poll, self._add, *args, **change)
        except Exception as error:
            if poll.is_over or isinstance(error, ClaimLost):
                raise
            what = f"change {change.get('revision')}"
            if is_outage(error) or poll.is_broken or not poll.marks.is_hopeless(key):
                poll.fail(f"{what} is not added: {cause_of(error)}")
                raise
            # Otherwise no later change would ever be added.
            note(f"{poll.claim.source!r}: {what} is skipped, because adding it keeps failing")
            note_failure(defer.fail(error), f"adding {what}")
            return None
        return added


def _blame(failure: Failure) -> Failure:
    if failure.value is not None:
        blame_database(failure.value)
    return failure


def _fail_on_outage(failure: Failure, poll: Poll) -> Failure:
    error = failure.value
    if error is not None and is_outage(error) and not poll.is_over:
        poll.fail(f"the database has failed: {cause_of(error)}")
    return failure
