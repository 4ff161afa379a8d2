"""The master's configuration, start and stop, and the clean-up after it."""

from __future__ import annotations

from typing import Any

from holdfast.buildbot.adapter.parts import Part, Use

_MASTER = Part("buildbot.master:BuildMaster")
_MASTERS = Part("buildbot.data.masters:Master")
_REQUESTS = Part("buildbot.db.buildrequests:BuildRequestsConnectorComponent")

_MASTER.uses(Use.ALWAYS, "initLock change_svc scheduler_manager")
_MASTER.uses(Use.SEPARATE | Use.STANDBY, "masterHeartbeatService")
_MASTER.uses(Use.STANDBY, "reconfig_active")

LOAD = Part("buildbot.config.master:FileLoader").hook(Use.SHARED, "loadConfig()")
"""Refuses a reconfiguration before its first change."""
LOAD_SERVICES = Part("buildbot.config.master:MasterConfig").hook(
    Use.ALWAYS, "load_services(filename, config_dict)"
)
"""A service cannot see the rest of the configuration when it is checked."""
APPLY = _MASTER.hook(Use.SHARED, "reconfigServiceWithBuildbotConfig(new_config)")
"""Other masters learn of new schedulers before they run."""
RECONFIGURE = _MASTER.hook(Use.STANDBY | Use.SUPERVISED, "doReconfig()")
"""A standby follows each reconfiguration, and a hung reconfiguration must not keep the role."""
TERMINATE = _MASTER.hook(Use.ALWAYS, "disownServiceParent()")
"""The handler of SIGTERM calls this in the context of the code that it interrupts."""
STOP = _MASTER.hook(Use.SHARED, "stopService()")
"""A master hands over before it stops."""
BEAT = _MASTERS.hook(Use.SHARED, "masterActive(name, masterid)")
"""Buildbot's heartbeat stops permanently at its first error."""
EXPIRE = _MASTERS.hook(Use.SHARED, "expireMasters(forceHouseKeeping)")
"""Buildbot would clean up after a master without fencing it."""
CLEAN_UP = _MASTERS.hook(Use.SHARED, "masterStopped(name, masterid)")
"""Buildbot's clean-up leaves requests claimed, and cannot be repeated."""


@_MASTERS.uses(Use.ALWAYS, "_masterDeactivatedHousekeeping")
async def end_builds_of(master: Any, masterid: int, name: str) -> None:
    """Ends a master's builds with RETRY. Also frees all requests of the master that runs this."""
    await master.data.rtypes.master._masterDeactivatedHousekeeping(masterid, name)


@_REQUESTS.uses(Use.ALWAYS, "_unclaim_buildrequests_for_master")
async def free_requests_of(master: Any, masterid: int, requests: list[int]) -> None:
    """Deletes claims of any master. Buildbot's public method deletes only the caller's."""
    await master.db.buildrequests._unclaim_buildrequests_for_master(requests, masterid)
