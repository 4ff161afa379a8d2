"""Lets several masters write and rotate the same logs, and keeps a standby out of ``twistd.log``.

``buildbot reconfig`` reads that log, and takes the first line that looks like a result.
"""

from __future__ import annotations

import contextlib
import fcntl
import functools
import os
from typing import TYPE_CHECKING, Any, Callable

from twisted import logger
from twisted.python import log as legacy
from twisted.python.logfile import BaseLogFile, LogFile
from zope.interface import provider

from holdfast.buildbot import adapter
from holdfast.buildbot.supervisor import directory

if TYPE_CHECKING:
    from holdfast.buildbot.adapter.patches import Patches

Event = dict[str, Any]

STANDBY_LOGS_KEPT = 2
BOUNDS = {"rotateLength": 10_000_000, "maxRotatedFiles": 10}
"""The rotation limits for a ``twistd.log`` that only repeats standard output.

They are those of ``buildbot create-master``.
"""


def share(patches: Patches) -> None:
    """Makes all of Twisted's log files safe for several writers."""
    patches.wrap(BaseLogFile, adapter.supervised.OPEN_LOG, _open)
    patches.wrap(BaseLogFile, adapter.supervised.WRITE_LOG, _write)


def route(
    application: Any,
    is_main: Callable[[], bool],
    see: Callable[[Event], None],
    *,
    is_foreground: bool,
) -> None:
    """Sends each event to the site's own observer if ``is_main``, or else to the standby's log."""
    own: Any = application.getComponent(logger.ILogObserver) or application.getComponent(
        legacy.ILogObserver
    )
    if own is None:
        file = _observer_of(str(directory.log()), **(BOUNDS if is_foreground else {}))
        own = functools.partial(_print_and_pass, file)
    elif not logger.ILogObserver.providedBy(own):
        own = logger.LegacyLogObserverWrapper(own)
    directory.make_home()
    aside = _observer_of(str(directory.STANDBY_LOG), maxRotatedFiles=STANDBY_LOGS_KEPT)

    @provider(logger.ILogObserver)
    def observe(event: Event) -> None:
        see(event)
        (own if is_main() else aside)(event)

    application.setComponent(logger.ILogObserver, observe)


def _print_and_pass(observe: Callable[[Event], None], event: Event) -> None:
    # Not ``sys.stdout``, which twistd leads into the log. A daemon's goes nowhere.
    with contextlib.suppress(OSError), open(1, "wb", closefd=False) as output:
        output.write((logger.formatEventAsClassicLogText(event) or "").encode(errors="replace"))
    observe(event)


def _observer_of(path: str, **options: Any) -> Any:
    return logger.textFileLogObserver(LogFile.fromFullPath(path, **options))  # type: ignore[no-untyped-call]


def _open(_open_alone: Any, log: Any) -> None:
    """Uses the path only once, because another master may rename the file at any time."""
    mode = 0o666 if log.defaultMode is None else log.defaultMode
    file = os.fdopen(os.open(log.path, os.O_RDWR | os.O_CREAT, mode), "rb+", 0)
    file.seek(0, os.SEEK_END)
    if log.defaultMode is not None:
        # The file may be /dev/null, or belong to another user.
        with contextlib.suppress(OSError):
            os.fchmod(file.fileno(), mode)
    adapter.supervised.give_file(log, file)


def _write(_write_alone: Any, log: Any, data: str | bytes) -> None:
    """Writes without waiting for other writers.

    A line that is written during a rotation goes to the renamed file.
    """
    _catch_up(log)
    if log.shouldRotate():
        with contextlib.suppress(BlockingIOError, FileNotFoundError), open(log.path, "rb") as turn:
            fcntl.flock(turn, fcntl.LOCK_EX | fcntl.LOCK_NB)
            _catch_up(log)
            # The lock of a file that was rotated meanwhile excludes nobody.
            is_turn = os.path.samestat(os.fstat(turn.fileno()), os.stat(log.path))
            if is_turn and log.shouldRotate():
                log.rotate()
    file = adapter.supervised.file_of(log)
    fcntl.fcntl(file, fcntl.F_SETFL, os.O_APPEND)
    file.write(data.encode() if isinstance(data, str) else data)


def _catch_up(log: Any) -> None:
    """Follows the writes and rotations of the other masters."""
    opened = os.fstat(adapter.supervised.file_of(log).fileno())
    try:
        is_current = os.path.samestat(opened, os.stat(log.path))
    except FileNotFoundError:
        is_current = False
    if is_current:
        log.size = opened.st_size
    # While a deploy has deleted its folder, Twisted would close the log for good.
    elif os.path.isdir(log.directory):
        log.reopen()
