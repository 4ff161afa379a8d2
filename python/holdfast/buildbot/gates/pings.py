"""Ends a stopping master's builds that wait for a hung worker's ping.

Those builds have run no step yet.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from holdfast.buildbot import adapter
from holdfast.buildbot.core.notes import note
from holdfast.buildbot.core.timers import steady
from holdfast.buildbot.gates.builds import running_builds

if TYPE_CHECKING:
    from buildbot.master import BuildMaster

ANSWER_S = 10.0
"""How long a drain waits for the answer to a ping, in seconds.

The time must be long enough that no healthy build is retried.
"""


class Pings:
    """The unanswered pings during one clean stop."""

    def __init__(self, master: BuildMaster) -> None:
        self._master = master
        self._since: dict[object, float] = {}

    def abort(self, after_s: float = ANSWER_S) -> None:
        """Aborts the pings that an earlier call saw at least the given time ago."""
        now = steady(self._master.reactor).seconds()
        builds = {adapter.builds.ping_of(one): one for one in running_builds(self._master)}
        self._since = {ping: self._since.get(ping, now) for ping in builds if ping is not None}
        for ping, since in self._since.items():
            if now - since >= after_s:
                note(f"retrying a build on {builds[ping].workername!r}, which has not answered")
                adapter.builds.abort_ping(builds[ping])
