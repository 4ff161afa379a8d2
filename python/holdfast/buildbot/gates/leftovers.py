"""Ends the wait for a dead master's commands and latent instances, as soon as they are gone.

A remote PB worker has one connection, and kills its commands when that connection ends. So its
login here shows that the commands are over, or will be after their ``sigtermTime``. A local or
msgpack worker lets them run on, and a latent one never comes back, so only the removal of its
instance counts. All other leftovers last for the grace.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Callable

from buildbot.worker.local import LocalWorker
from buildbot.worker.protocols import pb
from twisted.internet import task

from holdfast.buildbot.core.loops import spawn
from holdfast.buildbot.core.notes import note
from holdfast.buildbot.core.timers import steady
from holdfast.buildbot.gates import latent

if TYPE_CHECKING:
    from collections.abc import Awaitable

    from buildbot.master import BuildMaster

    from holdfast.buildbot.gates.traces import Leftover

TRIES = 3
PAUSE_S = 5.0
REMOVAL_S = 60.0
"""How long a removal that is under way may extend the grace, in seconds."""


class Leftovers:
    """Settles the leftovers.

    Args:
        master: the master.
        forget: deletes the leftovers with these names.
        has_beaten: whether this master has seen an epoch alive in this database. In a copy of a
            database, the instances belong to a master that is alive on the original.
        is_supervised: whether the other masters are twins.
    """

    def __init__(
        self,
        master: BuildMaster,
        forget: Callable[[list[str]], Awaitable[None]],
        has_beaten: Callable[[str], bool],
        *,
        is_supervised: bool,
    ) -> None:
        self._is_supervised = is_supervised
        self._master = master
        self._forget = forget
        self._has_beaten = has_beaten
        self._removals: dict[tuple[str, str], bool | None] = {}
        """By epoch and worker: whether the instance is known to be gone.

        None during its removal.
        """
        self._logins: dict[tuple[str, str], float] = {}
        """When the worker of an epoch was first seen here."""
        self._offsets: dict[str, float] = {}
        """The offset from the layout's clock to ours when each leftover was first seen."""
        self._clock = steady(master.reactor)

    async def settle(self, leftovers: dict[str, Leftover], now: float, *, is_active: bool) -> bool:
        """Deletes the leftovers that are over; returns whether there were any."""
        keys = {(one.epoch, one.worker) for one in leftovers.values()}
        self._removals = {key: done for key, done in self._removals.items() if key in keys}
        self._logins = {key: seen for key, seen in self._logins.items() if key in keys}
        offset = self._clock.seconds() - now
        self._offsets = {name: self._offsets.get(name, offset) for name in leftovers}
        for one in leftovers.values():
            self._begin_removal(one, is_active)
        ends = {
            name: self._end(one, one.until + self._offsets[name], is_active)
            for name, one in leftovers.items()
        }
        over = [name for name, why in ends.items() if why is not None]
        if over:
            await self._forget(over)
        for name in over:
            one = leftovers[name]
            what = "the instance" if one.instance else f"build {one.buildid}"
            note(f"no longer waiting for {what} of {one.master} on {one.worker!r}: {ends[name]}")
        return bool(over)

    def _end(self, one: Leftover, until: float, is_active: bool) -> str | None:
        """Returns why the wait for a leftover is over, or None."""
        key, worker = (one.epoch, one.worker), self._master.workers.workers.get(one.worker)
        if self._removals.get(key):
            return "the instance is removed"
        if not is_active:
            return None
        if self._is_supervised and isinstance(worker, LocalWorker):
            return "the supervisor has ended its commands"
        now = self._clock.seconds()
        if worker and not latent.is_latent(worker) and isinstance(worker.conn, pb.Connection):
            self._logins.setdefault(key, now)
        if key in self._logins:
            has_stopped = now >= self._logins[key] + one.stop_s
            return "the worker has logged in here" if has_stopped else None
        is_removing = self._removals.get(key, False) is None
        is_late = now >= until + (REMOVAL_S if is_removing else 0)
        if one.instance and (is_late or self._removals.get(key) is False):
            return "its removal is not confirmed. If it still runs, remove it by hand"
        return "build_grace has passed" if is_late else None

    def _begin_removal(self, one: Leftover, is_active: bool) -> None:
        key, worker = (one.epoch, one.worker), self._master.workers.workers.get(one.worker)
        if one.instance is None or key in self._removals or not latent.is_latent(worker):
            return
        # Twins give their instances the same names, so a standby could remove a new one.
        if self._is_supervised and not is_active:
            return
        if latent.is_own(worker, one.instance) or (is_active and self._has_beaten(one.epoch)):
            self._removals[key] = None
            spawn(self._remove(key, worker, one.instance), f"removing {one.worker!r}")

    async def _remove(self, key: tuple[str, str], worker: Any, instance: dict[str, Any]) -> None:
        for _ in range(TRIES):
            if key not in self._removals or latent.has_instance(worker):
                break
            try:
                self._removals[key] = await latent.remove(worker, instance)
                return
            except Exception as error:
                note(f"cannot remove the old instance of {worker.name!r}: {error!r}")
            await task.deferLater(self._clock, PAUSE_S)
        self._removals[key] = False
