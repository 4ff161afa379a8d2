"""Buildbot's locks, and the places where builds find them."""

from __future__ import annotations

from typing import Any

from holdfast.buildbot.adapter.parts import Part, Use

_LOCK = Part("buildbot.locks:RealMasterLock")
_BUILD = Part("buildbot.process.build:Build")

_LOCK.uses(Use.STANDBY | Use.LOCKS, "lockName maxCount")
_LOCK.uses(Use.STANDBY, "owners waiting")
_LOCK.uses(Use.LOCKS, "description updateFromLockId")

IS_AVAILABLE = _LOCK.hook(Use.STANDBY, "isAvailable(requester, access)")
"""A lock also counts what another master holds."""
WAIT = _LOCK.hook(Use.STANDBY, "waitUntilMaybeAvailable(owner, access)")
"""An owner that waits only for this master's turn stays out of the queue."""
STOP_WAITING = _LOCK.hook(Use.STANDBY, "stopWaitingUntilAvailable(owner, access, d)")
"""A step that was woken without getting the lock leaves the queue twice, which Buildbot refuses."""
CHECK = Part("buildbot.config.master:MasterConfig").hook(Use.LOCKS, "check_locks()")
"""A ``HoldfastLock`` without the plugin is an error of the configuration."""
OF_REQUEST = Part("buildbot.process.builder").hook(
    Use.LOCKS,
    "get_real_locks_from_accesses_raw(locks, props, builder, workerforbuilder, config_version)",
)
"""A request's locks are reserved together, before it starts."""
SET_UP = _BUILD.hook(Use.LOCKS, "_setup_locks()")
"""A build also acquires its worker's locks in the cluster."""
ACQUIRE = _BUILD.hook(Use.LOCKS, "acquireLocks(res)")
"""A reservation that the build has not used is given back."""


@_LOCK.uses(Use.STANDBY, "_tryWakeUp")
def wake(lock: Any) -> None:
    """Lets the owners in a lock's queue try again."""
    lock._tryWakeUp()


@_LOCK.uses(Use.STANDBY, "_find_waiting")
def place_of(lock: Any, owner: Any) -> int | None:
    """Returns an owner's place in a lock's queue, or None."""
    place: int | None = lock._find_waiting(owner)
    return place
