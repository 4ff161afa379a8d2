"""Makes files and directories survive a power cut."""

from __future__ import annotations

import errno
import os
import sys
from pathlib import Path

if sys.platform != "win32":
    import fcntl

_UNSUPPORTED = (errno.ENOTSUP, errno.EINVAL, errno.ENOTTY)


def sync(descriptor: int) -> None:
    """Returns when a file is on the disk itself.

    On macOS, ``fsync`` leaves the data in the drive's cache. ``F_FULLFSYNC`` flushes that cache,
    also for the files that were synced before (``fcntl(2)``). Some network file systems lack it.
    """
    if sys.platform != "win32" and hasattr(fcntl, "F_FULLFSYNC"):
        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
        except OSError as error:
            if error.errno not in _UNSUPPORTED:
                raise
        else:
            return
    os.fsync(descriptor)


def sync_directory(path: Path) -> None:
    """Returns when the names in a directory are on the disk. Windows has no such call."""
    if sys.platform != "win32":
        directory = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            sync(directory)
        finally:
            os.close(directory)
