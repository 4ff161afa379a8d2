"""The layout with one database per master, in which the masters share change sources.

Buildbot starts its services before its change sources and schedulers, so the plugin is in place
when those ask for their claims and state. If a reconfiguration adds the plugin, running change
sources stop and claim again in the cluster. If it removes the plugin, they claim again in the
master's own database. The same happens when another master joins or leaves that database.

The plugin replaces ``master.db.changesources``, ``master.db.state``, ``master.db.pool.do``, and
both ``addChange`` methods. It does not replace ``db.masters`` and ``db.schedulers``, because local
tables refer to their ids.
"""

from __future__ import annotations

import contextlib
import functools
from typing import TYPE_CHECKING, Any

from buildbot.db.changesources import ChangeSourceAlreadyClaimedError
from buildbot.util.service import ClusteredBuildbotService
from twisted.internet import defer, task

from holdfast.buildbot import adapter
from holdfast.buildbot.adapter.activity import claim_now, finish_polls, rest, running, wake
from holdfast.buildbot.adapter.patches import Call, Patches
from holdfast.buildbot.core.claim import ClaimLost
from holdfast.buildbot.core.cluster import (
    BRIEF_S,
    DEADLINE_S,
    START_S,
    Cluster,
    ClusterSettings,
    plugins_in,
)
from holdfast.buildbot.core.logins import without_logins
from holdfast.buildbot.core.loops import Loop
from holdfast.buildbot.core.notes import note, note_failure
from holdfast.buildbot.core.outage import PAUSE_S, cause_of, is_outage
from holdfast.buildbot.core.ownership import Ownership
from holdfast.buildbot.core.stalls import Stalls
from holdfast.buildbot.core.status import NAMES_MAX, UPGRADED
from holdfast.buildbot.core.timers import steady
from holdfast.buildbot.core.watchdog import Watchdog
from holdfast.buildbot.polling.poll_requests import PollRequests
from holdfast.buildbot.polling.poll_times import PollTimes
from holdfast.buildbot.polling.pollers import can_catch_up
from holdfast.buildbot.polling.purge import Purge
from holdfast.buildbot.separate import crashed
from holdfast.buildbot.separate.alone import Alone
from holdfast.buildbot.separate.changes import Changes
from holdfast.buildbot.separate.clean_stop import CleanStop
from holdfast.buildbot.separate.database import Database, Use
from holdfast.buildbot.separate.guard import Guard
from holdfast.buildbot.separate.marks import Marks
from holdfast.buildbot.separate.order.keeper import Keeper
from holdfast.buildbot.separate.owned_sources import OwnedSources
from holdfast.buildbot.separate.owned_state import OwnedState
from holdfast.buildbot.separate.sharing import Sharing
from holdfast.buildbot.separate.stamps import Stamps
from holdfast.errors import HoldfastError, NotApplied

if TYPE_CHECKING:
    from buildbot.master import BuildMaster

    from holdfast.buildbot.core.claim import Claim


