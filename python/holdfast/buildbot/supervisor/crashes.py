"""Remembers what the masters were building when they crashed, and names the likely cause."""

from __future__ import annotations

from collections import Counter, deque
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable

    from holdfast.buildbot.supervisor.wire import Report

CRASHES_MIN = 3
"""A request that was running at this many crashes may be their cause."""
CRASHES_MAX = 100
"""How many crashes are remembered."""
SHOWN_S = 600.0
"""How long the warning outlasts its requests' last build, in seconds. A retry may have to wait."""
NAMED_MAX = 10
"""How many requests the warning names."""


class Crashes:
    """The masters that have ended unexpectedly, or were killed because they hung."""

    def __init__(self) -> None:
        self._running: deque[dict[str, str]] = deque(maxlen=CRASHES_MAX)
        self._suspects: list[str] = []
        self._quiet_s = 0.0
        self._warning: str | None = None

    @property
    def warning(self) -> str | None:
        """Names the requests that were running at the most crashes."""
        return self._warning if self._quiet_s < SHOWN_S else None

    def add(self, last: Report) -> None:
        """Counts a crash, given the master's last report."""
        self._running.append(last.requests)
        counts = Counter(one for each in self._running for one in each if one in last.requests)
        if (most := max(counts.values(), default=0)) < CRASHES_MIN:
            return
        self._suspects, self._quiet_s = [one for one in counts if counts[one] == most], 0.0
        names = [f"request {one} of {last.requests[one]!r}" for one in self._suspects]
        more = f" and {len(names) - NAMED_MAX:,} more" if names[NAMED_MAX:] else ""
        self._warning = (
            f"a master was lost {most} times, each time while running "
            f"{', '.join(names[:NAMED_MAX])}{more}. Cancel the request that causes this"
        )

    def passed(self, seconds: float, reports: Iterable[Report]) -> None:
        """Counts the time in which no suspect request runs."""
        is_running = any(one in report.requests for report in reports for one in self._suspects)
        self._quiet_s = 0.0 if is_running else self._quiet_s + seconds
