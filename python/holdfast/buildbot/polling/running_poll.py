"""Cancels a poll that hangs."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Callable

from twisted.internet import defer

from holdfast.buildbot.core.notes import note
from holdfast.buildbot.core.outage import PAUSE_S
from holdfast.buildbot.core.timers import steady

if TYPE_CHECKING:
    from buildbot.util.service import ClusteredBuildbotService

LIMITS_MAX = 10
"""A poll is cancelled after this multiple of ``poll_limit``. Until then it may finish a first
clone, which the next poll can use."""


class RunningPoll:
    """One poll.

    ``cancelled`` is called before the poll is cancelled, and must refuse the poll's progress.
    """

    def __init__(self, service: ClusteredBuildbotService, cancelled: Callable[[], None]) -> None:
        self._name = service.name
        self._clock = steady(service.master.reactor)
        self._cancelled = cancelled
        self._began = self._clock.seconds()
        self._polling: defer.Deferred[Any] | None = None
        self._timer: Any = None
        self._is_cancelled = False

    def start(self, function: Callable[[Any], Any], instance: Any) -> defer.Deferred[Any]:
        """Calls the poll's function."""
        self._polling = defer.maybeDeferred(function, instance)
        return self._polling

    def cancel_after(self, seconds: float) -> None:
        """Cancels the poll once it has run for the given time."""
        self.end()
        left = max(0.0, self._began + seconds - self._clock.seconds())
        self._timer = self._clock.callLater(left, self._cancel)

    def end(self) -> None:
        """Clears the cancellation timer."""
        if self._timer is not None and self._timer.active():
            self._timer.cancel()

    def _cancel(self) -> None:
        if not self._is_cancelled:
            took = self._clock.seconds() - self._began
            note(f"{self._name!r}: cancelling its poll after {took:.0f} s")
        self._is_cancelled = True
        self._cancelled()
        # The poller may catch the error, and hang in its next step.
        self._timer = self._clock.callLater(PAUSE_S, self._cancel)
        if self._polling is not None:
            self._polling.cancel()
