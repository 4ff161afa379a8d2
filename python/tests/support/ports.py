"""Ports that stay reserved even while no node or proxy is listening on them.

A port is reserved among the test processes of a user by a lock on a file named after it, as in
cluster-tests/src/ports.rs. The kernel drops the lock when the process ends.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import random
import socket
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path

FIRST, END = 7_600, 10_000
"""Above the ports that the guides name. Below those of ``holdfast up --base-port 0``, which takes
no locks, and those that the kernel gives to connections."""


@contextlib.contextmanager
def reserved(offsets: Iterable[int]) -> Iterator[list[int]]:
    """Reserves free ports at these offsets from the first, so that no other test gets them."""
    offsets = list(offsets)
    bases = range(FIRST, END - max(offsets))
    # Random, so that clients of a stopped cluster rarely reach the next one.
    for base in random.SystemRandom().sample(bases, len(bases)):
        ports = [base + offset for offset in offsets]
        with contextlib.ExitStack() as locks:
            if all(_try_to_reserve(port, locks) for port in ports):
                yield ports
                return
    raise AssertionError(f"no {len(offsets)} free ports from {FIRST} to {END}")


def _try_to_reserve(port: int, locks: contextlib.ExitStack) -> bool:
    directory = Path(tempfile.gettempdir(), f"holdfast-test-ports-{os.getuid()}")
    directory.mkdir(exist_ok=True)
    lock = locks.enter_context((directory / str(port)).open("a"))
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        # It does not listen: a copy in a process that is just starting would block the port.
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind(("127.0.0.1", port))
    except OSError:
        return False
    return True
