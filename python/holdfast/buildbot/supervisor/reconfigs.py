"""Passes reconfigurations to the masters, and knows which files were deployed.

The active master reconfigures first, and the others follow if it has succeeded.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from holdfast.buildbot.supervisor.wire import (
    ACTIVE,
    DRAINING,
    STANDBY,
    STARTING,
    Failure,
)

if TYPE_CHECKING:
    from collections.abc import Sequence

    from holdfast.buildbot.supervisor.twin import Twin


class Reconfigs:
    """The reconfigurations of one site, numbered from 1."""

    def __init__(self) -> None:
        self.asked = self.done = 0
        self.failure: Failure | None = None
        """Why the last reconfiguration has failed."""
        self.deployed: dict[str, str] = {}
        """The files of the last successful start, restart or reconfiguration. Empty until a master
        of the newest generation has loaded them."""
        self._updates: dict[Twin, int] = {}
        """The successful reconfigurations of each master that the others were told of."""
        self._running: tuple[Twin, int] | None = None
        """The master that reconfigures, and the newest request that it serves."""

    def ask(self) -> int:
        """Asks for a reconfiguration, and returns its number."""
        self.asked += 1
        return self.asked

    def restarted(self, twin: Twin) -> None:
        """Records the first master of a new generation."""
        self.deployed, self.failure = twin.report.files, None

    def follow(self, twins: Sequence[Twin], generation: int) -> None:
        """Passes on what a master has loaded. ``generation`` is the newest started generation."""
        for twin in twins:
            has_updated = twin.report.updates > self._updates.get(twin, 0)
            if has_updated and twin.role == DRAINING:
                # One of its builds has asked for that, and has meant the site.
                self.ask()
            elif has_updated and twin.role == ACTIVE:
                self.failure = None
                # Before a queued restart, the active master has older modules than were deployed.
                self.deployed = twin.report.files if twin.generation == generation else {}
                for other in (one for one in twins if one.role in (STARTING, STANDBY)):
                    other.order(reconfig=other.orders.reconfig + 1)
        self._updates = {twin: twin.report.updates for twin in twins}
        if not self.deployed:
            current = (one for one in twins if one.generation == generation and one.has_loaded)
            self.deployed = next((one.report.files for one in current), {})

    def pass_to(self, active: Twin, twins: Sequence[Twin]) -> None:
        """Takes the active master's result, and gives it the next request."""
        if self._running is not None and self._running[0] is active:
            if not active.has_loaded:
                return
            self.done = self._running[1]
            if active.report.errors:
                self.failure = active.failure("the reconfiguration has failed")
        self._running = None
        if self.done == self.asked:
            return
        staying = (one for one in twins if one is active or not one.is_leaving)
        if all(one.reconfigs_before == self.asked for one in staying):
            # They have read the files after the request.
            self.done = self.asked
        else:
            self._running = (active, self.asked)
            active.order(reconfig=active.orders.reconfig + 1)
