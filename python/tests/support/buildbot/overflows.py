"""Fails each test during which a master logs a ``RecursionError``.

Twisted logs such an error and goes on, so a test could pass beside a lock that stays taken.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path

import pytest
from twisted.logger import LogEvent, globalLogPublisher

LOGS = ("twistd.log", ".holdfast/standby.log", ".holdfast/stderr.log")
_checked: dict[Path, int] = {}
"""How many bytes of each log were read."""


def watch(directory: Path) -> None:
    """Adds the logs in a master's directory to the check."""
    for name in LOGS:
        _checked.setdefault(directory / name, 0)


def new_overflows() -> Iterator[str]:
    """Yields the logs that have got such an error since the last call."""
    for path, checked in list(_checked.items()):
        with contextlib.suppress(FileNotFoundError, NotADirectoryError), path.open("rb") as log:
            is_rotated = path.stat().st_size < checked
            log.seek(0 if is_rotated else checked)
            if b"RecursionError" in log.read():
                yield str(path)
            _checked[path] = log.tell()


@pytest.fixture(autouse=True)
def _no_overflow() -> Iterator[None]:
    in_process = []

    def observe(event: LogEvent) -> None:
        failure = event.get("log_failure") or event.get("failure")
        if failure is not None and failure.type is RecursionError:
            in_process.append(failure)

    globalLogPublisher.addObserver(observe)
    yield
    globalLogPublisher.removeObserver(observe)
    assert [*in_process, *new_overflows()] == [], "a master's stack has overflowed"
