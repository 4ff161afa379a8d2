"""Lets builds take numbers, run steps and report only while this master has the role."""

from __future__ import annotations

import functools
import sqlite3
import weakref
from collections import Counter
from typing import TYPE_CHECKING, Any, Callable

from buildbot.process.build import Build
from buildbot.process.buildstep import BuildStepCancelled
from buildbot.process.results import CANCELLED, RETRY
from buildbot.reporters.base import ReporterBase
from buildbot.schedulers.triggerable import Triggerable
from buildbot.steps.master import MasterShellCommand
from twisted.internet import task

from holdfast.buildbot import adapter
from holdfast.buildbot.adapter.patches import Patches
from holdfast.buildbot.core.loops import wait_until
from holdfast.buildbot.core.mutex import Lock
from holdfast.buildbot.core.outage import PAUSE_S, Withheld
from holdfast.buildbot.core.stalls import Progress
from holdfast.buildbot.core.stopping import stop_at_once
from holdfast.buildbot.core.timers import steady
from holdfast.buildbot.gates.builds import running_builds
from holdfast.buildbot.gates.footprints import Footprints, name_of
from holdfast.buildbot.separate.checkpoints.interrupted import ON_MASTER
from holdfast.buildbot.separate.checkpoints.journal import part
from holdfast.buildbot.separate.checkpoints.role import State
from holdfast.buildbot.separate.checkpoints.tenure import Tenure
from holdfast.errors import HoldfastError

if TYPE_CHECKING:
    from collections.abc import Awaitable

    from buildbot.master import BuildMaster

    from holdfast.buildbot.adapter.gate import Call
    from holdfast.buildbot.separate.checkpoints.journal import Checkpoint
    from holdfast.buildbot.separate.checkpoints.local import Local
    from holdfast.buildbot.separate.checkpoints.role import Role


