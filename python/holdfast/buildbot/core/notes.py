"""The plug-in's lines in Buildbot's log, which are marked ``[holdfast]``."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from twisted.internet.defer import CancelledError
from twisted.logger import Logger

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred
    from twisted.python.failure import Failure

_log = Logger("holdfast")
_MARK = "holdfast"
"""Buildbot's log shows the system of an event, not its namespace."""


def note(text: str) -> None:
    """Logs a line for operators."""
    _log.info("{text}", text=text, log_system=_MARK)


def note_failure(deferred: Deferred[Any], doing: str) -> None:
    """Logs an unexpected error of a Deferred, and consumes it."""

    def noted(failure: Failure) -> None:
        if not isinstance(failure.value, CancelledError):
            _log.failure("while {doing}", failure, doing=doing, log_system=_MARK)

    deferred.addErrback(noted)
