"""Carries out the decisions of :mod:`.role` on a master: its rows, its gates and its services."""

from __future__ import annotations

import contextlib
import shlex
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

from twisted.internet import defer, task

from holdfast.buildbot import adapter, remarks
from holdfast.buildbot.core.cluster import plugins_in
from holdfast.buildbot.core.loops import Loop, spawn, wait_at_most
from holdfast.buildbot.core.notes import note
from holdfast.buildbot.core.process import end_process
from holdfast.buildbot.core.timers import steady
from holdfast.buildbot.gates import lost_workers, web
from holdfast.buildbot.gates.builds import Builds, Rules
from holdfast.buildbot.gates.locks import Locks
from holdfast.buildbot.gates.ports import Ports
from holdfast.buildbot.gates.services import Services
from holdfast.buildbot.gates.workers import Workers
from holdfast.buildbot.separate.checkpoints import adopting, blame, local, moves, notices
from holdfast.buildbot.separate.checkpoints.intake import Intake
from holdfast.buildbot.separate.checkpoints.interrupted import Interrupted
from holdfast.buildbot.separate.checkpoints.journal import Journal
from holdfast.buildbot.separate.checkpoints.records import Shelf, Unreadable
from holdfast.buildbot.separate.checkpoints.role import DROP, KEEP, Look, Role, State
from holdfast.buildbot.separate.checkpoints.schedulers import Schedulers
from holdfast.buildbot.separate.checkpoints.steps import Steps
from holdfast.buildbot.separate.checkpoints.succession import Head, Membership
from holdfast.buildbot.separate.checkpoints.tenure import Sources, Tenure
from holdfast.errors import HoldfastError

if TYPE_CHECKING:
    from holdfast.buildbot.adapter.patches import Patches
    from holdfast.buildbot.core.claim import Claim
    from holdfast.buildbot.core.cluster import Cluster, ClusterSettings
    from holdfast.buildbot.core.ownership import Ownership
    from holdfast.buildbot.separate.checkpoints.layout import WithStandby
    from holdfast.lease import LeaseHolder

IDLE_S = 2.0
"""How long the master must be idle before it returns the role to the preferred one, in seconds."""
END_S = 60.0
"""How long a master that has left the role may take to stop its work, besides ``sigtermTime``."""
STOP_S = 5.0
"""How long a stop waits for the role's round, and then for the builds, in seconds."""
EXIT_CODE = 75