class Steps:
    """The running builds of one master. They all end before the master takes the role again."""

    def __init__(self, master: BuildMaster, patches: Patches, role: Role, database: Local) -> None:
        self._master, self._role, self._database = master, role, database
        self._starting: Counter[str] = Counter()
        """How many builds are about to take a number, by the id of their builder."""
        self._guarded: weakref.WeakSet[Any] = weakref.WeakSet()
        self._reporting = Lock()
        self._events: Counter[str] = Counter()
        self._passed: Counter[str] = Counter()
        """How many events have come for each reporter, and how many no longer wait here."""
        self._footprints = Footprints(master, patches, lambda *_: self._insist(Tenure.checkpoint))
        patches.wrap(master.data.updates, adapter.checkpoints.ADD_BUILD, self._add_build)
        patches.wrap(Build, adapter.builds.START_STEP, self._next_step)
        patches.wrap(ReporterBase, adapter.checkpoints.REPORT, self._report)

    def builds(self) -> set[Any]:
        """Returns the builds, also those whose builder a reconfiguration has removed."""
        return {*running_builds(self._master), *(one for one in self._guarded if not one.finished)}

    def entries(self) -> Checkpoint:
        """Returns what a checkpoint says about the builds, beyond their rows."""
        numbers = {str(id_): number for id_, number in self._database.numbers.items()}
        return {"running": self._running(), "starting": dict(self._starting), "numbers": numbers}

    def reported(self) -> Progress:
        """Counts the events that each reporter has got, if another one waits for it."""
        return {name: self._passed[name] for name in self._events - self._passed}

    def inherit(self, checkpoint: Checkpoint) -> None:
        """Skips the build numbers that a master may have used after its last checkpoint."""
        numbers = {}
        for one in part(checkpoint, "builder").values():
            last = max(one["number"], checkpoint["numbers"].get(str(one["id"]), 0))
            last += checkpoint["starting"].get(str(one["id"]), 0)
            if last > one["number"]:
                numbers[one["id"]] = last
        self._database.numbers = numbers

    async def interrupt(self, why: str, is_starting: Callable[[], bool]) -> None:
        """Stops all builds, and returns when they have ended."""
        master, stopped = self._master, set()
        while self.builds() or is_starting():
            for build in self.builds():
                if build not in stopped:
                    stopped.add(build)
                    is_awaited = any(map(adapter.distributor.is_awaited, build.requests))
                    stop_at_once(build, why, CANCELLED if is_awaited else RETRY)
                adapter.builds.abort_ping(build)
            # An interrupted Trigger goes on waiting, also for a child that has lost its worker.
            for one in master.scheduler_manager:
                for bsid in (
                    adapter.schedulers.awaited_by(one) if isinstance(one, Triggerable) else ()
                ):
                    adapter.schedulers.consumer_of(one)(None, {"bsid": bsid, "results": CANCELLED})
            await task.deferLater(steady(master.reactor), 0.05)

    def _running(self) -> dict[str, Any]:
        running = {name: dict(vars(one)) for name, one in self._footprints.current().items()}
        for build in running_builds(self._master):
            if one := running.get(name_of(build)):
                one.update(_place_of(build))
        return running

    @property
    def _is_replaced(self) -> bool:
        return self._role.state is State.STANDBY

    async def _pause(self, is_void: Callable[[], bool]) -> None:
        role = self._role
        await wait_until(
            self._master.reactor, lambda: role.is_active or self._is_replaced or is_void()
        )

    async def _insist(
        self, write: Callable[[Tenure], Awaitable[None]], is_void: Callable[[], bool] = bool
    ) -> bool:
        """Repeats a write until it succeeds. Returns False if its work must not go on."""
        role = self._role
        while True:
            await self._pause(is_void)
            if role.tenure is None or not role.is_active:
                return role.state is State.OFF
            try:
                await write(role.tenure)
                if role.is_active:
                    return True
            except (HoldfastError, sqlite3.Error):
                # The role's own round meets the same error, and reports it.
                if is_void():
                    return False
                await task.deferLater(steady(self._master.reactor), PAUSE_S)

    async def _add_build(self, add: Call, builderid: int, buildrequestid: int) -> Any:
        botmaster = self._master.botmaster
        is_cancelled = functools.partial(
            adapter.checkpoints.is_cancelled, botmaster, buildrequestid
        )
        starting = Counter({str(builderid): 1})
        self._starting += starting
        try:
            if not await self._insist(Tenure.checkpoint, is_cancelled):
                for build in self.builds() if is_cancelled() else ():
                    if build.requests[0].id == buildrequestid:
                        stop_at_once(build, "its request was cancelled", CANCELLED)
                raise Withheld("no checkpoint has the build")
            buildid, number = await add(builderid, buildrequestid)
        finally:
            self._starting -= starting
        if number <= self._database.numbers.get(builderid, 0):
            number = (await self._master.db.builds.getBuild(buildid)).number
        return buildid, number

    async def _next_step(self, start: Call, build: Any) -> Any:
        if build.master is self._master:
            if build not in self._guarded:
                self._guarded.add(build)
                Patches().wrap(build, adapter.builds.NEXT_STEP, self._guard_step)
            await self._pause(lambda: build.stopped or not build.steps)
            if self._is_replaced and build.steps:
                # Not even the steps with alwaysRun.
                build.steps, build.results = [], RETRY
        return await start(build)

    def _guard_step(self, choose: Call) -> Any:
        """Wraps the step object itself, because classes such as ``PyLint`` override the method."""
        step = choose()
        if step is not None:
            before_run = functools.partial(self._before_run, step)
            Patches().wrap(step, adapter.checkpoints.BEFORE_RUN, before_run)
        return step

    async def _before_run(self, step: Any, prepare: Call) -> Any:
        async def prove(tenure: Tenure) -> None:
            entry = {**vars(self._footprints.of(step.build)), **_place_of(step.build)}
            if tenure.written["running"].get(name_of(step.build)) != entry:
                await tenure.checkpoint()
            await tenure.prove()

        prepared, was_stopped = await prepare(), step.stopped
        if not await self._insist(prove, lambda: step.stopped) or step.stopped != was_stopped:
            raise BuildStepCancelled
        return prepared

    async def _report(self, report: Call, reporter: Any, key: Any, msg: Any) -> Any:
        """A master that may have been replaced must not overwrite the status of its heir."""
        role = self._role
        if reporter.master is not self._master:
            return await report(reporter, key, msg)
        self._events[reporter.name] += 1
        async with self._reporting:
            await self._pause(lambda: role.state is State.CHANGING and role.has_claim)
            self._passed[reporter.name] += 1
            if self._is_replaced:
                return None
            # Called inside the block, which keeps the reports in order.
            reporting = report(reporter, key, msg)
        return await reporting


def _place_of(build: Any) -> dict[str, str]:
    """Returns what a checkpoint adds to the footprint of a build."""
    is_on_master = isinstance(build.currentStep, MasterShellCommand)
    return {
        "builder": build.builder.name,
        "worker": ON_MASTER if is_on_master else build.workername,
    }
