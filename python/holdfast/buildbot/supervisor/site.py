"""Decides which masters run. Each step brings the processes closer to what was asked for.

A *generation* is the code of one start or restart. A restart tries its generation in a fresh
master, the *candidate*. Once that has started, older masters are told to end: the standby first,
because it could win the role, and then the active master, which drains.

Invariants:

- At most three masters run, and only one of them drains.
- A generation that has only passed a trial is given up if its masters do not start.
- A lack of memory ends or delays a standby, but refuses no restart.
- A master counts as dead only when it has been reaped.
"""

from __future__ import annotations

import contextlib
import os
import secrets
import signal
import sys
from dataclasses import replace
from typing import TYPE_CHECKING, Callable

from holdfast.buildbot.supervisor import memory, occupancy, processes
from holdfast.buildbot.supervisor.crashes import Crashes
from holdfast.buildbot.supervisor.directory import STANDBY_LOG, note
from holdfast.buildbot.supervisor.environment import Environment
from holdfast.buildbot.supervisor.node import Node
from holdfast.buildbot.supervisor.reconfigs import Reconfigs
from holdfast.buildbot.supervisor.sockets import Sockets, inherited
from holdfast.buildbot.supervisor.twin import Twin
from holdfast.buildbot.supervisor.wire import ACTIVE, DRAINING, STANDBY, STARTING, Failure, Orders

if TYPE_CHECKING:
    from collections.abc import Iterator

MASTERS_MAX = 3
"""A draining master, the active one, and its standby."""
START_MIN_S = 60.0
"""The shortest limit of a replacement's start, in seconds."""
CANDIDATE_S = 10.0
"""How long a new standby is delayed for a candidate, which would replace it, in seconds."""
EXIT_S = 5.0
"""How long the active master waits for the exit of a standby that leaves, in seconds."""
STUCK_S = 20.0
"""How long the active master waits for a standby that has not answered its signal, in seconds.

That standby will see the signal before it sees the free role.
"""
HURRY_S = 15.0
"""How long ``restart --now`` lets an old master stop cleanly, in seconds."""
TRIES_MAX = 5
"""How often the master of a queued restart may fail to start. The site has no standby meanwhile."""


