"""The supervisor's files. Paths are relative to the master's directory, its working directory.

So the path of the control socket stays within the limit of 107 bytes.
"""

from __future__ import annotations

import contextlib
import os
import re
import socket
import sys
import time
from pathlib import Path

from holdfast.buildbot.supervisor.wire import Failure

HOME = Path(".holdfast")
CONTROL = HOME / "control"
NODE = HOME / "node"
CREDENTIAL = NODE / "admin.credential"
NODE_LOG = HOME / "node.log"
STANDBY_LOG = HOME / "standby.log"
ERROR_LOG = HOME / "stderr.log"
LOAD_LOCK = HOME / "loading"
SETTINGS = Path("holdfast.cfg")
TAC = Path("buildbot.tac")
PID_FILE = Path("twistd.pid")
LOG = Path("twistd.log")


def enter(directory: str) -> None:
    """Makes a master's directory the working directory."""
    try:
        os.chdir(directory)
        is_worker = re.search(rb"Application\(.buildbot-worker.\)", TAC.read_bytes())
    except OSError as error:
        raise Failure(
            "usage",
            f"{directory!r} is not the directory of a Buildbot master",
            f"{error.filename}: {error.strerror}",
            "name the directory that has buildbot.tac",
        ) from None
    if is_worker:
        advice = "name the master's directory; workers are started with buildbot-worker as before"
        raise Failure("usage", f"{directory!r} is the directory of a worker", advice=advice)


def connect() -> socket.socket | None:
    """Returns a connection to the supervisor, or None if it does not run."""
    end = socket.socket(socket.AF_UNIX)
    try:
        end.connect(str(CONTROL))
    except (FileNotFoundError, ConnectionRefusedError):
        end.close()
        return None
    return end


def make_home() -> None:
    """Makes the folder, which a deploy may have deleted."""
    HOME.mkdir(mode=0o700, exist_ok=True)


def is_writable() -> bool:
    """Whether files can be made beside ``.holdfast``, which may be a mount of its own."""
    return os.access(".", os.W_OK)


def log() -> Path:
    """Returns the site's log, which is in ``.holdfast`` if the directory is read-only."""
    return LOG if is_writable() or os.access(LOG, os.W_OK) else HOME / LOG


def named_pid() -> int | None:
    """Returns the content of the pid file, which may be stale."""
    with contextlib.suppress(OSError, ValueError):
        return int(PID_FILE.read_bytes())
    return None


def note(text: str) -> None:
    """Logs a line in ``twistd.log`` and on standard output. A full disk must not stop the site."""
    line = f"{time.strftime('%Y-%m-%d %H:%M:%S%z')} [holdfast-buildbot] {text}\n"
    with contextlib.suppress(OSError), log().open("a", encoding="utf-8", errors="replace") as file:
        file.write(line)
    with contextlib.suppress(OSError):
        os.write(sys.stdout.fileno(), line.encode(errors="replace"))


def last_line(path: Path) -> str:
    """Returns the last line of a log, or nothing."""
    with contextlib.suppress(OSError), path.open("rb") as file:
        file.seek(max(0, file.seek(0, os.SEEK_END) - 2000))
        return file.read().decode(errors="replace").strip().rpartition("\n")[2]
    return ""