class Separate:
    """The plugin's work on a master that has its own database.

    If several masters use the database, it does nothing and logs the reason.
    """

    def __init__(self, master: BuildMaster, settings: ClusterSettings) -> None:
        self.master = master
        self._settings = settings
        self.stalls = Stalls(master, self._is_working)

    @property
    def has_role(self) -> bool:
        """Whether the change sources move only together with the role of the active master."""
        return False

    @property
    def is_leaving(self) -> bool:
        """See :class:`.guard.Layout`."""
        return bool(self.master.botmaster.shuttingDown) and not self.has_role

    async def has_waiters(self, claim: Claim) -> bool:
        """See :class:`.guard.Layout`."""
        try:
            return bool(await self._cluster.queue_of(claim.fence.changesource_id))
        except HoldfastError:
            return False  # The caller asks again, and the lease code reports outages.

    async def may_poll(self, source: str) -> bool:
        """See :class:`.guard.Layout`."""
        may_move = await self._sharing.may_move(source)
        if may_move:
            self._guards[source].move()
        return not may_move

    def claim(self, source: str, masterid: int) -> defer.Deferred[None]:
        """Claims a change source, or queues for it; see :class:`.connectors.Claims`."""
        return defer.Deferred.fromCoroutine(self._claim(source, masterid))

    def release(self, source: str) -> defer.Deferred[None]:
        """Releases a change source if it is owned and idle; see :class:`.connectors.Claims`.

        Other calls are ignored: Buildbot also releases the change sources of masters that it
        considers dead, and its own before it stops their pollers.
        """
        return defer.Deferred.fromCoroutine(self._release(source))

    def owned(self) -> set[str]:
        """The names of the change sources that this master owns now."""
        services = running(self.master.change_svc)
        own = {str(one.name) for one in services if one.active and one.name in self._alone}
        return own | {claim.source for claim in self._ownership.claims()}

    def granted(self, source: str) -> None:
        """See :class:`.ownership.Owner`."""
        if source in self._guards:
            self._guards[source].push()

    def lost(self, source: str) -> None:
        """See :class:`.ownership.Owner`."""
        if source in self._guards:
            self._guards[source].step_down()

    async def start(self) -> None:
        """Starts sharing change sources. Waits up to 4 seconds for the cluster."""
        master = self.master
        self._guards: dict[str, Guard] = {}
        self._alone: dict[str, Alone] = {}
        self._ready: set[str] = set()
        """The shared change sources that may claim."""
        self._unready: set[str] = set()
        """The change sources that wait for their progress."""
        self._connectors = Patches()
        self._is_in_place = False
        self._all_stopped: defer.Deferred[None] | None = None
        self._patient_until = steady(master.reactor).seconds() + START_S
        self._cluster = Cluster(self._settings, master)
        has_standby = self._settings.standby
        self._sharing = Sharing(master, self._reach, self._start_anew, has_standby=has_standby)
        self._ownership = Ownership(self._cluster, self, self._sharing)
        limit = self._settings.watchdog
        self._database = Database(master, limit, self._owned_ids, self._database_changed)
        self._watchdog = Watchdog(master.reactor, limit, self._ownership.abandon_lease)
        self._adapting: defer.Deferred[None] = defer.succeed(None)
        self._replacing: defer.Deferred[None] = defer.succeed(None)
        self._times = PollTimes(self._cluster, self._settings.poll_limit, self._sharing.name_of)
        self._requests = PollRequests(self._cluster)
        sight = (lambda: self._ownership.is_away, lambda id_: self._changes.finder_of(id_))
        self._order = Keeper(master, self._cluster, *sight, self._settings.share)
        self._stamps = Stamps(self._cluster, *sight, self._shared_names)
        self._clean_stop = CleanStop(self._guards, lambda: self.is_leaving, self._give_up)
        self._loops = [
            Loop(master.reactor, "storing this master's status", self._describe, 0.5),
            Loop(master.reactor, "following a clean stop", self._clean_stop.look, 0.5),
            Loop(master.reactor, "preparing change sources", self._prepare_again, PAUSE_S),
            Purge(master, self._reach, lambda: bool(self._unready or self._sharing.former)).loop,
        ]

        await self._sharing.start()
        self._ownership.start()
        for loop in self._loops:
            loop.start()
        self.stalls.watch_schedulers(lambda: self._changes.deliveries.progress())
        self.stalls.loop.start()
        self._requests.start()
        self._watchdog.start()
        await self._database.look()
        self._database.start()
        if self._database.use is Use.OWN:
            # Buildbot has marked the masters that were silent for 10 minutes as inactive.
            self._replacing = defer.Deferred.fromCoroutine(self._replace_others())
            note_failure(self._replacing, "taking over from other masters")
            self._ownership.resume()
            await self._ownership.settled(START_S)
        else:
            self._database_changed()
        await self._take_over()

    async def stop(self) -> None:
        """Stops after the change sources, and releases them."""
        self._database.stop()
        while self._loops:
            self._loops.pop().stop()
        self.stalls.loop.stop()
        # It may be waiting for the lock that the caller holds.
        self._adapting.cancel()
        self._replacing.cancel()
        if self.master.running:
            # The plug-in was removed, and the master keeps running.
            await self._step_back()
        elif self._guards:
            # Buildbot stops the change sources at the same time. The connectors stay: other
            # services may still store state.
            self._is_in_place = False
            self._ownership.leave()
            self._all_stopped = defer.Deferred()
            await self._all_stopped
            await self._database.disown()
        self._state.stop()
        self._order.stop()
        self._requests.stop()
        self._times.stop()
        self._watchdog.stop()
        await self._ownership.stop()
        self._cluster.close()

    async def _take_over(self) -> None:
        """Replaces Buildbot's connectors. Running change sources claim again, in the cluster."""
        master = self.master
        self._changes = Changes(master, self)
        self._sources = OwnedSources(
            master.db.changesources,
            self._cluster.client,
            deadline=BRIEF_S,
            claims=self,
            master_name=self._cluster.master_name,
            owned=self.owned,
            name_of=self._sharing.name_of,
        )
        self._state = OwnedState(
            master.db.state,
            self._cluster.client,
            name_of=self._sharing.name_of,
            is_in_cluster=self._is_in_cluster,
            deadline=DEADLINE_S,
            claim_of=self._ownership.claim_of,
            is_away=lambda: self._ownership.is_away,
            has_standby=self._settings.standby,
        )
        services = running(master.change_svc)
        for service in services:
            if self._is_shared(service):
                await _deactivate(service)
            elif service.active:
                await self._prepare(service)
                await finish_polls(service)
        self._connectors.set(master.db, adapter.database.SOURCES, self._sources)
        self._connectors.set(master.db, adapter.database.STATE, self._state)
        self._changes.install()
        if self._settings.share:
            self._stamps.follow(master.scheduler_manager)
            reconfigure = adapter.services.RECONFIGURE
            self._connectors.wrap(master.scheduler_manager, reconfigure, self._reconfigure_stamps)
            await self._order.start()
        self._is_in_place = True
        for service in services:
            wake(service)

    async def _step_back(self) -> None:
        """Restores Buildbot's connectors. Change sources claim again, in the master's database."""
        if not self._is_in_place:
            return
        master = self.master
        self._is_in_place = False
        self._ownership.leave()
        services = running(master.change_svc)
        for service in services:
            if not self._is_shared(service):
                await rest(service)
            elif service.name in self._alone:
                await _deactivate(service)
            else:
                await self._guard(service).rest()
                await rest(service)
                await self._ownership.withdraw(service.name)
        await self._ownership.suspend()
        await self._database.disown()
        self._connectors.undo()
        self._state.stop()
        self._changes.remove()
        self._stamps.follow([])
        self._order.stop()
        for source in list(self._guards):
            self._unguard(source)
        while self._alone:
            self._alone.popitem()[1].remove()
        self._ready.clear()
        self._unready.clear()
        # Under a plugin with other settings, no source may poll from a stale copy in between.
        is_replaced = not self._loops and any(not x.is_shared for x in plugins_in(master.config))
        for service in [] if is_replaced else services:
            wake(service)

    async def _reconfigure_stamps(self, reconfigure: Call, new_config: Any) -> None:
        try:
            await reconfigure(new_config)
        finally:
            self._stamps.follow(self.master.scheduler_manager)

    def _is_shared(self, service: Any) -> bool:
        """Whether a change source needs a claim. Any other runs on each master, as on stock."""
        return self._settings.standby or without_logins(service.name) in self._settings.share

    def _reach(self) -> Cluster:
        """Returns the cluster if it is likely to answer. A start must not wait for each source."""
        if self._ownership.lease is None:
            raise NotApplied("this master has no lease")
        return self._cluster

    def _shared_names(self) -> set[str]:
        sources = filter(self._is_shared, self.master.config.change_sources)
        return {str(one.name) for one in sources if isinstance(one, ClusteredBuildbotService)}

    def _is_in_cluster(self, source: str) -> bool:
        service = self.master.change_svc.namedServices.get(source)
        if service is None:
            return source in self._shared_names()
        return self._is_shared(service) and can_catch_up(service) and source not in self._alone

    async def _prepare(self, service: ClusteredBuildbotService) -> None:
        """Brings a change source's progress to where it is needed; see :mod:`.sharing`."""
        source, sharing, caught_up = service.name, self._sharing, None
        if source in self._alone:
            self._alone.pop(source).remove()
        self._unready.add(source)
        if not self._is_shared(service):
            if await sharing.is_dropped(service):
                return
            await sharing.leave(service)
        elif not can_catch_up(service) or await sharing.join(service):
            self._ready.add(source)
        else:
            note(f"{source!r} polls once from this master's own progress, and is shared after that")
            caught_up = functools.partial(self._end_catch_up, service)
            if source in self._guards:
                self._unguard(source)
        if source not in self._ready:
            self._alone[source] = Alone(service, caught_up, is_copied=source in sharing.copied)
        sharing.copied.discard(source)
        self._unready.discard(source)

    async def _prepare_again(self) -> None:
        services = self.master.change_svc.namedServices
        self._unready &= services.keys()
        if self._ownership.lease is not None:
            for source in self._unready:
                claim_now(services[source])
            # A standby claims nothing, so only this tells it that the active master has moved.
            for source in [] if self._may_claim() else list(self._sharing.former):
                with contextlib.suppress(HoldfastError):
                    await self._sharing.choose(source)

    async def _end_catch_up(self, service: ClusteredBuildbotService) -> None:
        await _deactivate(service)
        if self._is_in_place and service.running:
            try:
                await self._sharing.caught_up(service)
            finally:
                wake(service)

    def _start_anew(self, source: str) -> None:
        self._ready.discard(source)
        steady(self.master.reactor).callLater(0, self._guards[source].move)

    def _database_changed(self) -> None:
        if self._adapting.called:
            self._adapting = defer.Deferred.fromCoroutine(self._adapt())
            note_failure(self._adapting, "doing what the database asks for")

    async def _adapt(self) -> None:
        """Reacts to the state of the master's database, until that state is stable."""
        use = None
        while use is not self._database.use:
            use = self._database.use
            await self._adapt_to(use)

    async def _adapt_to(self, use: Use) -> None:
        why = self._why_idle(use)
        if why is not None:
            note(why)
            telling = defer.Deferred.fromCoroutine(self._tell(why))
            note_failure(telling, "telling why this master owns nothing")
        if use is Use.OWN:
            await self._replace_others()
        if use is Use.UNCLEAR or use is Use.SILENT:
            await self._ownership.suspend()
        elif (use is Use.SHARED) is self._is_in_place:
            # Buildbot's own lock: no change source is added or removed meanwhile.
            async with self.master.initLock:
                await (self._step_back() if self._is_in_place else self._take_over())
        if use is Use.OWN and self._database.use is use:
            self._ownership.resume()

    async def _tell(self, why: str) -> None:
        await self._cluster.tell(why)
        await self._cluster.describe(self._status())

    async def _describe(self) -> None:
        unready = set(self._unready)
        if self.master.initLock.locked:
            configured = {one.name for one in self.master.config.change_sources}
            unready |= configured - self._ready - self._alone.keys()
        if self.has_role:
            unready = {name for name in unready if without_logins(name) != name}
        # Until the sources have their progress, the old status keeps other masters from moving it.
        if not unready:
            await self._ownership.describe({**self._status(), **self.stalls.status()})

    def _status(self) -> dict[str, object]:
        sources = self._claim_names(self._shared_names())
        return {"layout": "separate", UPGRADED: True, "configured": {"change_sources": sources}}

    def _claim_names(self, sources: set[str]) -> list[str]:
        return sorted(map(self._sharing.name_of, sources))[:NAMES_MAX]

    async def _replace_others(self) -> None:
        """Takes over from dead masters. Retries as long as this master has the database alone."""
        while self._database.use is Use.OWN:
            try:
                await crashed.replace(self.master, self._database.crashed)
            except Exception as error:
                if not is_outage(error):
                    raise
                note(f"the work of other masters is not taken over yet: {cause_of(error)}")
                await task.deferLater(steady(self.master.reactor), PAUSE_S)
            else:
                return

    def _why_idle(self, use: Use) -> str | None:
        others = ", ".join(self._database.others)
        if use is Use.UNCLEAR:
            return (
                f"claims no change source yet: {others} is marked active in this master's "
                "database, and counts as dead if it does not renew that within a minute"
            )
        if use is Use.SHARED:
            return (
                f"claims no change source: {others} uses the same database. Buildbot's own rules "
                "decide which master polls; for fail-over on one database, set database='shared'"
            )
        if use is Use.SILENT:
            limit = self._settings.watchdog
            return f"gives up its change sources: its database has not answered for {limit:g} s"
        return None

    def _owned_ids(self) -> set[int]:
        """The local ids of the change sources that this master owns."""
        services = self.master.change_svc.namedServices
        found = (services[name].serviceid for name in self.owned() if name in services)
        return {id_ for id_ in found if id_ is not None}

    async def _claim(self, source: str, masterid: int) -> None:
        service = self.master.change_svc.namedServices.get(source)
        if not isinstance(service, ClusteredBuildbotService) or masterid != self.master.masterid:
            # The plug-in could not stop it.
            what = f"{source} is no change source of this configuration"
            raise ChangeSourceAlreadyClaimedError(what)
        # Another master may have started on this database and already be polling.
        has_answered = await self._database.look()
        is_ours = self._is_in_place and self._database.use is not Use.SHARED
        if is_ours and source not in self._ready and not await self._try_to_prepare(service):
            raise ChangeSourceAlreadyClaimedError(f"{source} waits for its progress")
        if not (is_ours and self._is_in_place):
            raise ChangeSourceAlreadyClaimedError(f"{source} is left to Buildbot's own rules")
        if source in self._alone:
            return
        guard = self._guard(service)
        if not self._may_claim():
            raise ChangeSourceAlreadyClaimedError(f"{source} runs on the active master")
        if self._clean_stop.refuses(source):
            raise ChangeSourceAlreadyClaimedError(f"{source} is left to masters that do not stop")
        if not has_answered:
            # This master could not add changes. It queues again when the database answers.
            self._give_up(source)
            guard.claim_later(PAUSE_S)
            raise ChangeSourceAlreadyClaimedError(f"{source} waits for this master's database")
        patience = self._patient_until - steady(self.master.reactor).seconds()
        if not await self._ownership.claim(source, max(0.0, patience)):
            raise ChangeSourceAlreadyClaimedError(f"{source} is waited for")
        note_failure(defer.Deferred.fromCoroutine(self._database.look()), f"owning {source!r}")

    async def _try_to_prepare(self, service: ClusteredBuildbotService) -> bool:
        if self.has_role and not self._is_shared(service) and can_catch_up(service):
            # A former standby first learns whether it has the site's work.
            self._unready.add(service.name)
            return False
        has_waited = service.name in self._unready
        try:
            await self._prepare(service)
        except Exception as error:
            if not (isinstance(error, HoldfastError) or is_outage(error)):
                raise
            if not has_waited:
                note(f"{service.name!r} waits for its progress: {cause_of(error)}")
            return False
        return service.name not in self._unready

    def _is_working(self) -> bool:
        return self._is_in_place and self._database.use is not Use.SILENT and self._may_claim()

    def _may_claim(self) -> bool:
        return True

    async def _release(self, source: str) -> None:
        guard = self._guards.get(source)
        if self._ownership.claim_of(source) is not None and (guard is None or guard.is_idle):
            await self._ownership.withdraw(source)

    def _give_up(self, source: str) -> None:
        """Revokes a claim at once and releases it in the background, or leaves the queue."""
        withdrawing = defer.Deferred.fromCoroutine(self._ownership.withdraw(source))
        note_failure(withdrawing, f"giving up {source!r}")

    def _guard(self, service: ClusteredBuildbotService) -> Guard:
        """Returns the guard of a service, and creates it if necessary."""
        name = service.name
        guard = self._guards.get(name)
        if guard is None or guard.service is not service:
            guard = self._guards[name] = Guard(
                service,
                lambda: self._ownership.claim_of(name),
                lambda: defer.Deferred.fromCoroutine(self._withdraw(service)),
                lambda: self._give_up(name),
                self._times,
                Marks(self._cluster, name, self._sharing.name_of),
                self._state,
                self,
            )
            self._requests.install(service)
        return guard

    async def _withdraw(self, service: ClusteredBuildbotService) -> None:
        """Releases a change source that Buildbot has stopped."""
        guard = self._guards.get(service.name)
        if guard is None or guard.service is not service:
            return
        await self._ownership.withdraw(service.name)
        self._unguard(service.name)
        if self._all_stopped is not None and not self._guards:
            self._all_stopped.callback(None)

    def _unguard(self, source: str) -> None:
        guard = self._guards.pop(source)
        guard.remove()
        self._requests.remove(guard.service)
        self._ready.discard(source)


async def _deactivate(service: ClusteredBuildbotService) -> None:
    """Stops a change source that runs without a claim in the cluster, until it is woken."""
    await rest(service)
    await finish_polls(service)
    if service.active:
        service.active = False
        # A source that has just become shared cannot store its state yet.
        with contextlib.suppress(ClaimLost):
            await defer.maybeDeferred(service.deactivate)
        await adapter.activity.release(service)
