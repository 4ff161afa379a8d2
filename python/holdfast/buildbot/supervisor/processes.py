"""Starts processes that end with the supervisor, and ends the commands that a master leaves.

Each child leads a session of its own. Its commands stay in that session, although a worker gives
each of them a process group. A daemon leaves the session, and is left alone as on stock Buildbot.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import signal
import subprocess
import tempfile
import time
from typing import TYPE_CHECKING, Any, BinaryIO

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

_PR_SET_PDEATHSIG = 1
"""See prctl(2)."""
SWEEPS_MAX = 100
"""Limits the attempts to end a session.

A process that waits for a hung disk outlives SIGKILL, but runs no more code.
"""
PAUSE_MAX_S = 30.0
SOUND_S = 15.0
"""A process that has worked for this long is started again at once, in seconds."""


class Backoff:
    """The pause before the next start: none at first, then 1 s, which doubles."""

    def __init__(self) -> None:
        self._pause_s = 0.0
        self._due = 0.0

    @property
    def is_due(self) -> bool:
        """Whether the pause is over."""
        return time.monotonic() >= self._due

    def ended(self, *, was_sound: bool) -> None:
        """Begins a pause."""
        if was_sound:
            self._pause_s = 0.0
        self._due = time.monotonic() + self._pause_s
        self._pause_s = min(max(1.0, 2 * self._pause_s), PAUSE_MAX_S)


class Sweeper:
    """A process that ends the masters' sessions if the supervisor is killed."""

    def __init__(self, lock: int) -> None:
        """Forks. The child keeps the directory's lock until its work is done."""
        reading, self._writing = os.pipe()
        if os.fork() == 0:
            try:
                _sweep(reading, lock)
            finally:
                os._exit(0)
        os.close(reading)

    def watch(self, sessions: Sequence[int]) -> None:
        """Names the sessions of all living masters."""
        with contextlib.suppress(BrokenPipeError):
            os.write(self._writing, f"{' '.join(map(str, sessions))}\n".encode())


def spawn(command: Sequence[str], **options: Any) -> subprocess.Popen[bytes]:
    """Starts a child in a new session. :func:`reaped` reports its end."""
    parent, prctl = os.getpid(), ctypes.CDLL(None).prctl

    def end_with_parent() -> None:
        prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL))
        if os.getppid() != parent:
            os._exit(1)

    return subprocess.Popen(
        command,
        stdin=subprocess.DEVNULL,
        start_new_session=True,
        preexec_fn=end_with_parent,
        **options,
    )


def reaped() -> Iterator[tuple[int, int]]:
    """Yields the pid and the code of each child that has ended. Process 1 also gets orphans."""
    with contextlib.suppress(ChildProcessError):
        while (ended := os.waitpid(-1, os.WNOHANG))[0]:
            yield ended[0], os.waitstatus_to_exitcode(ended[1])


def send(pid: int, number: int) -> None:
    """Signals a child that has not been reaped."""
    os.kill(pid, number)


def is_stopped(pid: int) -> bool:
    """Whether a signal or a debugger has stopped a process.

    Only the kernel can tell a stopped process from a busy one.
    """
    try:
        return stat_of(pid)[0] in (b"T", b"t")
    except OSError:
        # ``hidepid`` may hide it. The watchdog then decides.
        return False


def stat_of(pid: int) -> list[bytes]:
    """Returns a process's state, its parent, and the later fields of proc_pid_stat(5)."""
    with open(f"/proc/{pid}/stat", "rb") as stat:
        return stat.read().rpartition(b") ")[2].split()


def everyone() -> set[int]:
    """Returns the ids of all other processes."""
    return set(map(int, filter(str.isdigit, os.listdir("/proc")))) - {os.getpid()}


def ancestors() -> set[int]:
    """Returns the ids of this process's parent, of its parent, and so on."""
    found, pid = set(), os.getppid()
    # ``hidepid`` hides those of other users.
    with contextlib.suppress(OSError):
        while pid:
            found.add(pid)
            pid = int(stat_of(pid)[1])
    return found


def close_inherited(kept: Sequence[int]) -> None:
    """Closes the caller's other descriptors above standard error, such as the lock of a deploy."""
    for descriptor in set(map(int, os.listdir("/proc/self/fd"))) - {0, 1, 2, *kept}:
        # The listing's own descriptor is closed already.
        with contextlib.suppress(OSError):
            # Python opens none that is inheritable.
            if os.get_inheritable(descriptor):
                os.close(descriptor)


def file_in_memory() -> BinaryIO:
    """Returns a file without a name or a buffer."""
    # A Python that was built for an old C library lacks the call.
    if hasattr(os, "memfd_create"):
        return open(os.memfd_create("holdfast"), "r+b", buffering=0)
    return tempfile.TemporaryFile(buffering=0)


def describe_end(code: int) -> str:
    """Says how a process has ended."""
    return f"was killed by signal {-code}" if code < 0 else f"exited with code {code}"


def end_session(session: int) -> None:
    """Kills all processes of a session, and waits until they have ended."""
    for _ in range(SWEEPS_MAX):
        members = list(_members(session))
        if not members:
            return
        for pid in members:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        time.sleep(0.01)


def _members(session: int) -> Iterator[int]:
    for pid in everyone():
        # It may have ended meanwhile, or belong to another user.
        with contextlib.suppress(OSError):
            if os.getsid(pid) == session:
                os.kill(pid, 0)
                if stat_of(pid)[0] != b"Z":
                    yield pid


def _sweep(reading: int, lock: int) -> None:
    os.setsid()
    for number in (signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1):
        signal.signal(number, signal.SIG_IGN)
    for descriptor in set(map(int, os.listdir("/proc/self/fd"))) - {reading, lock}:
        with contextlib.suppress(OSError):
            os.close(descriptor)
    sessions: list[bytes] = []
    with open(reading, "rb") as lines:
        for line in lines:
            sessions = line.split()
    for session in sessions:
        end_session(int(session))
