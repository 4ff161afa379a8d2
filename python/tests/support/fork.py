"""Forked child processes for tests."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable

from tests.support.scale import HANG


def in_child(check: Callable[[], object]) -> int:
    """Runs a check in a forked child; returns its wait status, 0 if nothing was raised."""
    pid = os.fork()
    if pid == 0:
        end_if_it_hangs()
        try:
            check()
        except BaseException as error:
            os.write(2, f"in the child: {error!r}\n".encode())
            os._exit(1)
        os._exit(0)
    return os.waitpid(pid, 0)[1]


def end_if_it_hangs() -> None:
    """Kills this child after ``HANG``, so that it cannot hang its test."""
    # The child inherits the handler for the test's own time limit.
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    signal.alarm(int(HANG))