class Duties:
    """The parts of ``standby=True`` on one master, which has no workers or schedulers yet."""

    def __init__(
        self,
        layout: WithStandby,
        patches: Patches,
        settings: ClusterSettings,
        cluster: Cluster,
        ownership: Ownership,
    ) -> None:
        self._master = master = layout.master
        self._layout, self._name, self._context = (
            layout,
            cluster.master_name,
            cluster.client.context,
        )
        self._clock = clock = steady(master.reactor)
        self.loop = Loop(master.reactor, "following the role", self._round, 0.5)
        self._board = board = notices.Board(cluster, self.loop.wake)
        self.role = role = Role(
            self, ownership, board, clock.seconds, is_ending=not settings.standby
        )
        self._database = database = local.Local(master.db.pool)
        self._ports = Ports(master, patches, lambda: role.is_active, is_lent=False)
        self._services = Services(master, patches)
        self._workers = Workers(master, patches)
        self._locks = Locks(master, patches)
        self._builds = Builds(master, patches, master.db.pool.do, list, self._workers.leaving)
        self._interrupted = Interrupted(master, board, self._name, settings.build_grace)
        self._schedulers = Schedulers(master, patches, self._touch)
        self._steps = Steps(master, patches, role, database)
        self._intake = Intake(master, patches, role, board, self._context)
        self._ticking = Loop(master.reactor, "noticing a blocked reactor", self._intake.tick, 1.0)
        self._has_paused_bots = False
        self._busy_at = 0.0
        self._announced = 0
        self.takeover: dict[str, Any] | None = None
        layout.stalls.watch_schedulers(self._schedulers.progress)
        layout.stalls.watch_reporters(self._steps.reported)
        lost_workers.install()
        database.listen()
        self._watching = spawn(board.follow(), "watching the other masters")
        self._ticking.start()
        self.loop.start()

    @property
    def is_ready(self) -> bool:
        """Whether this master is configured, and could take over now."""
        master = self._master
        # Buildbot starts this service last, and only if the configuration was applied.
        has_started = master.masterHeartbeatService.parent is not None
        is_changing = master.initLock.locked or master.botmaster.shuttingDown
        return has_started and not is_changing and self._layout.has_cleaned_up

    @property
    def is_idle(self) -> bool:
        """Whether giving up the role would interrupt nothing."""
        return not self._is_busy and bool(self._clock.seconds() >= self._busy_at + IDLE_S)

    def preferred(self, default: str | None) -> str | None:
        """Returns the master that should have the role."""
        named = plugins_in(self._master.config)[0].preferred
        return default if named is None else named or None

    def digest(self, head: Head) -> str | None:
        """Returns the digest of this master's configuration, if it is known."""
        return self._layout.digest_for(head.site)

    def warnings(self) -> list[str]:
        """Says what is held back, for operators."""
        failed: list[str] = [remarks.failed_service(name) for name in self._services.failures()]
        failed += [f"cannot open the port {one}" for one in self._ports.failing()]
        failed += self._schedulers.warnings()
        failed += self.role.tenure.warnings() if self.role.tenure else []
        held = [*self._builds.warnings, *self._intake.warnings(), *self._interrupted.warnings()]
        return [*filter(None, [self.role.obstacle]), *failed, *held]

    def has_file(self, name: str) -> bool:
        """Whether an operator has created this file in the master's directory."""
        return Path(self._master.basedir, name).exists()

    def remove_files(self) -> list[str]:
        """Removes the operator's decision files, and returns their names."""
        found = list(filter(self.has_file, (KEEP, DROP)))
        for name in found:
            Path(self._master.basedir, name).unlink()
        return found

    def how(self, name: str) -> str:
        """Returns the instruction for creating a decision file."""
        path = shlex.quote(str(Path(self._master.basedir, name).absolute()))
        return f"run on {self._master.hostname}: touch {path}"

    async def look(self, lease: LeaseHolder) -> Look:
        """Reads the last checkpoint from the cluster that issued a lease."""
        cluster = lease.context.cluster or ""
        journal = Journal(Shelf(self._context.of(cluster), "journal"))
        own = await self._database.run(local.own, self._name)
        try:
            found = await journal.read()
            return Look(cluster, own, journal, found, Head.of(found) if found else None)
        except Unreadable as error:
            return Look(cluster, own, journal, {}, None, str(error))

    async def join(self, head: Head, look: Look) -> None:
        """Turns this master's database into a standby's database."""
        await self._move(moves.join, head, look.checkpoint, look.own)

    async def adopt(self, look: Look, claim: Claim) -> Tenure:
        """Adopts the work of a checkpoint, and writes a new checkpoint.

        Without a head, the master adopts the work in its own database.
        """
        last, masterid, began = look.head, self._master.masterid, self._clock.seconds()
        head, found = await self._move(moves.take, last, look.checkpoint, look.own, masterid)
        if last is not None and not look.own.has_written(last):
            await blame.shorten(self._master, self._database, found, look.own.top)
        self._database.floor = head.floor
        self._schedulers.inherit(found)
        self._steps.inherit(found)
        self._interrupted.inherit(Head.of(found) if found else None, found)
        tenure = Tenure(
            head, found, Sources(self._database, self._schedulers.at_rest, self._entries)
        )
        tenure.grant(claim, look.journal, look.cluster)
        await tenure.checkpoint()
        await self._database.run(local.record, Membership(head.site, master=self._name))
        if last is None and head.parent is not None:
            self._layout.prefer_own_state(claim)
        if last is not None and last.master != self._name:
            self.takeover = {"from": last.master, "at": time.time(), "what": "builds"}
            note(f"has adopted the work of {last.master} in {self._clock.seconds() - began:.2f} s")
        return tenure

    async def resume(self, tenure: Tenure, look: Look, claim: Claim) -> None:
        """Continues under a new claim."""
        if look.head is None or look.head.cluster != look.cluster:
            note(
                "the cluster was restored or emptied; the site goes on from this master's database"
            )
            self._layout.prefer_own_state(claim)
        tenure.grant(claim, look.journal, look.cluster)
        await tenure.checkpoint()

    async def start(self) -> None:
        """Starts the services and the schedulers on the adopted rows."""
        master = self._master
        async with master.initLock:
            await self._workers.read_pauses()
            await self._services.open()
            await self._schedulers.open()
        self._has_paused_bots = False
        for bsid in await self._database.run(adopting.ripe):
            await master.data.updates.maybeBuildsetComplete(bsid)

    def open(self) -> None:
        """Opens the gates for workers, builds and change sources."""
        self._ports.open()
        self._workers.open()
        self._apply()
        self._layout.start_sources()
        self._touch()

    async def serve(self, tenure: Tenure) -> None:
        """Does a round of the active master's work."""
        await self._announce(tenure)
        await self._intake.collect(tenure)
        await tenure.checkpoint()
        await tenure.sweep()
        if (failing := self._ports.failing()) and not self._workers.kept():
            raise OSError(f"cannot open the port {failing[0]}")

    def pause(self) -> None:
        """Starts no build, and gives up the change sources."""
        self._apply()
        self._layout.stop_sources()
        self._layout.stalls.reset()

    def close(self) -> None:
        """Sends new workers to the next master."""
        self._apply()
        self._ports.close()
        self._workers.close()

    async def end(self, tenure: Tenure, why: str) -> None:
        """Stops the work of a tenure. Ends the process if that hangs."""
        slowest_s = max([0, *(one["stop_s"] for one in tenure.written["running"].values())])
        self._interrupted.inherit(None, {})
        ending = spawn(self._end_builds(tenure, why), "stopping the builds")
        if self.role.is_stopping:
            # Buildbot's own stop does the rest, and gives up workers that do not answer.
            await wait_at_most(self._master.reactor, STOP_S, ending)
            return
        timer = self._clock.callLater(END_S + slowest_s, self._exit)
        async with self._master.initLock:
            await self._services.drain()
            await self._schedulers.close()
            await ending
            await self._services.close()
        timer.cancel()

    async def turn_off(self, tenure: Tenure) -> None:
        """Empties the inbox, and tells the other masters that no checkpoint will follow."""
        await self._intake.collect(tenure, is_last=True)
        await tenure.finish(is_off=True)
        await self._board.put(notices.ACTIVE, fence=0)
        # A standby accepts hooks until it has seen the notice.
        await task.deferLater(self._clock, IDLE_S)
        await self._intake.collect(tenure, is_last=True)
        await tenure.sweep()

    async def leave(self, *, keeps_work: bool) -> None:
        """Takes this master's database out of its site."""
        if not keeps_work:
            await self._database.run(adopting.drop)
        await self._database.run(local.leave)

    async def stop(self) -> None:
        """Hands the role over, before Buildbot interrupts the builds and records that."""
        self.role.is_stopping = True
        self._ports.stop()
        self._apply()
        await web.close(self._master)
        await wait_at_most(self._master.reactor, STOP_S, self.loop.stop())
        await self.role.stop()

    def remove(self) -> None:
        """Ends the loops, and the waits that nothing else would end. The gates stay as they are."""
        self.loop.stop()
        self._ticking.stop()
        self._watching.cancel()
        self._interrupted.inherit(None, {})
        self._apply()

    @property
    def _is_busy(self) -> bool:
        has_builds = self._steps.builds() or self._builds.is_starting
        has_work = has_builds or self._intake.in_hand or self._schedulers.is_busy
        return bool(has_work or self._master.initLock.locked)

    def _touch(self) -> None:
        self._busy_at = self._clock.seconds()
        self.loop.wake()

    def _entries(self) -> dict[str, Any]:
        return {
            **self._steps.entries(),
            **self._interrupted.entries(),
            **self._schedulers.entries(),
        }

    async def _move(self, move: Any, *args: Any) -> Any:
        """Changes the rows, and tells the builders their ids. No reconfiguration may overlap."""
        async with self._master.initLock:
            result = await self._database.run(move, *args)
            ids = await self._database.run(adopting.builder_ids)
            adapter.checkpoints.number_builders(self._master.botmaster, ids)
        return result

    async def _round(self) -> None:
        role, lock = self.role, self._master.initLock
        await role.round()
        if role.is_active:
            self._ports.open()
            await self._interrupted.settle()
        elif role.state is State.STANDBY and self.is_ready:
            self._workers.release_idle(())
        self._apply()
        is_paused = role.state is State.PAUSED
        if role.tenure is not None and is_paused != self._has_paused_bots and not lock.locked:
            self._has_paused_bots = is_paused
            async with lock:
                await (self._services.pause() if is_paused else self._services.open())

    def _apply(self) -> None:
        leftovers, role = list(self._interrupted.leftovers.values()), self.role
        self._locks.update((one.locks for one in leftovers), has_turn=True)
        is_leaving = bool(self._master.botmaster.shuttingDown)
        is_open = role.is_active and not role.is_stopping
        self._builds.update(Rules(is_open, only_children=is_leaving, leftovers=leftovers))

    async def _announce(self, tenure: Tenure) -> None:
        if self._announced != tenure.head.fence:
            await self._board.put(notices.ACTIVE, fence=tenure.head.fence)
            self._announced = tenure.head.fence

    async def _end_builds(self, tenure: Tenure, why: str) -> None:
        await self._steps.interrupt(why, lambda: self._builds.is_starting)
        confirming = defer.Deferred.fromCoroutine(self._interrupted.confirm(tenure.head))
        # Without the notice, the heir waits for the workers or for the grace.
        with contextlib.suppress(HoldfastError, defer.TimeoutError):
            await confirming.addTimeout(STOP_S, self._clock)

    def _exit(self) -> None:
        note("exiting: this master is no longer active, and its builds or schedulers do not stop")
        end_process(self._master, EXIT_CODE)
