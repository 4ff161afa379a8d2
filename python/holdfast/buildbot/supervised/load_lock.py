"""Lets one master at a time run ``master.cfg``, which may write files.

The lock's file says how long the last load took, and when the holder began. A master that needs
much longer may hang, and must not keep the others from starting.
"""

from __future__ import annotations

import contextlib
import fcntl
import math
import os
import time
from typing import TYPE_CHECKING

from holdfast.buildbot.supervisor import directory

if TYPE_CHECKING:
    from collections.abc import Iterator

WAIT_MIN_S, WAIT_MAX_S = 10.0, 60.0
"""The bounds of a wait for the lock, in seconds. Between them, it is three times the last load."""
PAUSE_S = 0.05
_WIDTH = 16
_TOOK, _BEGAN = 0, _WIDTH
"""The offsets of the two numbers in the lock's file."""


@contextlib.contextmanager
def held() -> Iterator[None]:
    """Waits for the lock, and holds it. Blocks."""
    directory.make_home()
    lock = os.open(directory.LOAD_LOCK, os.O_RDWR | os.O_CREAT, 0o600)
    with contextlib.ExitStack() as stack:
        stack.callback(os.close, lock)
        # A process that the file has forked shares the lock.
        stack.callback(fcntl.flock, lock, fcntl.LOCK_UN)
        if _take(lock):
            _store(lock, _BEGAN, time.monotonic())
            stack.callback(_store, lock, _BEGAN, math.inf)
        began = time.monotonic()
        yield
        _store(lock, _TOOK, time.monotonic() - began)


def _take(lock: int) -> bool:
    asked = time.monotonic()
    while True:
        with contextlib.suppress(BlockingIOError):
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return True
        time.sleep(PAUSE_S)
        limit_s = min(max(WAIT_MIN_S, 3 * _stored(lock, _TOOK)), WAIT_MAX_S)
        if time.monotonic() >= min(asked, _stored(lock, _BEGAN)) + limit_s:
            return False


def _store(lock: int, offset: int, seconds: float) -> None:
    # On a full disk, the next master only waits longer.
    with contextlib.suppress(OSError):
        os.pwrite(lock, b"%*.1f" % (_WIDTH, seconds), offset)


def _stored(lock: int, offset: int) -> float:
    try:
        return float(os.pread(lock, _WIDTH, offset))
    except ValueError:
        return math.inf
