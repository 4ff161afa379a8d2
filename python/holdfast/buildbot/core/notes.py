"""The plugin's lines in Buildbot's log, which are marked ``[holdfast]``."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from twisted.internet.defer import CancelledError
from twisted.logger import Logger
from twisted.python.failure import Failure

from holdfast.buildbot.core.logins import without_logins
from holdfast.buildbot.core.outage import cause_of, is_outage

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred

_log = Logger("holdfast")
_MARK = "holdfast"
"""Buildbot's log shows the system of an event, not its namespace."""


def note(text: str) -> None:
    """Logs a line for operators."""
    _log.info("{text}", text=without_logins(text), log_system=_MARK)


def note_error(error: BaseException, doing: str) -> None:
    """Logs an error of the site's code, always with its traceback."""
    doing = without_logins(doing)
    _log.failure("while {doing}", Failure(error), doing=doing, log_system=_MARK)  # type: ignore[no-untyped-call]


def note_failure(deferred: Deferred[Any], doing: str) -> None:
    """Logs an unexpected error of a Deferred, and consumes it. An outage takes one line."""

    def noted(failure: Failure) -> None:
        if failure.value is not None and is_outage(failure.value):
            note(f"the database has failed while {doing}: {cause_of(failure.value)}")
        elif not isinstance(failure.value, CancelledError):
            _log.failure("while {doing}", failure, doing=without_logins(doing), log_system=_MARK)

    deferred.addErrback(noted)
