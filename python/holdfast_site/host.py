"""This machine: its programs, files, units and addresses."""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import json
import os
import pwd
import re
import shlex
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path

from .errors import Failure, InTheWay, Mistake

STATE = Path("/var/lib/holdfast-site")
"""What ``up`` has applied on this machine, and which command is unfinished."""
_LOCKS = Path("/run")
_MOUNTS = Path("/proc/self/mountinfo")


def say(line: str) -> None:
    """Tells of progress."""
    print(line, file=sys.stderr, flush=True)


def warn(line: str) -> None:
    """Tells of something that does not stop the command."""
    say(f"warning: {line}")


def attempt(
    *command: str | Path,
    given: str = "",
    variables: Mapping[str, str] | None = None,
    cwd: Path = Path("/"),
    timeout_s: float | None = None,
) -> subprocess.CompletedProcess[str]:
    """Runs a program, whatever its exit code."""
    # The administrator's own variables could lead to another cluster or database.
    own = {k: v for k, v in os.environ.items() if not k.startswith(("HOLDFAST_", "PG", "PATRONI"))}
    try:
        return subprocess.run(
            command,
            input=given,
            env={**own, **(variables or {})},
            cwd=cwd,
            timeout=timeout_s,
            capture_output=True,
            text=True,
            errors="replace",
        )
    except FileNotFoundError:
        if not cwd.is_dir():
            raise
        raise Mistake(f"{command[0]} is not installed", "install it with apt-get") from None
    except subprocess.TimeoutExpired:
        raise Failure(f"{command[0]} gave no answer in {timeout_s} s", "try again") from None


def run(
    *command: str | Path,
    given: str = "",
    variables: Mapping[str, str] | None = None,
    cwd: Path = Path("/"),
    timeout_s: float | None = None,
) -> str:
    """Runs a program that must succeed, and returns its output."""
    done = attempt(*command, given=given, variables=variables, cwd=cwd, timeout_s=timeout_s)
    if done.returncode:
        output = (done.stdout[-2000:] + done.stderr[-4000:]).strip()
        what = f"{shlex.join(map(str, command))} failed:\n{output}"
        raise Failure(what, "remove the cause, and run holdfast-site again")
    return done.stdout


def as_user(user: str) -> tuple[str, ...]:
    """The start of a command that runs as another user."""
    return ("runuser", "-u", user, "--")


def read(path: Path) -> str | None:
    """A file's text, or ``None`` if it does not exist. ``write`` restores any invalid UTF-8."""
    try:
        return path.read_text("utf-8-sig", "surrogateescape")
    except FileNotFoundError:
        return None


def write(path: Path, text: str, owner: str = "root", mode: int = 0o600) -> None:
    """Replaces a file durably and in one step."""
    path.parent.mkdir(parents=True, exist_ok=True)
    aside = path.with_name(f".{path.name}.new")
    aside.unlink(missing_ok=True)
    with open(os.open(aside, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
        if owner != "root":
            os.fchown(file.fileno(), pwd.getpwnam(owner).pw_uid, -1)
        file.write(text.encode(errors="surrogateescape"))
        file.flush()
        os.fsync(file.fileno())
    aside.replace(path)
    sync(path.parent)


def sync(path: Path) -> None:
    """Makes a file, or the entries of a directory, durable."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def digest(path: Path) -> str:
    """A file's SHA-256."""
    hashed = hashlib.sha256()
    with path.open("rb") as file:
        while block := file.read(1 << 20):
            hashed.update(block)
    return hashed.hexdigest()


def digest_of(*texts: str) -> str:
    """One SHA-256 of several texts."""
    return hashlib.sha256(json.dumps(texts).encode()).hexdigest()


def has_entries(directory: Path) -> bool:
    """Whether a directory exists and has more than a new file system has."""
    return directory.is_dir() and any(one.name != "lost+found" for one in directory.iterdir())


def empty(directory: Path) -> None:
    """Deletes what is in a directory, which may be a mount point."""
    if directory.is_dir():
        if inner := sorted(one for one in mounts() if directory.resolve() in one.parents):
            raise InTheWay(f"{directory} must be emptied, but {inner[0]} is mounted", "unmount it")
        run("find", "-H", directory, "-mindepth", "1", "-delete")


def mounts() -> set[Path]:
    """All mount points. Unlike a comparison of devices, this finds bind mounts too."""
    places = (line.split(b" ")[4] for line in _MOUNTS.read_bytes().split(b"\n") if line)
    plain = (re.sub(rb"\\(\d{3})", lambda code: bytes([int(code[1], 8)]), one) for one in places)
    return {Path(os.fsdecode(one)) for one in plain}


def free_share(path: Path) -> float:
    """The free part of a file system, from 0 to 1."""
    usage = shutil.disk_usage(path)
    return usage.free / (usage.used + usage.free)


def state_of(unit: str) -> str:
    """A unit's state, in systemd's words."""
    return attempt("systemctl", "is-active", unit).stdout.strip()


def is_active(unit: str) -> bool:
    """Whether a unit runs."""
    return attempt("systemctl", "is-active", unit).returncode == 0


def is_off(unit: str) -> bool:
    """Whether a unit neither runs, stops, nor is about to start again."""
    return state_of(unit) in ("inactive", "failed")


def run_of(unit: str) -> str:
    """The id of a service's present start; empty while it has no process."""
    lines = run("systemctl", "show", "--property=MainPID,InvocationID", unit).splitlines()
    shown = dict(line.split("=", 1) for line in lines)
    return "" if shown["MainPID"] == "0" else shown["InvocationID"]


def is_enabled(unit: str) -> bool:
    """Whether a unit starts with the machine."""
    return attempt("systemctl", "is-enabled", unit).returncode == 0


def stop(unit: str) -> None:
    """Stops a unit, if it is installed."""
    if attempt("systemctl", "cat", unit).returncode == 0:
        run("systemctl", "stop", unit)


def interfaces() -> dict[str, str]:
    """This machine's network interfaces, by IPv4 address."""
    links = json.loads(run("ip", "-json", "-4", "address"))
    return {one["local"]: link["ifname"] for link in links for one in link["addr_info"]}


def listening() -> set[int]:
    """This machine's open TCP ports."""
    return {int(line.split()[3].rpartition(":")[2]) for line in run("ss", "-Hltn").splitlines()}


def reaches(address: str, port: int) -> bool:
    """Whether a port of another machine is open."""
    with contextlib.suppress(OSError), socket.create_connection((address, port), 3):
        return True
    return False


@contextlib.contextmanager
def in_turn(name: str) -> Iterator[None]:
    """Waits until no other process is in a block with the same name."""
    with open(_LOCKS / f"holdfast-site-{name}.lock", "w") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            say(f"Waiting for another holdfast-site, which works on the {name}")
            fcntl.flock(file, fcntl.LOCK_EX)
        yield


@contextlib.contextmanager
def alone(name: str) -> Iterator[None]:
    """Refuses to run beside another command with the same name."""
    with open(_LOCKS / f"holdfast-site-{name}.lock", "w") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise InTheWay(f"another {name} is running", "wait until it has ended") from None
        yield
