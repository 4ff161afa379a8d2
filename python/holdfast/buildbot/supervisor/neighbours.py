"""Finds what runs in a master's directory without asking its files, which a deploy may delete."""

from __future__ import annotations

import contextlib
import itertools
import os
import re
import shlex
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from holdfast.buildbot.supervisor import directory, processes, wire
from holdfast.buildbot.supervisor.wire import Failure

if TYPE_CHECKING:
    from collections.abc import Iterator

_IN_FOREGROUND = re.compile(
    rb"[^\0]*python.*[/\0](buildbot\0(re)?start\0.*--nodaemon|twistd\0.*buildbot\.tac)\0"
)
"""Matches the command line of a stock master under systemd or in a container."""


class Supervisor(NamedTuple):
    """A running supervisor."""

    pid: int
    is_displaced: bool
    """Whether the supervisor's start path now leads to the working directory instead of its own."""


def path_as_named(named: str) -> str:
    """Makes a path absolute without resolving the symbolic links in the caller's path."""
    shell = os.environ.get("PWD", "")
    with contextlib.suppress(OSError):
        if os.path.isabs(shell) and os.path.samefile(shell, "."):
            named = os.path.join(shell, named)
    return os.path.abspath(named)


def supervisor(path: str) -> Supervisor | None:
    """Returns the supervisor of the working directory, or else one that was started as ``path``."""
    found = []
    for pid in processes.everyone():
        # It may have ended meanwhile, or belong to another user.
        with contextlib.suppress(OSError):
            words = os.fsdecode(_command_of(pid)).split("\0")
            # A fork of a master leads no session.
            if words[1:3] != ["-c", wire.MAIN] or int(processes.stat_of(pid)[3]) != pid:
                continue
            parent = int(processes.stat_of(pid)[1])
            is_here = os.path.samefile(f"/proc/{parent}/cwd", ".")
            is_namesake = words[5:6] == [path] and os.path.samefile(f"/proc/{pid}/root", "/")
            if (is_here or is_namesake) and _shares_directory(pid, parent):
                found.append(Supervisor(parent, not is_here))
    return min(found, key=lambda one: one.is_displaced, default=None)


def stock_master() -> int | None:
    """Returns the pid of a master that runs in this directory without the supervisor.

    The pid file may be stale, or a copy of another directory's. With ``--nodaemon`` there is none.
    """
    named = directory.named_pid()
    for pid in processes.everyone():
        with contextlib.suppress(OSError):
            if os.path.samefile(f"/proc/{pid}/cwd", "."):
                command = _command_of(pid)
                if (pid == named and b"twistd" in command) or _IN_FOREGROUND.match(command):
                    return pid
    return None


def coming_start() -> int | None:
    """Returns a process that prepares a start in this directory, as a container's command does.

    Such a process runs ``upgrade-master`` or ``start --nodaemon``, or is a shell whose ``-c``
    contains that start. Our own ancestors do not count, because they wait for this command.
    """
    for pid in processes.everyone() - processes.ancestors():
        # It may have ended meanwhile, or have a script that only a real shell can read.
        with contextlib.suppress(OSError, ValueError):
            words = os.fsdecode(_command_of(pid)).split("\0")[:-1]
            if any(_leads_here(pid, one) for one in _directories_to_start(words)):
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


def _directories_to_start(words: list[str]) -> Iterator[str]:
    program = os.path.basename(words[0]) if words else ""
    is_shell = program in ("sh", "ash", "bash", "dash")
    if is_shell and len(words) > 2 and re.fullmatch(r"-\w*c\w*", words[1]):
        script = shlex.shlex(words[2], posix=True, punctuation_chars=True)
        script.whitespace_split = True
        words = list(script)
    elif not program.startswith("python"):
        return
    for nth, (path, verb) in enumerate(zip(words, words[1:])):
        name = os.path.basename(path)
        rest = list(itertools.takewhile(lambda one: one.strip("();<>|&"), words[nth + 2 :]))
        is_start = name == "holdfast-buildbot" and verb.endswith("start") and "--nodaemon" in rest
        if is_start or (name.endswith("buildbot") and verb == "upgrade-master" and not is_shell):
            # A number is the value of a flag, or a descriptor.
            yield next((one for one in rest if not re.fullmatch(r"-.*|\d[\d.]*", one)), ".")


def _leads_here(pid: int, path: str) -> bool:
    """Whether a path is the working directory, as another process sees it."""
    try:
        return os.path.samefile(f"/proc/{pid}/{'root' if path[0] == '/' else 'cwd'}/{path}", ".")
    except PermissionError:
        # In a container, even root cannot follow the links of another user's process.
        mine, its = (Path(f"/proc/{one}/mountinfo").read_bytes() for one in ("self", pid))
        return path[0] == "/" and mine == its and os.path.samefile(path, ".")


def _command_of(pid: int) -> bytes:
    return Path(f"/proc/{pid}/cmdline").read_bytes()


def _shares_directory(pid: int, parent: int) -> bool:
    """Whether a process has its parent's working directory.

    For a moment, the masters of a killed supervisor are children of process 1.
    """
    return os.path.samefile(f"/proc/{pid}/cwd", f"/proc/{parent}/cwd")
