"""Ends a master's process without waiting for its reactor or its threads."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path
from typing import Any, NoReturn


def end_process(master: Any, code: int) -> NoReturn:
    """Exits at once, from any thread."""
    # twistd refuses to start if the pid in this file is in use, as it may be in a container.
    pid_file = Path(master.basedir, "twistd.pid")
    with contextlib.suppress(OSError):
        if pid_file.read_bytes().strip() == b"%d" % os.getpid():
            pid_file.unlink()
    os._exit(code)
