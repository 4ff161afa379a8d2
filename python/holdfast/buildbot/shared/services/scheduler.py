"""Holds a scheduler, and feeds it each change exactly once.

The scheduler subscribes to new changes as usual. The subscription is fed from the table, oldest
first, and the scheduler's :mod:`.ledger` records where to continue. The same applies to the
buildsets that a ``Dependent`` follows. All of the scheduler's work runs as units
(:mod:`.scheduling`), one at a time.
"""

from __future__ import annotations

import functools
import time
from typing import TYPE_CHECKING, Any

from buildbot.interfaces import ITriggerableScheduler
from buildbot.schedulers.basic import BaseBasicScheduler
from buildbot.schedulers.dependent import Dependent
from buildbot.schedulers.forcesched import ForceScheduler
from buildbot.schedulers.timed import NightlyTriggerable, Timed
from twisted.internet import defer

from holdfast.buildbot import adapter
from holdfast.buildbot.core.loops import Loop, spawn, wait_at_most
from holdfast.buildbot.core.mutex import Lock
from holdfast.buildbot.core.notes import note, note_error, note_failure
from holdfast.buildbot.core.outage import Withheld, cause_of, is_outage, is_sites_error
from holdfast.buildbot.shared.database import scope
from holdfast.buildbot.shared.database.feed import completed, completion_of
from holdfast.buildbot.shared.database.ledger import Ledger
from holdfast.buildbot.shared.database.skipped import ADMIN, Skip, Skipped, Subject
from holdfast.buildbot.shared.services.changes import hand_change
from holdfast.buildbot.shared.services.holder import Holder, Tenure
from holdfast.buildbot.shared.services.scheduling import Scheduling
from holdfast.buildbot.shared.services.timers import Timers

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    import sqlalchemy as sa
    from buildbot.master import BuildMaster

    from holdfast.buildbot.shared.database.claim_tables import ClaimTable
    from holdfast.buildbot.shared.database.feed import Feed, Listing
    from holdfast.buildbot.shared.services.work import Call

ATTEMPTS = 3
"""How often the database may refuse the work on one change before it is skipped. Outages do not
count. After an error of the site's code, the change is skipped at once."""
LEAVING_S = 10.0
"""How long a stop works on a backlog of changes, in seconds.

On the last master, the limit applies to each change.
"""
LAZY_S = 300.0
"""How often a ledger is written if the scheduler has only ignored changes, in seconds."""
UPSTREAM = "upstream"
"""The key of the units in which a ``Dependent`` builds. Its activation is one of them."""
_COMPLETE = ("buildsets", None, "complete")


def is_scheduling(service: Any) -> bool:
    """Whether a scheduler runs under a claim. Other schedulers can be called on any master."""
    is_triggered = ITriggerableScheduler.providedBy(service) and not isinstance(service, Timed)
    return not (is_triggered or isinstance(service, ForceScheduler))


class Subscription:
    """Replaces a subscription to Buildbot's message queue."""

    def __init__(self, callback: Call, filter_: tuple[str | None, ...]) -> None:
        self.callback: Call | None = callback
        self.filter = filter_

    def stopConsuming(self) -> None:  # noqa: N802
        """Ends the subscription."""
        self.callback = None


