"""Children that a test forks."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable

from tests.support.scale import HANG


def in_child(check: Callable[[], object]) -> int:
    """The wait status of a forked child that runs a check: 0 if that raised nothing."""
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
    """Has this child killed after ``HANG``, so that it does not hang its test."""
    # The handler of the test's own limit is inherited.
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    signal.alarm(int(HANG))
