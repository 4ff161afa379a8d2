"""Records when each change source has last finished a poll, and reports polls that take too long.

The record is the key ``poll`` of an object with the name of the change source::

    {"master": name, "finished_at": seconds, "overdue_since": seconds, "limit": seconds}

Times are Unix times or null, and for display only. ``finished_at`` is the end of the last finished
poll on any master. ``overdue_since`` is the start of a poll that still runs on ``master``.

Records are written in the background, one at a time, so a poll never waits for them. While the
cluster is away, only the newest record of each change source is kept.
"""

from __future__ import annotations

import json
import math
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Callable

from twisted.internet import defer, task

from holdfast.buildbot.core.cluster import BRIEF_S
from holdfast.buildbot.core.notes import note, note_failure
from holdfast.buildbot.core.timers import steady
from holdfast.errors import HoldfastError

if TYPE_CHECKING:
    from collections.abc import Awaitable

    from holdfast.buildbot.core.cluster import Cluster

CLASS_NAME = "holdfast.buildbot.Poll"
KEY = "poll"
LIMIT_S = 600.0
"""The time after which a poll is reported if the site has set no limit, in seconds."""
PERIOD_S = 10.0
"""The shortest time between two records of a change source that only update ``finished_at``."""
GAP_S = 0.05
"""Pause after each record, in seconds: a master writes at most 20 a second."""


@dataclass
class _Times:
    """What this master knows about the polls of one change source."""

    service: Any
    finished_at: float | None = None
    is_news: bool = False
    """Whether ``finished_at`` is still unwritten. Once written, the stored value may be newer."""
    overdue: list[float] = field(default_factory=list)
    """The start times of overdue polls that are still running."""
    written_at: float = -math.inf
    object_id: int | None = None


class PollTimes:
    """Times the polls of one master.

    Args:
        cluster: stores the records.
        limit: the site's ``poll_limit`` in seconds, or None.
    """

    def __init__(self, cluster: Cluster, limit: float | None) -> None:
        self._cluster = cluster
        self._reactor = cluster.reactor
        self._clock = steady(cluster.reactor)
        self._is_enforced = limit is not None
        self.limit = LIMIT_S if limit is None else limit
        """The time after which a poll is overdue, in seconds."""
        self._times: dict[str, _Times] = {}
        self._due: dict[str, float] = {}
        """When to write the records that have changed, by change source."""
        self._writing: defer.Deferred[None] | None = None
        self._is_in_trouble = False
        self._is_stopped = False

    async def timed(
        self, service: Any, poll: Callable[[], Awaitable[None]], overdue: Callable[[], None]
    ) -> None:
        """Runs a poll of a change source, and raises what it raises.

        ``overdue`` is called once if the poll runs longer than a limit that the site has set. Such
        a poll does not count as finished, nor does one that raises.
        """
        began = self._reactor.seconds()
        alarm = self._clock.callLater(self.limit, self._report, service, began, overdue)
        try:
            await poll()
            if alarm.active() or not self._is_enforced:
                times = self._of(service)
                times.finished_at, times.is_news = self._reactor.seconds(), True
                self._write_at(service.name, times.written_at + PERIOD_S)
        finally:
            if alarm.active():
                alarm.cancel()
            elif not self._is_stopped:
                took = self._reactor.seconds() - began
                note(f"{service.name!r}: the overdue poll has ended after {took:.0f} s")
                self._of(service).overdue.remove(began)
                self._write_at(service.name, -math.inf)

    def activated(self, service: Any) -> None:
        """Records this master as the owner, which clears the warning about an earlier poll."""
        self._of(service)
        self._write_at(service.name, -math.inf)

    def stop(self) -> None:
        """Stops writing and reporting. Running polls are not affected."""
        self._is_stopped = True
        if self._writing is not None:
            self._writing.cancel()

    def _of(self, service: Any) -> _Times:
        times = self._times.setdefault(service.name, _Times(service))
        times.service = service
        return times

    def _report(self, service: Any, began: float, overdue: Callable[[], None]) -> None:
        if self._is_stopped:
            return
        self._of(service).overdue.append(began)
        self._write_at(service.name, -math.inf)
        what = f"{service.name!r}: a poll has been running for more than {self.limit:g} s"
        if self._is_enforced:
            note(f"{what} (poll_limit); another master may take the change source")
            overdue()
        else:
            note(f"{what}; set poll_limit to hand such a change source to another master")

    def _write_at(self, source: str, when: float) -> None:
        when = max(when, self._clock.seconds())
        self._due[source] = min(when, self._due.get(source, when))
        if not self._is_stopped and (self._writing is None or self._writing.called):
            self._writing = defer.Deferred.fromCoroutine(self._write_all())
            note_failure(self._writing, "recording the times of polls")

    async def _write_all(self) -> None:
        while self._due:
            source = min(self._due, key=self._due.__getitem__)
            wait = self._due[source] - self._clock.seconds()
            if wait > 0:
                # Cap the delay, because an urgent record may arrive meanwhile.
                await task.deferLater(self._clock, min(wait, BRIEF_S / 2))
                continue
            del self._due[source]
            is_written = await self._write(source, self._times[source])
            if not is_written:
                self._due.setdefault(source, self._clock.seconds())
            await task.deferLater(self._clock, GAP_S if is_written else BRIEF_S)

    async def _write(self, source: str, times: _Times) -> bool:
        times.written_at = self._clock.seconds()
        cluster = self._cluster
        try:
            if times.object_id is None:
                times.object_id = await cluster.find_object_id(source, CLASS_NAME)
            found = await cluster.get_value(times.object_id, KEY)
            record = self._merged(times, _decoded(found.value) if found else {})
            if record is None:
                times.is_news = False
                return True
            revision = found.mod_revision if found else 0
            value = json.dumps(record).encode()
            written = await cluster.replace_value(times.object_id, KEY, value, revision)
        except HoldfastError as error:
            # Another cluster may have replaced this one.
            times.object_id = None
            if not self._is_in_trouble:
                note(f"the times of polls are not recorded, retrying: {error}")
            self._is_in_trouble = True
            return False
        self._is_in_trouble = False
        if written.written and record["finished_at"] == times.finished_at:
            times.is_news = False
        return written.written

    def _merged(self, times: _Times, stored: dict[str, Any]) -> dict[str, Any] | None:
        """Returns the record to write, or None if another master's record is more recent."""
        me = self._cluster.master_name
        overdue_since = min(times.overdue, default=None)
        finished_at = stored.get("finished_at")
        if stored.get("master", me) != me and not times.service.active:
            theirs = max(finished_at or 0, stored.get("overdue_since") or 0)
            if theirs >= (overdue_since or times.finished_at or 0):
                return None
        if times.finished_at is not None and (times.is_news or finished_at is None):
            finished_at = times.finished_at
        return {
            "master": me,
            "finished_at": finished_at,
            "overdue_since": overdue_since,
            "limit": self.limit,
        }


def _decoded(text: bytes) -> dict[str, Any]:
    """Decodes a stored record. A malformed one is returned as empty, so that it is replaced."""
    try:
        record = json.loads(text)
    except ValueError:
        return {}
    is_valid = isinstance(record, dict) and all(
        isinstance(record.get(key) or 0, (int, float)) for key in ("finished_at", "overdue_since")
    )
    return record if is_valid else {}
