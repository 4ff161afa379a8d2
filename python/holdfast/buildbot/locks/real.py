"""The object that Buildbot's builds, steps and workers call for a ``HoldfastLock``."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from buildbot.locks import LockAccess, RealMasterLock
from buildbot.worker.base import AbstractWorker

from holdfast.buildbot import adapter
from holdfast.buildbot.locks.calls import Need
from holdfast.buildbot.locks.service import LockService

if TYPE_CHECKING:
    from collections.abc import Iterable

    from twisted.internet.defer import Deferred

    from holdfast.buildbot.locks.owners import Owners


class RealLock(RealMasterLock):
    """Forwards the calls of builds and steps to their tickets.

    To the distributor and to workers, the lock always appears available: :mod:`.hooks` makes a
    reservation for the distributor, and adds a worker's locks to each of its builds.
    """

    maxCount: int  # noqa: N815
    is_in_cluster = True
    """Exempts the lock from the rules that a standby has for a ``MasterLock``."""

    def updateFromLockId(self, lockid: Any, config_version: int) -> None:  # noqa: N802
        """Applies a new ``maxCount``, including to waiting builds and steps."""
        before = self.maxCount
        super().updateFromLockId(lockid, config_version)
        self.description = f"<HoldfastLock({self.lockName}, {self.maxCount})>"
        if self.maxCount != before:
            self._owners.queue_again(self.lockName)

    def isAvailable(self, requester: Any, access: Any) -> bool:  # noqa: N802
        """Whether the requester may claim the lock in this turn of the reactor."""
        return _is_exempt(requester, access) or self._owners.has_turn(requester)

    def waitUntilMaybeAvailable(self, owner: Any, _access: Any) -> Deferred[None]:  # noqa: N802
        """Queues for all of the owner's locks in the cluster."""
        return self._owners.wait(owner, needs_of(adapter.builds.locks_of(owner)))

    def stopWaitingUntilAvailable(self, owner: Any, _access: Any, d: Deferred[None]) -> None:  # noqa: N802
        """Leaves the queues, and fires the Deferred unless it has fired."""
        self._owners.stop_waiting(owner, d)

    def claim(self, owner: Any, access: Any) -> None:
        """Uses the owner's grant."""
        if not _is_exempt(owner, access):
            self._owners.claim(owner)

    def isOwner(self, owner: Any, access: Any) -> bool:  # noqa: N802
        """Whether the owner has a claim to release. Steps require one even with ``count=0``."""
        return _is_exempt(owner, access) or self._owners.has_claims(owner)

    def release(self, owner: Any, access: Any) -> None:
        """Ends a claim. Ending the owner's last claim frees its locks."""
        if not _is_exempt(owner, access):
            self._owners.release(owner)

    @property
    def _owners(self) -> Owners:
        return LockService.of(self.master).owners


def in_cluster(locks: Iterable[tuple[Any, Any]] | None) -> list[tuple[RealLock, Any]]:
    """Returns the (lock, access) pairs whose lock is a ``HoldfastLock``."""
    return [(lock, access) for lock, access in locks or () if isinstance(lock, RealLock)]


def needs_of(locks: Iterable[tuple[Any, Any]]) -> tuple[Need, ...]:
    """Returns the cluster locks needed for a list of Buildbot's locks, sorted by name."""
    accesses: dict[RealLock, list[LockAccess]] = {}
    for lock, access in in_cluster(locks):
        if _access(access).count:
            accesses.setdefault(lock, []).append(_access(access))
    return tuple(sorted(_need(lock, listed) for lock, listed in accesses.items()))


def _need(lock: RealLock, accesses: list[LockAccess]) -> Need:
    counts = [access.count for access in accesses]
    # Like Buildbot, admits several accesses if each of them fits alone.
    weight = max(*counts, min(sum(counts), lock.maxCount))
    if weight == lock.maxCount or any(access.mode == "exclusive" for access in accesses):
        return Need(lock.lockName)
    return Need(lock.lockName, lock.maxCount, weight)


def _access(access: Any) -> Any:
    return access if isinstance(access, LockAccess) else access.defaultAccess()


def _is_exempt(owner: Any, access: Any) -> bool:
    return owner is None or isinstance(owner, AbstractWorker) or not _access(access).count
