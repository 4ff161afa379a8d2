"""Decides how a handover waits for starting latent instances, which would log in at the heir.

At first no further instance starts, so that there is soon a moment when none is starting. But an
instance may never log in. So other instances may start again after a while, and after a time limit
the drain begins anyway. The builds that still wait have run no step, and are retried.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from buildbot.process.results import RETRY

from holdfast.buildbot import adapter
from holdfast.buildbot.core.notes import note_failure
from holdfast.buildbot.core.timers import steady
from holdfast.buildbot.gates import latent
from holdfast.buildbot.gates.builds import running_builds

if TYPE_CHECKING:
    from buildbot.master import BuildMaster

HOLD_S = 15.0
"""How long no instance starts, at the beginning of the wait and before its limit, in seconds."""
LIMIT_S = 300.0
"""The longest wait, in seconds.

It is enough for a cloud to boot a machine, and less than the timeout of a unit's reload.
"""


class Logins:
    """One master's wait for its starting latent instances."""

    def __init__(self, master: BuildMaster) -> None:
        self._master = master
        self._clock = steady(master.reactor)
        self._since: float | None = None

    def follow(self, *, is_due: bool) -> None:
        """Records whether nothing else keeps this master from handing over."""
        if not is_due:
            self._since = None
        elif self._since is None:
            self._since = self._clock.seconds()

    @property
    def lets_instances_start(self) -> bool:
        """Whether the active master may start a further instance."""
        return self._since is None or HOLD_S <= self._waited_s < LIMIT_S - HOLD_S

    @property
    def is_over(self) -> bool:
        """Whether the drain may begin."""
        return self._waited_s >= LIMIT_S or not self._builds()

    def warnings(self) -> list[str]:
        """Says what the handover waits for."""
        if self._since is None or not (builds := self._builds()):
            return []
        name = builds[0].workerforbuilder.worker.name
        return [f"the hand-over waits up to {LIMIT_S:g} s for the latent worker {name!r} to log in"]

    def give_up(self) -> None:
        """Retries the waiting builds of a draining master. Buildbot stops their instances."""
        for build in self._builds():
            if adapter.builds.waits_for_instance(build) and not build.stopped:
                stopping = build.stopBuild("its worker has not logged in before a hand-over", RETRY)
                note_failure(stopping, "retrying a build that waits for its worker")

    @property
    def _waited_s(self) -> float:
        return 0.0 if self._since is None else self._clock.seconds() - self._since

    def _builds(self) -> list[Any]:
        builds = running_builds(self._master)
        return [one for one in builds if latent.needs_login(one.workerforbuilder.worker)]
