"""The supervisor's hold on its directory: the lock, the control socket and the pid file.

A deploy may delete any of its files, so the lock that counts is on the directory itself. It is a
lock of fcntl(2), which leaves flock(1) on the directory to the site's scripts.
A supervisor that answers on the control socket keeps a second one out even without that lock.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import hashlib
import os
import resource
import shutil
import socket
import struct
import time
from pathlib import Path

from holdfast.buildbot.supervisor import directory, neighbours, processes
from holdfast.buildbot.supervisor.directory import CONTROL, ERROR_LOG, HOME, PID_FILE, note
from holdfast.buildbot.supervisor.wire import Failure

LOCK_S = 5.0
"""How long a start waits for the processes of a killed supervisor to end, in seconds."""
REPAIR_S = 1.0
"""How long to wait before recreating a deleted file, in seconds.

``rm -r`` fails on a folder that fills up again.
"""
LOG_BYTES_MAX = 10_000_000
"""Beyond this size, a log that no master rotates is cut. One older part is kept."""
PID_DESCRIPTOR = 1000
"""A descriptor number so high that a new process with the same id does not have it open."""
_HOST_NAMESPACE = 0xEFFFFFFC
"""The inode of the first process namespace: ``PROC_PID_INIT_INO`` of Linux."""
_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
_F_OFD_GETLK, _F_OFD_SETLK = 36, 37
"""A Python that was built for an old C library lacks these names."""
_RANGE = struct.Struct("hhqqi0q")
"""``struct flock``: the kind, whence, start, length and pid."""


class Occupancy:
    """Takes the working directory, or raises a :class:`.Failure`."""

    def __init__(self, *, is_foreground: bool) -> None:
        self.is_foreground = is_foreground
        self.lock = _take_directory()
        """The descriptor that all children inherit."""
        directory.make_home()
        neighbours.refuse_stock_master()
        self.door = self._open_door()
        self._missing_s: float | None = None
        self._pid_link: str | None = None
        self._trouble: str | None = None

    def announce(self) -> None:
        """Writes the pid file, if possible, so that Buildbot's commands signal this process."""
        if not directory.is_writable():
            return
        if self._pid_link is None and self.is_foreground and _is_in_container():
            self._pid_link = _link_to_pid()
        # Buildbot's commands fail on an empty file, which a full disk would leave.
        aside = Path(f"{PID_FILE}.new")
        aside.unlink(missing_ok=True)
        if self._pid_link is None:
            aside.write_text(str(os.getpid()))
        else:
            aside.symlink_to(self._pid_link)
        aside.replace(PID_FILE)

    def keep(self, seconds: float) -> None:
        """Recreates deleted files, and limits the size of the logs."""
        try:
            is_announced = directory.named_pid() == os.getpid() or not directory.is_writable()
            if self._has_door() and is_announced:
                self._missing_s = None
            elif self._missing_s is None:
                self._missing_s = 0.0
            elif self._missing_s + seconds < REPAIR_S:
                self._missing_s += seconds
            else:
                self._repair()
            for log in (ERROR_LOG, directory.NODE_LOG):
                if log.exists() and log.stat().st_size > LOG_BYTES_MAX:
                    shutil.copyfile(log, f"{log}.1")
                    os.truncate(log, 0)
        except OSError as error:
            if str(error) != self._trouble:
                note(f"cannot keep its files in order, retrying: {error}")
            self._trouble = str(error)

    def let_go(self) -> None:
        """Closes this process's descriptors, after a child has inherited them."""
        os.close(self.lock)
        self.door.close()

    def leave(self) -> None:
        """Removes the files that say that the site runs."""
        CONTROL.unlink(missing_ok=True)
        if directory.named_pid() == os.getpid() and directory.is_writable():
            PID_FILE.unlink()

    def _has_door(self) -> bool:
        try:
            return os.path.samestat(self._control, CONTROL.stat())
        except FileNotFoundError:
            return False

    def _open_door(self) -> socket.socket:
        # A container's tmpfs belongs to root, whoever runs the master.
        is_foreign = os.path.ismount(HOME) and HOME.stat().st_uid != os.geteuid()
        if not is_foreign:
            HOME.chmod(0o700)
        (HOME / ".gitignore").write_text("*\n")
        CONTROL.unlink(missing_ok=True)
        door = socket.socket(socket.AF_UNIX)
        door.bind(str(CONTROL))
        if is_foreign:
            CONTROL.chmod(0o600)
        door.listen()
        door.setblocking(False)
        self._control = CONTROL.stat()
        return door

    def _repair(self) -> None:
        directory.make_home()
        if not (self.is_foreground or ERROR_LOG.exists()):
            with ERROR_LOG.open("ab") as errors:
                os.dup2(errors.fileno(), 2)
        self.announce()
        if not self._has_door():
            before, self.door = self.door, self._open_door()
            before.close()
            note(f"{HOME} was deleted, and is made again. Exclude it from your deploys")


def lock_name() -> str:
    """Names the lock on the working directory, or returns nothing if the kernel has no name.

    A lock counts only on one kernel. So a copy of the directory has another name, and so has the
    same directory on another machine. A host's name and the directory's path do not matter.
    """
    try:
        boot, place = _BOOT_ID.read_text(), os.stat(".")
    except OSError:
        return ""
    return hashlib.sha256(f"{boot} {place.st_dev} {place.st_ino}".encode()).hexdigest()[:12]


def _take_directory() -> int:
    lock = os.open(".", os.O_RDONLY)
    for _ in range(round(LOCK_S / 0.05)):
        if end := directory.connect():
            end.close()
            break
        with contextlib.suppress(BlockingIOError):
            _lock_directory(lock)
            return lock
        time.sleep(0.05)
    os.close(lock)
    pid = directory.named_pid()
    raise Failure(
        "already-running",
        "the site is already running",
        f"its supervisor is process {pid}" if pid else "another process has locked its directory",
        "holdfast-buildbot restart loads new code, and holdfast-buildbot status shows the masters",
    )


def _lock_directory(lock: int) -> None:
    """Takes a shared lock, and checks for a second one. A directory allows only shared locks."""

    def call(command: int, kind: int) -> int:
        answer = fcntl.fcntl(lock, command, _RANGE.pack(kind, os.SEEK_SET, 0, 0, 0))
        return int(_RANGE.unpack(answer)[0])

    try:
        call(_F_OFD_SETLK, fcntl.F_RDLCK)
    except OSError as error:
        if error.errno != errno.EINVAL:
            raise
        # This kernel has no locks of open files.
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        return
    if call(_F_OFD_GETLK, fcntl.F_WRLCK) != fcntl.F_UNLCK:
        call(_F_OFD_SETLK, fcntl.F_UNLCK)
        raise BlockingIOError


def _is_in_container() -> bool:
    with contextlib.suppress(FileNotFoundError):
        return os.stat("/proc/self/ns/pid").st_ino != _HOST_NAMESPACE
    return False


def _link_to_pid() -> str:
    """Returns a path that has this process's id, and ends with the process.

    A container's next start repeats the ids, so ``upgrade-master`` would treat a stale pid file as
    current. Elsewhere a file is better: other users can read it, and twistd can replace a stale
    one.
    """
    lowest = min(PID_DESCRIPTOR, resource.getrlimit(resource.RLIMIT_NOFILE)[0] - 1)
    with processes.file_in_memory() as file:
        file.write(b"%d" % os.getpid())
        kept = fcntl.fcntl(file, fcntl.F_DUPFD_CLOEXEC, lowest)
    return f"/proc/{os.readlink('/proc/self')}/fd/{kept}"
