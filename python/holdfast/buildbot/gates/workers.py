"""Holds back local workers and the timers for missing workers, and lets idle workers go."""

from __future__ import annotations

import functools
from typing import TYPE_CHECKING, Any

from buildbot.machine.latent import AbstractLatentMachine
from buildbot.machine.latent import States as MachineStates
from buildbot.worker.local import LocalWorker
from twisted.internet import defer

from holdfast.buildbot import adapter
from holdfast.buildbot.core.loops import spawn
from holdfast.buildbot.core.notes import note_failure
from holdfast.buildbot.gates import latent

if TYPE_CHECKING:
    from collections.abc import Collection

    from buildbot.master import BuildMaster

    from holdfast.buildbot.adapter.gate import Call
    from holdfast.buildbot.adapter.patches import Patches


class Workers:
    """The workers of one master."""

    def __init__(self, master: BuildMaster, patches: Patches) -> None:
        self._master = master
        self._patches = patches
        self._is_open = False
        self.leaving: set[str] = set()
        """The workers that are being disconnected."""
        self.foreign_siblings: Collection[int] = ()
        """The workers of the latent machines that another master uses."""
        patches.wrap(master.workers, adapter.services.ADD, self._add)
        patches.wrap(master.machine_manager, adapter.services.ADD, self._add_machine)

    async def read_pauses(self) -> None:
        """Reads which workers are paused.

        Buildbot reads that only at its start, and this master may have missed a message.
        """
        stored = await self._master.db.workers.getWorkers(paused=True)
        reasons = {one.id: one.pause_reason for one in stored}
        for worker in self._master.workers:
            reason = reasons.get(worker.workerid)
            adapter.workers.set_pause(worker, reason, is_paused=worker.workerid in reasons)

    def open(self) -> None:
        """Does what Buildbot does for each worker at its start."""
        self._is_open = True
        for worker in self._master.workers:
            if worker.start_missing_on_startup and worker.conn is None:
                worker.startMissingTimer()
            if worker.name not in self.leaving:
                self._start_local(worker)

    def close(self) -> None:
        """Leaves it to the next master to report missing workers."""
        self._is_open = False
        for worker in self._master.workers:
            if not latent.is_latent(worker):
                worker.stopMissingTimer()

    def kept(self) -> list[Any]:
        """Returns the workers that another master must not use."""
        return [
            one
            for one in self._master.workers
            if one.conn is not None or latent.has_instance(one) or _is_busy(one)
        ]

    def machines(self) -> list[Any]:
        """Returns the latent machines that this master has started."""
        return [
            one
            for one in self._master.machine_manager
            if isinstance(one, AbstractLatentMachine) and one.state is not MachineStates.STOPPED
        ]

    def has_machines(self) -> bool:
        """Whether this master has started a latent machine or instance that still runs."""
        return bool(self.machines()) or any(map(latent.has_instance, self._master.workers))

    def siblings(self) -> list[int]:
        """Returns the ids of the workers on the latent machines that this master has started."""
        return [one.workerid for machine in self.machines() for one in machine.workers]

    def release_idle(self, needed: Collection[str]) -> None:
        """Disconnects the idle workers, except those in ``needed``.

        The distributor must not be choosing a worker meanwhile.
        """
        for worker in (one for one in self.kept() if one.name not in needed):
            # A login that is cut off slows down all later ones of that worker.
            is_logging_in = adapter.workers.is_logging_in(worker)
            if not (worker.name in self.leaving or is_logging_in or _is_busy(worker)):
                self.leaving.add(worker.name)
                spawn(self._release(worker), f"letting the worker {worker.name!r} go")
        for machine in self.machines():
            if machine.state is MachineStates.STARTED:
                stopping = adapter.workers.stop_if_idle(machine)
                note_failure(stopping, f"stopping the machine {machine.name!r}")

    async def _release(self, worker: Any) -> None:
        try:
            if latent.is_latent(worker):
                await adapter.workers.stop_instance(worker)
                return
            await worker.disconnect()
            if isinstance(worker, LocalWorker) and worker.running:
                await defer.maybeDeferred(worker.removeService, worker.remote_worker)
        finally:
            self.leaving.discard(worker.name)
        self._start_local(worker)

    def _add(self, add: Call, worker: Any) -> Any:
        # The timer of a latent worker limits its start.
        if not latent.is_latent(worker):
            self._patches.wrap(worker, adapter.workers.START_MISSING_TIMER, self._if_open)
        if isinstance(worker, LocalWorker):
            self._patches.wrap(
                worker, adapter.services.ADD, functools.partial(self._add_child, worker)
            )
        return add(worker)

    def _add_machine(self, add: Call, machine: Any) -> Any:
        def stop_unless_shared(stop: Call) -> Any:
            is_shared = any(one.workerid in self.foreign_siblings for one in machine.workers)
            return None if is_shared else stop()

        if isinstance(machine, AbstractLatentMachine):
            self._patches.wrap(machine, adapter.workers.STOP_MACHINE, stop_unless_shared)
        return add(machine)

    def _if_open(self, start: Call) -> Any:
        return start() if self._is_open else None

    def _add_child(self, worker: Any, add: Call, child: Any) -> Any:
        return add(child) if self._is_open or child is not worker.remote_worker else None

    def _start_local(self, worker: Any) -> None:
        if isinstance(worker, LocalWorker) and worker.remote_worker not in worker.services:
            starting = defer.maybeDeferred(worker.addService, worker.remote_worker)
            note_failure(starting, f"starting the worker {worker.name!r}")


def _is_busy(worker: Any) -> bool:
    return any(one.isBusy() for one in worker.workerforbuilders.values())