class Scheduler(Holder):
    """Holds one scheduler.

    Args:
        master: the master.
        service: the scheduler.
        table: stores its claim.
        feed: provides its ledger and its changes.
        skipped: records the changes that it has failed on.
        look: requests a call to :meth:`offer`.
    """

    def __init__(
        self,
        master: BuildMaster,
        service: Any,
        table: ClaimTable,
        feed: Feed,
        skipped: Skipped,
        look: Callable[[], None],
    ) -> None:
        super().__init__(master, service, table)
        self.feed = feed
        self._skipped = skipped
        self._look = look
        self.ledger = Ledger({})
        self._ledger_of: Tenure | None = None
        self._is_activated = False
        """False after a failed activation. The changes then wait for the next one."""
        self._written = self.ledger
        self._written_at = 0.0
        self._subscriptions: list[Subscription] = []
        self._listings: Mapping[str, Listing] = {}
        self._failures: dict[str, int] = {}
        self._unit: Scheduling | None = None
        self._is_switching = False
        self.turn = Lock()
        """Held while a unit runs."""
        self.is_enabled = True
        """The last value read from the database. A user can disable a scheduler on any master."""
        self._loop = Loop(master.reactor, f"feeding {service.name!r}", self._round, None)

    @property
    def is_ready(self) -> bool:
        """Whether the scheduler is active, and its ledger is loaded."""
        tenure = self.tenure
        is_held = tenure is not None and not tenure.is_over and self._ledger_of is tenure
        return is_held and self.service.active

    @property
    def takes_changes(self) -> bool:
        """Whether the scheduler is ready, and subscribed to changes."""
        return self.is_ready and bool(self._callbacks(("changes", None, "new")))

    def adopt(self) -> None:
        """See :meth:`Holder.adopt`."""
        super().adopt()
        service, wrap = self.service, self.patches.wrap
        wrap(service, adapter.activity.ACTIVATE, self._activate)
        wrap(service, adapter.activity.DEACTIVATE, self._deactivate_between_units)
        wrap(service, adapter.schedulers.CONSUME_CHANGES, self._start_consuming)
        wrap(service, adapter.schedulers.HANDLE_CHANGE, functools.partial(hand_change, service))
        wrap(service, adapter.schedulers.BUILD_CHANGES, self._add_for_changes)
        wrap(service, adapter.schedulers.BUILD_SOURCES, self.in_a_unit)
        if not isinstance(service, NightlyTriggerable):
            wrap(service, adapter.schedulers.SET_STATE, self.in_a_unit)
        wrap(service, adapter.schedulers.CONSUME_SWITCHES, lambda _consume: defer.succeed(None))
        if isinstance(service, BaseBasicScheduler):
            wrap(service, adapter.schedulers.STABLE_TIMER, Timers(self).stable)
        if isinstance(service, Timed):
            wrap(service, adapter.schedulers.TIMER, Timers(self).timed)

    async def leave(self, is_last: Callable[[], bool]) -> None:
        """Handles the newest changes first. The last master finishes them, as Buildbot does."""

        async def catch_up() -> None:
            async with self.turn:
                await self.catch_up()

        working = spawn(catch_up(), f"feeding {self.service.name!r}")
        while True:
            before = self.ledger
            await wait_at_most(self.master.reactor, LEAVING_S, working)
            if working.called or self.ledger == before or not is_last():
                break
        await self.hand_over()

    def deactivated(self) -> None:
        """Clears the scheduler's cached state, which the next owner may change."""
        service = self.service
        self._loop.stop()
        self._subscriptions = []
        adapter.schedulers.ignore_switches(service)
        service.enabled = True
        adapter.schedulers.forget_state(self.service)

    def subscribe(self, callback: Call, filter_: tuple[str | None, ...]) -> Subscription | None:
        """Returns a subscription if such messages can be read from the database."""
        is_new = filter_ in (("changes", None, "new"), ("buildsets", None, "new"))
        if not is_new and not (filter_ == _COMPLETE and isinstance(self.service, Dependent)):
            return None
        self._subscriptions = [one for one in self._subscriptions if one.callback is not None]
        self._subscriptions.append(Subscription(callback, filter_))
        self._look()
        return self._subscriptions[-1]

    def offer(self, listings: Mapping[str, Listing], is_enabled: bool) -> None:
        """Receives the current listings from the database."""
        self._listings, self.is_enabled = listings, is_enabled
        self._loop.wake()

    async def catch_up(self) -> None:
        """Handles all changes now in the database. The caller holds the :attr:`turn`."""
        if self.is_ready:
            await self._handle(await self.feed.list([self.ledger]))

    async def work(
        self,
        key: str | None,
        function: Call,
        subject: Subject | None = None,
        also: Callable[[sa.Connection], None] | None = None,
    ) -> Any:
        """Runs a function as a unit, and stores its state. The caller holds the :attr:`turn`.

        The unit's last transaction records ``subject`` as handled, and runs ``also``.
        """
        assert self.tenure is not None, "units run between a claim and its release"
        unit = self._unit = Scheduling(self, self.tenure, key)
        unit.also = also

        def record(conn: sa.Connection) -> None:
            unit.record(conn, ledger)
            if unit.also is not None:
                unit.also(conn)

        try:
            result = await unit.attempt(function)
            ledger = self.ledger.finished(key)
            if subject is not None:
                cursor = ledger.cursors[subject.table].after(subject.id, int(time.time()))
                ledger = ledger.moved(subject.table, cursor)
            # An ignored change needs no write: the next owner would ignore it, too.
            is_ignored = not (unit.also or unit.is_wanted or unit.held or key in self.ledger.made)
            if subject is None or not is_ignored:
                await unit.finish(record)
                self._written, self._written_at = ledger, time.monotonic()
            self.ledger = ledger
        except Exception:
            adapter.schedulers.forget_state(self.service)
            raise
        finally:
            unit.is_over = True
            self._unit = None
        return result

    async def in_a_unit(self, method: Call, /, *args: Any, **kwargs: Any) -> Any:
        """Fences a call from a subclass's own timer, or from a callback that lost the context."""
        call = functools.partial(method, *args, **kwargs)
        if self._unit is not None:
            return await self._unit.run(call)
        async with self.turn:
            if self.tenure is not None and self._ledger_of is self.tenure:
                return await self.work(None, call)
        return await defer.maybeDeferred(call)

    @property
    def _may_call_itself(self) -> bool:
        """Whether the running unit may be waiting for this call of ``activate`` or ``deactivate``.

        A plain callback has no context, so every call counts unless the plugin may have made it.
        """
        if self._unit is None:
            return False
        is_undisturbed = self.is_ready and not (self._is_switching or self._changing.locked)
        return is_undisturbed or scope.current.get().unit is self._unit

    async def _round(self) -> None:
        if self.is_ready and self.is_enabled != self.service.enabled:
            self._is_switching = True
            try:
                await adapter.schedulers.switch(self.service, is_enabled=self.is_enabled)
            finally:
                self._is_switching = False
        async with self.turn:
            try:
                await self._handle(self._listings)
                await self._retry_skipped()
                if self.is_ready and time.monotonic() > self._written_at + LAZY_S:
                    await self._write_ledger()
            except Withheld as error:
                note(f"{self.service.name!r} stops scheduling: {error}")

    async def _handle(self, listings: Mapping[str, Listing]) -> None:
        for table, listing in listings.items():
            if self.is_ready and listing.floor <= self.ledger.cursors[table].floor:
                await self._handle_table(table, listing)
        if self.is_ready and self._callbacks(_COMPLETE):
            await self._handle_upstream()

    async def _handle_upstream(self) -> None:
        service = self.service
        followed = await adapter.schedulers.upstream_of(service)
        complete = await completed(self.master, followed)
        # One message is enough: a Dependent then handles all of them, in its own order.
        first = next((bsid for bsid in followed if bsid in complete), None)
        if first is not None:
            await self._deliver(Subject("buildsets", first, service.serviceid), _COMPLETE)

    async def _handle_table(self, table: str, listing: Listing) -> None:
        filter_ = (table, None, "new")
        if not self._callbacks(filter_):
            # The scheduler is disabled or needs no changes. It may resubscribe during a
            # reconfiguration.
            if listing.ids and self._is_activated and not self.master.initLock.locked:
                self.ledger = self.ledger.skipped(table, listing.ids[-1])
            return
        for id_ in self.ledger.cursors[table].open(listing.ids):
            if not await self._deliver(Subject(table, id_, self.service.serviceid), filter_):
                return
        self.ledger = self.ledger.moved(table, self.ledger.cursors[table].aged(listing.at))

    async def _retry_skipped(self) -> None:
        for subject in self._skipped.due:
            if subject.schedulerid == self.service.serviceid and not await self._retry(subject):
                return

    async def _retry(self, subject: Subject) -> bool:
        rows, filter_ = self._skipped.rows, (subject.table, None, "new")
        if not (self.is_ready and self._callbacks(filter_)):
            return False
        # The list may be older than the last retry.
        text = await self.master.db.pool.do(rows.get, subject.name)
        if text is None or not (skip := Skip.parse(text)).is_due:
            return True
        self.ledger = self.ledger.resumed(subject.path, skip.made)
        return await self._deliver(subject, filter_, lambda conn: rows.delete(conn, subject.name))

    async def _deliver(
        self,
        subject: Subject,
        filter_: tuple[str | None, ...],
        also: Callable[[sa.Connection], None] | None = None,
    ) -> bool:
        """Runs the subscribers as one unit; returns False if it must be retried."""
        path = (subject.table, str(subject.id))
        key, handled = (UPSTREAM, None) if filter_ == _COMPLETE else (subject.path, subject)
        doing = f"{self.service.name!r} handled {subject.path}"
        errors: list[Exception] = []

        async def call() -> None:
            for callback in callbacks:
                try:
                    await defer.maybeDeferred(callback, (*path, filter_[2]), message)
                except Exception as error:
                    if not is_sites_error(error):
                        raise
                    note_error(error, doing)
                    errors.append(error)
            if errors:
                await self._skip(subject, errors[0])

        try:
            if key == UPSTREAM:
                message = await completion_of(self.master, subject.id)
            else:
                message = await self.feed.message(subject.table, subject.id)
            if not (self.is_ready and self._callbacks(filter_)):
                return False
            callbacks = self._callbacks(filter_) if message is not None else []
            await self.work(key, call, handled, also)
        except Withheld:
            raise
        except Exception as error:
            if is_outage(error):
                note_failure(defer.fail(error), doing)
                return False
            attempts = self._failures[key] = self._failures.get(key, 0) + 1
            note_failure(defer.fail(error), f"{doing} (attempt {attempts} of {ATTEMPTS})")
            if attempts < ATTEMPTS:
                return False
            errors.append(error)
            await self.work(key, functools.partial(self._skip, subject, error), handled)
        self._failures.pop(key, None)
        if errors:
            note(f"{self.service.name!r} skips {subject.path}; see {ADMIN} --help")
            self._skipped.loop.wake()
        return True

    async def _skip(self, subject: Subject, error: Exception) -> None:
        """Makes the running unit list its subject as skipped, together with its state."""
        unit, service = self._unit, self.service
        assert unit is not None, "it runs as a part of a unit"
        skip = Skip(False, service.name, cause_of(error), self.ledger.made.get(subject.path, ()))
        unit.also = functools.partial(self._skipped.rows.put, name=subject.name, text=skip.text)
        if unit.key == UPSTREAM:
            # A retry announces the buildset as new, so the Dependent follows it again.
            await adapter.schedulers.unfollow(service, subject.id)

    def _callbacks(self, filter_: tuple[str | None, ...]) -> list[Call]:
        found = (one.callback for one in self._subscriptions if one.filter == filter_)
        return [callback for callback in found if callback is not None]

    async def _write_ledger(self) -> None:
        if self.ledger != self._written:
            await self.work(None, lambda: None)

    async def _activate(self, activate: Call) -> None:
        if self._may_call_itself:
            await self.in_a_unit(activate)
            return
        async with self.turn:
            self._is_switching = False
            tenure = self.tenure
            if tenure is None:
                return
            if self._ledger_of is not tenure:
                read = self.feed.read_ledger
                self.ledger = await scope.patiently(
                    self.master.db.pool.do, read, tenure.serviceid, self.service.name
                )
                self._ledger_of, self._listings = tenure, {}
            try:
                self._is_activated = False
                await self.work(UPSTREAM, activate)
                self._is_activated = True
            except Withheld as error:
                note(f"{self.service.name!r} is not activated: {error}")
            finally:
                self.is_enabled = self.service.enabled
                self._loop.start()
                self._look()

    async def _deactivate_between_units(self, deactivate: Call) -> Any:
        if self._may_call_itself:
            return await self.in_a_unit(deactivate)
        async with self.turn:
            if self.tenure is not None and self._ledger_of is self.tenure:
                return await self.work(None, deactivate)
        return await deactivate()

    def _start_consuming(self, start: Call, *args: Any, **kwargs: Any) -> Any:
        # A reconfiguration also calls this. A finished unit only identifies the scheduler.
        unit = Scheduling(self, self.tenure or Tenure(self), None)
        unit.is_over = True
        if self.tenure is None:
            # It subscribes in its own ``startService``, and is fed after its claim.
            return scope.Scope(unit=unit).run(start, *args, **kwargs)
        return unit.run(start, *args, **kwargs)

    def _add_for_changes(self, add: Call, *args: Any, **kwargs: Any) -> Any:
        unit = self._unit
        if unit is None or unit.key is not None or scope.current.get().unit is not unit:
            return add(*args, **kwargs)
        # This is a timer, which Buildbot does not repeat after an error.
        unit.building = tuple(kwargs.get("changeids") or ())
        return defer.maybeDeferred(add, *args, **kwargs).addErrback(unit.abandon_after_outage)
