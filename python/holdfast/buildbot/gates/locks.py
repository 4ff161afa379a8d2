"""Makes each ``MasterLock`` count the units of a dead master, or of the partner in a drain."""

from __future__ import annotations

import functools
from collections import Counter
from typing import TYPE_CHECKING, Any, Callable

from buildbot.locks import RealMasterLock
from twisted.internet import defer

from holdfast.buildbot import adapter
from holdfast.buildbot.adapter.gate import Gate
from holdfast.buildbot.gates.traces import EXCLUSIVE, Units

if TYPE_CHECKING:
    from collections.abc import Iterable

    from buildbot.master import BuildMaster

    from holdfast.buildbot.adapter.gate import Call
    from holdfast.buildbot.adapter.patches import Patches


class Locks:
    """The ``MasterLock`` objects of one master."""

    def __init__(self, master: BuildMaster, patches: Patches) -> None:
        self._master = master
        self._patches = patches
        self._refusing: set[Any] = set()
        """The locks that have kept a request from starting."""
        self._all: list[Any] = []
        self.foreign: Units = {}
        """An upper bound on the units that other masters hold."""
        self.has_turn = True
        """Whether this master may enter locks. Two masters take turns during a drain."""
        self.wants_turn = False
        self.on_wish: Callable[[], None] = lambda: None
        """Called when a build or step could take a lock, but this master lacks the turn."""
        self._before_turn: dict[int, defer.Deferred[None]] = {}
        """The builds and steps that wait only for the turn, by their ``id``."""
        patches.wrap(master.botmaster, adapter.services.ADD, self._add)

    def update(self, foreign: Iterable[Units], *, has_turn: bool) -> bool:
        """Updates the conditions for taking locks.

        Returns whether a refused attempt may now succeed.
        """
        before, self.foreign = self.foreign, dict(sum(map(Counter, foreign), Counter[str]()))
        self.has_turn = has_turn
        is_freer = any(self.foreign.get(name, 0) < units for name, units in before.items())
        if not (is_freer or (has_turn and self.wants_turn)):
            return False
        self.wants_turn = False
        for lock in self._all:
            adapter.locks.wake(lock)
        waiting, self._before_turn = self._before_turn, {}
        for one in waiting.values():
            one.callback(None)
        return True

    def held(self) -> Units:
        """Returns the lock units that this master holds."""
        return {str(one.lockName): _taken(one) for one in self._all if one.owners}

    def next_exclusive(self) -> Units:
        """Returns the exclusive accesses that wait for nothing on this master."""
        return {
            str(one.lockName): EXCLUSIVE
            for one in self._all
            if not one.owners and one.waiting and one.waiting[0][1].mode == "exclusive"
        }

    def _add(self, add: Call, lock: Any) -> Any:
        if _is_local(lock):
            self._all.append(lock)
            self._patches.wrap(
                lock, adapter.locks.IS_AVAILABLE, functools.partial(self._is_available, lock)
            )
            self._patches.wrap(
                lock, adapter.locks.STOP_WAITING, functools.partial(self._leave, lock)
            )
            self._patches.wrap(lock, adapter.locks.WAIT, functools.partial(self._wait, lock))
            lock.subscribeToReleases(functools.partial(self._released, lock))
        return add(lock)

    def _released(self, lock: Any) -> None:
        """Buildbot looks at requests when a build leaves a lock, but not when a step does."""
        if lock in self._refusing:
            self._refusing.remove(lock)
            self._master.botmaster.maybeStartBuildsForAllBuilders()

    def _is_available(self, lock: Any, is_free: Call, requester: Any, access: Any) -> bool:
        is_free_here = bool(is_free(requester, access))
        fits = is_free_here and self._fits(lock, access)
        if fits and (self.has_turn or not access.count):
            return True
        if fits:
            self.wants_turn = True
            self.on_wish()
        if requester is None:
            self._refusing.add(lock)
            if is_free_here:
                Gate.of(self._master).note_refusal()
        return False

    def _fits(self, lock: Any, access: Any) -> bool:
        """Whether the other masters leave enough units of a lock free."""
        foreign = self.foreign.get(str(lock.lockName), 0) if access.count else 0
        most: int = min(lock.maxCount, EXCLUSIVE)
        return not foreign or foreign + _taken(lock) + _units(access) <= most

    def _wait(self, lock: Any, wait: Call, owner: Any, access: Any) -> Any:
        fits = self._fits(lock, access) and type(lock).isAvailable(lock, owner, access)
        if lock.isAvailable(owner, access) or not fits:
            return wait(owner, access)
        # A place in a free lock's queue would block it while the owner waits for its next lock.
        return self._before_turn.setdefault(id(owner), defer.Deferred())

    def _leave(self, lock: Any, leave: Call, owner: Any, access: Any, _woken: Any) -> None:
        """Lets a step leave the queue more than once, which Buildbot refuses.

        A step that was woken without getting the lock leaves once for each wait.
        """
        place = adapter.locks.place_of(lock, owner)
        if place is not None:
            leave(owner, access, lock.waiting[place][2])
        if id(owner) in self._before_turn:
            self._before_turn.pop(id(owner)).callback(None)


def units_of(build: Any) -> Units:
    """Returns the lock units that a build holds, with its worker and its current step."""
    step, worker = build.currentStep, build.workerforbuilder.worker
    units: Counter[str] = Counter()
    for owner, locks in (
        (build, adapter.builds.locks_of(build)),
        (step, adapter.builds.locks_of(step)),
        (worker, getattr(worker, "locks", ())),
    ):
        for lock, access in locks:
            if _is_local(lock) and lock.isOwner(owner, access):
                units[str(lock.lockName)] += _units(access)
    return dict(units)


def _is_local(lock: Any) -> bool:
    return isinstance(lock, RealMasterLock) and not getattr(lock, "is_in_cluster", False)


def _taken(lock: Any) -> int:
    return sum(_units(access) for _, access in lock.owners)


def _units(access: Any) -> int:
    return EXCLUSIVE if access.mode == "exclusive" else int(access.count)