class Site:
    """The masters, the node and the sockets.

    Args:
        lock: the descriptor of the directory's lock, which the children keep.
        path: the directory as given to ``start``.
        is_foreground: whether the start had ``--nodaemon``.
    """

    def __init__(self, lock: int, path: str, *, is_foreground: bool) -> None:
        self._sweeper = processes.Sweeper(lock)
        self._shared = [lock, *inherited()]
        self._path = path
        self._start_limit_s = START_MIN_S
        self._trying_s = 0.0
        self._is_urgent = False
        self._hurried_below = 0
        """The masters of lower generations do not finish their builds."""
        self.environment = self._wanted = Environment(sys.executable, dict(os.environ))
        """The environment of the newest generation that has started."""
        self._proven = (0, self.environment)
        """The newest generation of which a master has finished its start."""
        self.crash: tuple[int, str] | None = None
        """The generation of the last started master that ended unexpectedly, and how it ended."""
        self.crashes = Crashes()
        name = occupancy.lock_name()
        self._orders = Orders(name + secrets.token_hex(6), name, is_foreground=is_foreground)
        """What all masters are told."""
        self._started = 0
        self._backoff = processes.Backoff()
        self._has_lost_one = False
        self._needs_node = True
        """True until a master reports otherwise, so that the node is ready for the first master."""
        self._failed_starts = 0
        """The number of failed starts in the current generation."""
        self._awaited: list[int] = []
        """The generation of each restart whose caller still waits."""
        self.reconfigs = Reconfigs()
        self.node = Node(lock)
        self.sockets = Sockets()
        self.twins: list[Twin] = []
        self.generation = 0
        """The newest generation that has started; 0 before the first."""
        self.asked = 1
        """The newest generation that was asked for."""
        self.refused: tuple[int, Failure] | None = None
        """The newest generation that failed to start, with its failure."""
        self.failure: Failure | None = None
        """Why the last master of the current generation has not started."""
        self.memory_warnings: list[str] = []
        """The warnings that the memory limit has caused in the newest restart."""
        self.stop_signal: signal.Signals | None = None

    @property
    def active(self) -> Twin | None:
        """The active master. If two report that role, the older has not reported its drain yet."""
        return max(self._with(ACTIVE), key=lambda one: one.generation, default=None)

    @property
    def standby(self) -> Twin | None:
        """A master that would take the role at once."""
        ready = (x for x in self._with(STANDBY) if x.report.is_ready and not x.is_leaving)
        return next((one for one in ready if one.detector.is_responsive), None)

    @property
    def is_trying(self) -> bool:
        """Whether a start or restart waits for its candidate."""
        return self.asked > max(self.generation, self.refused[0] if self.refused else 0)

    @property
    def is_over(self) -> bool:
        """Whether the site has stopped."""
        return self.stop_signal is not None and not self.twins and self.node.pid is None

    def restart(self, environment: Environment, *, is_urgent: bool = False) -> int:
        """Asks for new code, and returns its generation. An urgent restart waits for no build."""
        # It takes the place of a restart that is being tried.
        self._is_urgent = is_urgent or (self._is_urgent and self.is_trying)
        self._wanted = environment
        self.memory_warnings = []
        self.asked += 1
        return self.asked

    @contextlib.contextmanager
    def awaiting(self, generation: int) -> Iterator[None]:
        """Marks a restart whose caller is told of a failure, so that it is not tried again."""
        self._awaited.append(generation)
        try:
            yield
        finally:
            self._awaited.remove(generation)

    def crowding(self) -> str | None:
        """Describes the lack of memory for a further master, if at least two masters run."""
        return self._shortage() if sum(not _has_withdrawn(x) for x in self.twins) >= 2 else None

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
        self.crashes.passed(seconds, (one.report for one in self.twins))
        if self.stop_signal is None:
            self._try_candidate()
            self._hurry()
            self._retire()
            self._replenish(seconds)
        else:
            self._wind_down(self.stop_signal)
        self.reconfigs.follow(self.twins, self.generation)
        # One that hands over would only be held up, so its heir is asked.
        if (active := self.active) and not (active.is_leaving and self.standby):
            self.reconfigs.pass_to(active, self.twins)
        self._serve(seconds)

    def _with(self, *roles: str) -> Iterator[Twin]:
        return (one for one in self.twins if one.role in roles)

    def _watch(self, twin: Twin, seconds: float) -> None:
        detector = twin.detector
        if twin.role != STARTING and not detector.running_s and not twin.orders.is_trial:
            self._start_limit_s = max(START_MIN_S, 3 * detector.starting_s)
            if twin.generation > self._proven[0] and not twin.is_leaving:
                self._proven = (twin.generation, twin.environment)
        twin.watch(seconds, has_heir=self.active not in (None, twin))
        if twin.signalled is signal.SIGKILL:
            return
        why = detector.verdict(twin.report)
        # A candidate has a caller who sees what it does, and who can replace it.
        is_limited = twin.role == STARTING and twin.generation <= self.generation
        if is_limited and detector.starting_s > self._start_limit_s:
            why = f"it has not started within {self._start_limit_s:.0f} s"
            cause = f"{why}. Its last line: {twin.report.last_line or 'none'}"
            advice = f"it is tried again with twice the time; see {STANDBY_LOG}"
            self.failure = Failure("bad-configuration", "a master does not start", cause, advice)
            self._start_limit_s *= 2
            if self.active is None:
                self._fall_back(self.failure)
        if why is not None:
            self._has_lost_one = True
            self.crashes.add(twin.report)
            _kill(twin, why)

    def _ended(self, twin: Twin, code: int) -> None:
        twin.ended(code)
        self.twins.remove(twin)
        # A draining master may crash too. A hung one was counted when it was killed.
        if twin.signalled is None or (code and twin.signalled is not signal.SIGKILL):
            self.crashes.add(twin.report)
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
            self._backoff.ended(was_sound=twin.detector.running_s >= processes.SOUND_S)
            if twin.role == STARTING:
                self.failure = twin.failure("a master does not start")
                self._failed_starts += 1
                is_awaited = any(self._proven[0] < x <= self.generation for x in self._awaited)
                if is_awaited or self.active is None or self._failed_starts >= TRIES_MAX:
                    self._fall_back(self.failure)
            else:
                self.crash = (twin.generation, f"{twin} {processes.describe_end(code)}")

    def _try_candidate(self) -> None:
        candidates = [one for one in self.twins if one.generation > self.generation]
        for twin in candidates:
            if twin.role != STARTING and not (twin.orders.is_trial or twin.is_leaving):
                self._accept(twin)
            elif twin.role == STARTING and twin.generation < self.asked:
                twin.ask_to_end(signal.SIGKILL)
        if self.is_trying and not candidates and self._make_room():
            # A trial soon gives its memory back, and the restart has to wait for a drain anyway.
            is_trial = not self._free_slots() or self.crowding() is not None
            self._start(self.asked, self._refuse, is_trial=is_trial)

    def _make_room(self) -> bool:
        """Ends the standby if the candidate needs its memory.

        Returns whether the candidate may start.
        """
        if (shortage := self._shortage()) is None:
            return True
        idle = [one for one in self.twins if one.is_idle and not _has_withdrawn(one)]
        # Otherwise the standby is about to get the role.
        if self.active is not None and not self.active.is_leaving:
            for twin in (one for one in idle if not one.is_leaving):
                self._warn_of_memory(f"the standby ends before the new master starts: {shortage}")
                twin.ask_to_end(signal.SIGUSR1)
        if self.active is not None and any(one.is_leaving for one in idle):
            return False
        self._warn_of_memory(f"the kernel may kill the new master: {shortage}")
        return True

    def _shortage(self) -> str | None:
        started = [one.pid for one in self.twins if one.role != STARTING]
        return memory.shortage(started, [one.pid for one in self._with(STARTING)])

    def _warn_of_memory(self, warning: str) -> None:
        note(warning)
        self.memory_warnings.append(warning)

    def _accept(self, twin: Twin) -> None:
        self.generation = twin.generation
        self.reconfigs.restarted(twin)
        self.environment = twin.environment
        if self._is_urgent and twin.generation == self.asked:
            self._hurried_below = twin.generation
        self.failure, self._failed_starts = None, 0
        self._has_lost_one = False
        self._backoff = processes.Backoff()

    def _refuse(self, failure: Failure) -> None:
        note(f"{failure.what}: {failure.cause}")
        self.refused = (self.asked, failure)
        if self.generation == 0:
            self.stop_signal = signal.SIGTERM

    def _fall_back(self, failure: Failure) -> None:
        """Returns to the last generation that ran.

        A trial does not apply its configuration, so a generation that passed one may still be
        broken.
        """
        if 0 < self._proven[0] < self.generation:
            note(f"giving up the queued restart: {failure.cause}")
            if self.refused is None or self.refused[0] < self.generation:
                self.refused = (self.generation, failure)
            self.generation, self.environment = self._proven
            self._hurried_below = 0

    def _hurry(self) -> None:
        """Ends the old masters for ``restart --now``, once a new master can retry their builds."""
        heirs = filter(None, (self.active, self.standby))
        has_heir = any(one.generation >= self._hurried_below for one in heirs)
        for twin in self.twins:
            is_idle = not (twin.role == ACTIVE or twin.report.build_count)
            if twin.signalled is signal.SIGTERM:
                if twin.detector.leaving_s > HURRY_S:
                    _kill(twin, f"it has not stopped within {HURRY_S:g} s of restart --now")
            elif twin.generation < self._hurried_below and (has_heir or is_idle):
                twin.ask_to_end(signal.SIGTERM)

    def _retire(self) -> None:
        old = [one for one in self.twins if one.generation < self.generation]
        for twin in old:
            # It may have become active a moment ago, so it gets the signal that spares builds.
            if twin.is_idle and not twin.is_leaving:
                twin.ask_to_end(signal.SIGUSR1)
        active, heir = self.active, self.standby
        rivals = [one for one in old if not _has_withdrawn(one)]
        if rivals == [active] and active and heir and not active.is_leaving:
            note(f"{active} hands over to {heir}")
            active.ask_to_end(signal.SIGUSR1)

    def _replenish(self, seconds: float) -> None:
        def failed(failure: Failure) -> None:
            self.failure = failure
            self._backoff.ended(was_sound=False)

        self._trying_s = self._trying_s + seconds if self.is_trying else 0.0
        if self.is_trying and (
            not self.generation or (self.active and self._trying_s < CANDIDATE_S)
        ):
            return
        accepted = [one for one in self.twins if one.generation <= self.generation]
        if any(one.role == STARTING for one in accepted):
            return
        if sum(not one.is_leaving for one in accepted) >= 2:
            self.failure = None
        elif self._free_slots() and self._backoff.is_due:
            # ``restart --now`` ends no busy master before a new one is there.
            needs_heir = all(one.generation < self._hurried_below for one in accepted)
            if needs_heir or self.crowding() is None:
                self._start(self.generation, failed)

    def _wind_down(self, how: signal.Signals) -> None:
        """Stops the masters. The standby goes first, or it would become active."""
        rivals = [one for one in self._with(STARTING, STANDBY) if not _has_withdrawn(one)]
        for twin in rivals or self.twins:
            twin.ask_to_end(how)

    def _free_slots(self) -> set[int]:
        return set(range(1, MASTERS_MAX + 1)) - {one.orders.slot for one in self.twins}

    def _start(
        self, generation: int, failed: Callable[[Failure], None], *, is_trial: bool = False
    ) -> None:
        self._started += 1
        orders = replace(
            self._orders,
            nth=self._started,
            slot=min(self._free_slots(), default=0),
            is_trial=is_trial,
            is_first=self.generation == 0,
            endpoint=self.node.endpoint,
            database=next(filter(None, (one.report.database for one in self.twins)), ""),
            renewals=self.sockets.renewals,
        )
        environment = self._wanted if generation > self.generation else self.environment
        try:
            twin = Twin(orders, generation, self._shared, environment, self._path)
        except OSError as error:
            failed(Failure("system", "a master cannot be started", str(error)))
            return
        twin.is_replacement = self._has_lost_one and generation == self.generation
        twin.reconfigs_before = self.reconfigs.asked
        self.twins.append(twin)
        self._sweeper.watch([one.pid for one in self.twins])

    def _serve(self, seconds: float) -> None:
        """Keeps the node and the sockets that the masters need, and tells them which are alive."""
        reports = [one.report for one in self.twins if not one.orders.is_trial]
        if configured := [one for one in reports if one.role != STARTING]:
            self._needs_node = any(one.needs_node for one in configured)
        is_wanted = self._needs_node and (self.stop_signal is None or bool(self.twins))
        leases = [one.has_lease for one in reports if one.has_lease is not None]
        self.node.step(is_wanted, any(leases) if leases else None, seconds, self.environment.python)
        if self.active is not None:
            used = (one.ports for one in reports if one.role != DRAINING)
            self.sockets.prune({name for names in used for name in names}, seconds)
        living = [one.orders.nth for one in self.twins]
        for twin in self.twins:
            twin.order(
                started=self._started,
                living=living,
                endpoint=self.node.endpoint,
                renewals=self.sockets.renewals,
            )


def _kill(twin: Twin, why: str) -> None:
    note(f"killing {twin}: {why}")
    twin.ask_to_end(signal.SIGKILL)


def _has_withdrawn(twin: Twin) -> bool:
    """Whether a standby is slow to exit, but would not take the role."""
    patience_s = EXIT_S if twin.report.is_stopping else STUCK_S
    return twin.role == STANDBY and twin.detector.lingering_s > patience_s
