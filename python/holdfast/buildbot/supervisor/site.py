"""Decides which masters run. Each step brings the processes closer to what was asked for.

A *generation* is the code of one start or restart. A restart tries its generation in a fresh
master, the *candidate*. Once that has started, older masters are told to end: the standby first,
because it could win the role, and then the active master, which drains.

Invariants:

- At most three masters run, and only one of them drains.
- A master counts as dead only when it has been reaped.
"""

from __future__ import annotations

import secrets
import signal
from typing import TYPE_CHECKING, Callable

from holdfast.buildbot.supervisor import processes
from holdfast.buildbot.supervisor.directory import note
from holdfast.buildbot.supervisor.node import Node
from holdfast.buildbot.supervisor.sockets import Sockets, inherited
from holdfast.buildbot.supervisor.twin import FROZEN_S, Twin
from holdfast.buildbot.supervisor.wire import ACTIVE, DRAINING, STANDBY, STARTING, Failure, Orders

if TYPE_CHECKING:
    from collections.abc import Iterator

MASTERS_MAX = 3
"""A draining master, the active one, and its standby."""


class Site:
    """The masters, the node and the sockets. ``lock`` is the directory's, and children keep it."""

    def __init__(self, lock: int) -> None:
        self._sweeper = processes.Sweeper(lock)
        self._shared = [lock, *inherited()]
        self._run = secrets.token_hex(6)
        self._started = 0
        self._backoff = processes.Backoff()
        self._has_lost_one = False
        self._needs_node = True
        """Until a master says otherwise, so that the node is ready for the first one."""
        self._updates: dict[int, int] = {}
        """The successful reconfigurations of each master that the others were told of."""
        self._reconfiguring: Twin | None = None
        self.node = Node(lock)
        self.sockets = Sockets()
        self.twins: list[Twin] = []
        self.generation = 0
        """The newest one that has started; 0 before the first."""
        self.asked = 1
        """The newest one that was asked for."""
        self.refused: tuple[int, Failure] | None = None
        """The newest one that has not started."""
        self.failure: Failure | None = None
        """Why the last master of the current generation has not started."""
        self.deployed: dict[str, str] = {}
        """The files of the last successful start, restart or reconfiguration."""
        self.reconfigs_asked = self.reconfigs_done = 0
        self.reconfig_failure: Failure | None = None
        self._reconfig_serves = 0
        self.stop_signal: signal.Signals | None = None

    @property
    def active(self) -> Twin | None:
        """The active master. Of two that say so, the older one has yet to report its drain."""
        return max(self._with(ACTIVE), key=lambda one: one.generation, default=None)

    @property
    def standby(self) -> Twin | None:
        """A master that would take the role at once."""
        return next(
            (x for x in self._with(STANDBY) if x.report.is_ready and not x.is_leaving), None
        )

    @property
    def draining(self) -> Twin | None:
        """The master that has handed over its role, and still builds."""
        return next((one for one in self._with(DRAINING) if one.report.build_count), None)

    @property
    def is_trying(self) -> bool:
        """Whether a start or restart waits for its candidate."""
        return self.asked > max(self.generation, self.refused[0] if self.refused else 0)

    @property
    def is_over(self) -> bool:
        """Whether the site has stopped."""
        return self.stop_signal is not None and not self.twins and self.node.pid is None

    def restart(self) -> int:
        """Asks for new code, and returns its generation."""
        self.asked += 1
        return self.asked

    def reconfigure(self) -> int:
        """Asks for a reconfiguration, and returns its number."""
        self.reconfigs_asked += 1
        return self.reconfigs_asked

    def stop(self, how: signal.Signals) -> None:
        """Asks for a stop with SIGTERM, or with SIGUSR1 for one that waits for the builds."""
        if self.stop_signal not in (how, signal.SIGTERM):
            note("stopping" if how is signal.SIGTERM else "stopping when the builds have ended")
            self.stop_signal = how
            for twin in self.twins:
                # A second clean stop ends a drain's wait for a standby.
                if twin.signalled is signal.SIGUSR1:
                    twin.signalled = None

    def step(self, seconds: float) -> None:
        """Acts on what has happened in the last seconds."""
        for pid, code in processes.reaped():
            if pid == self.node.pid:
                self.node.ended(code)
            for twin in [one for one in self.twins if one.pid == pid]:
                self._ended(twin, code)
        for twin in self.twins:
            self._watch(twin, seconds)
        if self.stop_signal is None:
            self._try_candidate()
            self._retire()
            self._replenish()
        else:
            self._wind_down(self.stop_signal)
        self._follow_reconfigurations()
        self._serve(seconds)

    def _with(self, *roles: str) -> Iterator[Twin]:
        return (one for one in self.twins if one.role in roles)

    def _watch(self, twin: Twin, seconds: float) -> None:
        twin.patience_s -= seconds
        twin.running_s += seconds if twin.role != STARTING else 0
        if (twin.patience_s <= 0 or twin.report.is_hung) and twin.signalled is not signal.SIGKILL:
            why = "its reactor is blocked" if twin.report.is_hung else f"silent for {FROZEN_S:g} s"
            note(f"killing {twin}: {why}")
            self._has_lost_one = True
            twin.ask_to_end(signal.SIGKILL)

    def _ended(self, twin: Twin, code: int) -> None:
        twin.ended(code)
        self.twins.remove(twin)
        self._updates.pop(twin.pid, None)
        self._sweeper.watch([one.pid for one in self.twins])
        if twin.orders.is_trial and twin.role != STARTING:
            self._accept(twin)
        elif twin.generation > self.generation:
            if twin.generation == self.asked and self.stop_signal is None:
                self._refuse(twin.failure("the master does not start"))
        elif twin.signalled is not None:
            note(f"{twin} {processes.describe_end(code)}")
        else:
            note(f"{twin} {processes.describe_end(code)}, and is started again")
            self._has_lost_one = True
            self._backoff.ended(was_sound=twin.running_s >= processes.SOUND_S)
            if twin.role == STARTING:
                self.failure = twin.failure("a master does not start")

    def _try_candidate(self) -> None:
        candidates = [one for one in self.twins if one.generation > self.generation]
        for twin in candidates:
            if twin.role != STARTING and not (twin.orders.is_trial or twin.is_leaving):
                self._accept(twin)
            elif twin.role == STARTING and twin.generation < self.asked:
                twin.ask_to_end(signal.SIGKILL)
        if self.is_trying and not candidates:
            self._start(self.asked, self._refuse, is_trial=len(self.twins) >= MASTERS_MAX)

    def _accept(self, twin: Twin) -> None:
        self.generation, self.deployed = twin.generation, twin.report.files
        self.failure = self.reconfig_failure = None
        self._has_lost_one = False
        self._backoff = processes.Backoff()

    def _refuse(self, failure: Failure) -> None:
        note(f"{failure.what}: {failure.cause}")
        self.refused = (self.asked, failure)
        if self.generation == 0:
            self.stop_signal = signal.SIGTERM

    def _retire(self) -> None:
        old = [one for one in self.twins if one.generation < self.generation]
        for twin in old:
            # It may have become active a moment ago, so it gets the signal that spares builds.
            if twin.role in (STARTING, STANDBY) and not twin.is_leaving:
                twin.ask_to_end(signal.SIGUSR1)
        active, heir = self.active, self.standby
        if old == [active] and active and heir and not active.is_leaving:
            note(f"{active} hands over to {heir}")
            active.ask_to_end(signal.SIGUSR1)

    def _replenish(self) -> None:
        def failed(failure: Failure) -> None:
            self.failure = failure
            self._backoff.ended(was_sound=False)

        staying = [one for one in self.twins if not one.is_leaving]
        if any(self._with(STARTING)) or self.is_trying:
            return
        if len(staying) >= 2:
            self.failure = None
        elif len(self.twins) < MASTERS_MAX and self._backoff.is_due:
            self._start(self.generation, failed)

    def _wind_down(self, how: signal.Signals) -> None:
        """The standby goes first, or the stop would make it active."""
        for twin in list(self._with(STARTING, STANDBY)) or self.twins:
            twin.ask_to_end(how)

    def _start(
        self, generation: int, failed: Callable[[Failure], None], *, is_trial: bool = False
    ) -> None:
        self._started += 1
        slots = set(range(1, MASTERS_MAX + 1)) - {one.orders.slot for one in self.twins}
        orders = Orders(
            self._run,
            self._started,
            min(slots, default=0),
            is_trial=is_trial,
            is_first=self.generation == 0,
            endpoint=self.node.endpoint,
            database=next(filter(None, (one.report.database for one in self.twins)), ""),
        )
        try:
            twin = Twin(orders, generation, self._shared)
        except OSError as error:
            failed(Failure("system", "a master cannot be started", str(error)))
            return
        twin.is_replacement = self._has_lost_one and generation == self.generation
        self.twins.append(twin)
        self._sweeper.watch([one.pid for one in self.twins])

    def _follow_reconfigurations(self) -> None:
        """The active master reconfigures first, and the others follow if it has succeeded."""
        for twin in self.twins:
            has_updated = twin.report.updates > self._updates.get(twin.pid, 0)
            if has_updated and twin.role == DRAINING:
                # One of its builds has asked for that, and has meant the site.
                self.reconfigure()
            elif has_updated and twin.role == ACTIVE:
                self.reconfig_failure = None
                if twin.generation == self.generation:
                    self.deployed = twin.report.files
                for other in self._with(STARTING, STANDBY):
                    other.order(reconfig=other.orders.reconfig + 1)
            self._updates[twin.pid] = twin.report.updates
        twin_, active = self._reconfiguring, self.active
        if twin_ in self.twins and twin_ is not None:
            if twin_.report.reconfig < twin_.orders.reconfig:
                return
            # If it has lost the role meanwhile, its heir is asked.
            if twin_ is active:
                self.reconfigs_done = self._reconfig_serves
                if twin_.report.errors:
                    self.reconfig_failure = twin_.failure("the reconfiguration has failed")
        self._reconfiguring = None
        if self.reconfigs_done < self.reconfigs_asked and active is not None:
            self._reconfiguring, self._reconfig_serves = active, self.reconfigs_asked
            active.order(reconfig=active.orders.reconfig + 1)

    def _serve(self, seconds: float) -> None:
        """Keeps the node and the sockets that the masters need, and tells them who lives."""
        reports = [one.report for one in self.twins if not one.orders.is_trial]
        if configured := [one for one in reports if one.role != STARTING]:
            self._needs_node = any(one.needs_node for one in configured)
        is_wanted = self._needs_node and (self.stop_signal is None or bool(self.twins))
        leases = [one.has_lease for one in reports if one.has_lease is not None]
        self.node.step(is_wanted, any(leases) if leases else None, seconds)
        if self.active is not None:
            used = (one.ports for one in reports if one.role != DRAINING)
            self.sockets.prune({name for names in used for name in names}, seconds)
        living = [one.orders.nth for one in self.twins]
        for twin in self.twins:
            twin.order(started=self._started, living=living, endpoint=self.node.endpoint)
