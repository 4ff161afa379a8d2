"""Closes what a forked child has inherited from its parent.

A server that forks in C, as uWSGI does, runs none of Python's fork hooks. Its workers clean up at
their first call instead.

Invariant: no call depends on a hook. All state of a process is stored under its process id.
"""

from __future__ import annotations

import os
import sys
from typing import Callable

_closers: list[Callable[[], None]] = []


def in_child(close: Callable[[], None]) -> None:
    """Registers a function that closes what other processes have opened. It may run repeatedly."""
    _closers.append(close)


def close_inherited() -> None:
    """Runs the registered functions."""
    for close in _closers:
        close()


if sys.platform != "win32":
    os.register_at_fork(after_in_child=close_inherited)
