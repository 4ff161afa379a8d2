"""Tells a master that is slow from one that is stopped or hung. It has no clock and does no IO.

Stock Buildbot lets a step work inside the master for as long as it takes, and a kill would only
make the next master begin that step again.
"""

from __future__ import annotations

from dataclasses import dataclass

from holdfast.buildbot.supervisor import wire
from holdfast.buildbot.supervisor.wire import Report

STOPPED_S = 20.0
"""A master is killed when its process has been stopped for this long, in seconds."""
SLOW_S = 60.0
"""After this time without a pulse, ``status`` warns and the log gets the stack, in seconds."""


@dataclass
class HangDetector:
    """How long one master has been in each state, in seconds."""

    silent_s: float = 0.0
    """The time since the master's last report."""
    blocked_s: float = 0.0
    """The time since the reactor of a started master last ran."""
    stopped_s: float = 0.0
    starting_s: float = 0.0
    """The duration of the master's start, without its waits for others."""
    stalled_s: float = 0.0
    """The time since a starting master last logged a line."""
    running_s: float = 0.0
    """The time since the master finished its start."""
    lingering_s: float = 0.0
    """The time for which the master could have exited, but has not."""
    leaving_s: float = 0.0
    """The time since the last signal that asked the master to end."""

    @property
    def is_responsive(self) -> bool:
        """Whether the master could take the role now, as far as is known."""
        return self.stopped_s < wire.REPORT_S and self.blocked_s < SLOW_S

    def heard(self, before: Report, report: Report) -> None:
        """Records a report."""
        self.silent_s = self.stopped_s = 0.0
        if report.pulse != before.pulse:
            self.blocked_s = 0.0
        if report.last_line != before.last_line:
            self.stalled_s = 0.0

    def passed(self, seconds: float, report: Report, *, is_stopped: bool, is_done: bool) -> None:
        """Records some time in one state."""
        self.silent_s += seconds
        self.stopped_s = self.stopped_s + seconds if is_stopped else 0.0
        self.lingering_s = self.lingering_s + seconds if is_done else 0.0
        if report.role != wire.STARTING:
            self.running_s += seconds
            self.blocked_s += seconds
        else:
            self.starting_s += 0.0 if report.is_waiting else seconds
            self.stalled_s += seconds

    def verdict(self, report: Report) -> str | None:
        """Returns why the master must be killed, or None."""
        limit_s = report.watchdog_s or float("inf")
        if self.stopped_s >= STOPPED_S:
            return f"its process has been stopped for {STOPPED_S:g} s"
        if report.is_hung or self.blocked_s > limit_s + wire.REPORT_S:
            return "its reactor is blocked, and the time of watchdog has passed"
        if self.lingering_s > limit_s:
            return "it has no work left, and has not exited within the time of watchdog"
        return None
