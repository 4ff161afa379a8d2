"""Forked child processes for tests."""

from __future__ import annotations

import json
import os
import signal
import tempfile
import traceback
from collections.abc import Callable
from typing import Any

from tests.support.scale import HANG


def in_child(check: Callable[[], object]) -> int:
    """Runs a check in a forked child; returns its wait status, 0 if nothing was raised."""
    return os.waitpid(start_child(check), 0)[1]


def start_child(work: Callable[[], object]) -> int:
    """Forks a child and returns its pid. Its status is 0 unless ``work`` raises or hangs."""
    pid = os.fork()
    if pid == 0:
        # The child inherits the handler for the test's own time limit.
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        signal.alarm(int(HANG))
        try:
            work()
        except BaseException:
            os.write(2, f"in the child: {traceback.format_exc()}".encode())
            os._exit(1)
        os._exit(0)
    return pid


def start_for_result(work: Callable[[], object]) -> Callable[[], Any]:
    """Forks a child; returns a function that waits for the result of ``work``, sent as JSON."""
    result = tempfile.TemporaryFile(buffering=0)  # noqa: SIM115 - `wait` closes it
    pid = start_child(lambda: result.write(json.dumps(work()).encode()))

    def wait() -> Any:
        with result:
            assert os.waitpid(pid, 0)[1] == 0
            result.seek(0)
            return json.load(result)

    return wait
