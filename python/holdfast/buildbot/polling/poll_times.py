"""Records when each change source has last finished a poll, and reports polls that hang or fail.

The record is the key ``poll`` of an object with the name of the change source::

    {"master": name, "finished_at": seconds, "overdue_since": seconds, "limit": seconds}

Times are Unix times or null, and for display only. ``finished_at`` is the end of the last finished
poll on any master. ``overdue_since`` is the start of a poll that still runs on ``master``.
While polls fail, the record also has ``failures``, their number on all masters since
``finished_at``, and the last ``error``. That quotes no message, which might contain a password.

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
from holdfast.buildbot.core.logins import without_logins
from holdfast.buildbot.core.notes import note, note_failure
from holdfast.buildbot.core.outage import is_sites_error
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
FAILURES_MAX = 3
"""After this many failed polls in a row, operators are warned and another master may try."""
HAND_OVER_S = 300.0
"""A master gives up a failing source at most this often, in seconds: the forge may be down."""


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
    object_name: str = ""
    object_id: int | None = None
    failures: int = 0
    """The polls that have failed on this master since its last success or handover."""
    unwritten_failures: int = 0
    error: str = ""
    handed_over_at: float = -math.inf


class PollTimes:
    """Times the polls of one master.

    Args:
        cluster: stores the records.
        limit: the site's ``poll_limit`` in seconds, or None.
        name_of: returns the name in the cluster under which a change source is claimed.
    """

    def __init__(
        self, cluster: Cluster, limit: float | None, name_of: Callable[[str], str] = without_logins
    ) -> None:
        self._name_of = name_of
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
        self, service: Any, poll: Callable[[], Awaitable[str | None]], overdue: Callable[[], None]
    ) -> None:
        """Runs a poll of a change source, and raises what it raises.

        ``poll`` returns the cause if it has failed without an exception.
        ``overdue`` is called once if the poll runs longer than a limit that the site has set. Such
        a poll does not count as finished, nor does one that raises.
        """
        began = self._reactor.seconds()
        alarm = self._clock.callLater(self.limit, self._report, service, began, overdue)
        try:
            failure = await poll()
        except Exception as error:
            if (cause := failure_of(error)) is not None:
                self._failed(service, cause)
            raise
        else:
            if failure is not None or alarm.active() or not self._is_enforced:
                self.ended(service, failure)
        finally:
            if alarm.active():
                alarm.cancel()
            elif not self._is_stopped:
                took = self._reactor.seconds() - began
                note(f"{service.name!r}: the overdue poll has ended after {took:.0f} s")
                self._of(service).overdue.remove(began)
                self._write_at(service.name, -math.inf)

    def ended(self, service: Any, failure: str | None) -> None:
        """Records the end of a poll, with the cause if it has failed."""
        if failure is None:
            self._finished(service)
        else:
            self._failed(service, failure)

    def should_move(self, service: Any) -> bool:
        """Whether the polls keep failing here, and it is time for another master to try."""
        times = self._of(service)
        is_due = self._clock.seconds() >= times.handed_over_at + HAND_OVER_S
        return times.failures >= FAILURES_MAX and is_due

    def moving(self, service: Any) -> None:
        """Records that this master gives up the source because of :meth:`should_move`."""
        note(f"{service.name!r} is given up, so that another master tries to poll")
        times = self._of(service)
        times.failures, times.handed_over_at = 0, self._clock.seconds()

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

    def _finished(self, service: Any) -> None:
        times = self._of(service)
        has_recovered = times.failures >= FAILURES_MAX
        if has_recovered:
            note(f"{service.name!r}: polling works again")
        times.finished_at, times.is_news = self._reactor.seconds(), True
        times.failures = times.unwritten_failures = 0
        self._write_at(service.name, -math.inf if has_recovered else times.written_at + PERIOD_S)

    def _failed(self, service: Any, cause: str) -> None:
        times = self._of(service)
        times.failures += 1
        times.unwritten_failures += 1
        times.error = f"{self._cluster.master_name}: {cause}"
        is_news = times.failures == FAILURES_MAX
        if is_news:
            note(f"warning: the last {FAILURES_MAX} polls of {service.name!r} have failed: {cause}")
        self._write_at(service.name, -math.inf if is_news else times.written_at + PERIOD_S)

    def _report(self, service: Any, began: float, overdue: Callable[[], None]) -> None:
        if self._is_stopped:
            return
        self._of(service).overdue.append(began)
        self._write_at(service.name, -math.inf)
        what = f"{service.name!r}: a poll has been running for more than {self.limit:g} s"
        if self._is_enforced:
            note(f"{what} (poll_limit), and is given up")
            overdue()
        else:
            note(what)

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
        cluster, name = self._cluster, self._name_of(source)
        try:
            if times.object_id is None or times.object_name != name:
                times.object_id = await cluster.find_object_id(name, CLASS_NAME)
                times.object_name = name
            found = await cluster.get_value(times.object_id, KEY)
            record = self._merged(times, _decoded(found.value) if found else {})
            if record is None:
                times.is_news, times.unwritten_failures = False, 0
                return True
            finished_at, counted = times.finished_at, times.unwritten_failures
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
        if written.written and finished_at == times.finished_at:
            times.is_news = False
            times.unwritten_failures -= counted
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
        record = {
            "master": me,
            "finished_at": finished_at,
            "overdue_since": overdue_since,
            "limit": self.limit,
        }
        earlier = 0 if times.is_news else stored.get("failures") or 0
        if failures := earlier + times.unwritten_failures:
            error = times.error if times.unwritten_failures else stored.get("error")
            record.update(failures=failures, error=error)
        return record


def failure_of(error: BaseException | None) -> str | None:
    """Describes the error of a poll. None if the plugin or the database has ended the poll."""
    if not is_sites_error(error) or isinstance(error, (HoldfastError, defer.CancelledError)):
        return None
    return f"the poll raised {type(error).__name__}"


def _decoded(text: bytes) -> dict[str, Any]:
    """Decodes a stored record. A malformed one is returned as empty, so that it is replaced."""
    try:
        record = json.loads(text)
    except ValueError:
        return {}
    is_valid = isinstance(record, dict) and all(
        isinstance(record.get(key) or 0, (int, float))
        for key in ("finished_at", "overdue_since", "failures")
    )
    return record if is_valid else {}
