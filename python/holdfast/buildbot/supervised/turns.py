"""Lets one master at a time run ``master.cfg``, which may write files.

The lock's file says how long the last load took. A master that needs much longer may hang, and
must not keep the others from starting.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import time
from typing import TYPE_CHECKING

from holdfast.buildbot.supervisor import directory

if TYPE_CHECKING:
    from collections.abc import Iterator

WAIT_MIN_S, WAIT_MAX_S = 10.0, 60.0
"""The bounds of a wait, in seconds. Between them, it is three times the last load."""
PAUSE_S = 0.05


@contextlib.contextmanager
def turn() -> Iterator[None]:
    """Waits for the lock, and holds it. Blocks."""
    directory.make_home()
    lock = os.open(directory.LOAD_LOCK, os.O_RDWR | os.O_CREAT, 0o600)
    try:
        for _ in range(round(_wait_s(lock) / PAUSE_S)):
            with contextlib.suppress(BlockingIOError):
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                break
            time.sleep(PAUSE_S)
        began = time.monotonic()
        yield
        # On a full disk, the next master only waits longer.
        with contextlib.suppress(OSError):
            os.pwrite(lock, b"%12.1f" % (time.monotonic() - began), 0)
    finally:
        # A process that the file has forked shares the lock.
        fcntl.flock(lock, fcntl.LOCK_UN)
        os.close(lock)


def _wait_s(lock: int) -> float:
    try:
        return min(max(WAIT_MIN_S, 3 * float(os.pread(lock, 12, 0))), WAIT_MAX_S)
    except ValueError:
        return WAIT_MAX_S
