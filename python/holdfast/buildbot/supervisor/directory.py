"""The supervisor's files. Paths are relative to the master's directory, its working directory.

So the path of the control socket stays within the limit of 107 bytes.
"""

from __future__ import annotations

import contextlib
import fcntl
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

LOCK_S = 5.0
"""How long a start waits for the processes of a killed supervisor to end, in seconds."""
_IN_FOREGROUND = re.compile(
    rb"[^\0]*python.*[/\0](buildbot\0(re)?start\0.*--nodaemon|twistd\0.*buildbot\.tac)\0"
)
"""Matches the command line of a stock master under systemd or in a container."""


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


def occupy() -> tuple[int, socket.socket]:
    """Locks the directory. Returns the lock, which the masters inherit, and the control socket."""
    HOME.mkdir(mode=0o700, exist_ok=True)
    HOME.chmod(0o700)
    lock = os.open(HOME, os.O_RDONLY)
    _lock(lock)
    refuse_stock_master()
    (HOME / ".gitignore").write_text("*\n")
    CONTROL.unlink(missing_ok=True)
    door = socket.socket(socket.AF_UNIX)
    door.bind(str(CONTROL))
    door.listen()
    return lock, door


def write_pid() -> None:
    """Makes this process the one that Buildbot's commands signal."""
    # Buildbot's commands fail on an empty file, which a full disk would leave.
    aside = HOME / PID_FILE
    aside.write_text(str(os.getpid()))
    aside.replace(PID_FILE)


def leave() -> None:
    """Removes the files that say that the site runs."""
    CONTROL.unlink(missing_ok=True)
    if _pid() == os.getpid():
        PID_FILE.unlink()


def stock_master() -> int | None:
    """Returns the pid of a master that runs in this directory without the supervisor.

    The pid file may be stale, or a copy of another directory's. With ``--nodaemon`` there is none.
    """
    named = _pid()
    for pid in set(map(int, filter(str.isdigit, os.listdir("/proc")))) - {os.getpid()}:
        with contextlib.suppress(OSError):
            if os.path.samefile(f"/proc/{pid}/cwd", "."):
                command = Path(f"/proc/{pid}/cmdline").read_bytes()
                if (pid == named and b"twistd" in command) or _IN_FOREGROUND.match(command):
                    return pid
    return None


def refuse_stock_master() -> None:
    """Raises a failure if Buildbot runs here without the supervisor."""
    if pid := stock_master():
        raise Failure(
            "already-running",
            "Buildbot runs in this directory without the supervisor",
            f"it is process {pid}",
            "stop it, for example with buildbot stop --clean, then run holdfast-buildbot start",
        )


def note(text: str) -> None:
    """Logs a line in ``twistd.log`` and on standard error. A full disk must not stop the site."""
    line = f"{time.strftime('%Y-%m-%d %H:%M:%S%z')} [holdfast-buildbot] {text}\n"
    with contextlib.suppress(OSError), LOG.open("a", encoding="utf-8", errors="replace") as log:
        log.write(line)
    with contextlib.suppress(OSError):
        os.write(sys.stdout.fileno(), line.encode(errors="replace"))


def last_line(path: Path) -> str:
    """Returns the last line of a log, or nothing."""
    with contextlib.suppress(OSError), path.open("rb") as log:
        log.seek(max(0, log.seek(0, os.SEEK_END) - 2000))
        return log.read().decode(errors="replace").strip().rpartition("\n")[2]
    return ""


def _lock(lock: int) -> None:
    for _ in range(round(LOCK_S / 0.05)):
        with contextlib.suppress(BlockingIOError):
            return fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        if end := connect():
            end.close()
            break
        time.sleep(0.05)
    raise Failure(
        "already-running",
        "the site is already running",
        f"its supervisor is process {_pid() or 'unknown'}",
        "holdfast-buildbot restart loads new code, and holdfast-buildbot status shows the masters",
    )


def _pid() -> int | None:
    with contextlib.suppress(OSError, ValueError):
        return int(PID_FILE.read_bytes())
    return None
