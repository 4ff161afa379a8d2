"""The master's directory on this machine, and its source ``master`` in the site's directory."""

from __future__ import annotations

import os
import re
from pathlib import Path

from . import host
from .directory import Site
from .errors import Failure, Mistake

UNIT = "buildbot@master"
HOME = Path("/var/lib/buildbot")
DIRECTORY = HOME / "master"
PGPASS = HOME / ".pgpass"
LINES = Path("/etc/holdfast/master.cfg")
AS_BUILDBOT = (*host.as_user("buildbot"), "env", f"PGPASSFILE={PGPASS}")
PROGRAM = "/opt/buildbot/bin/buildbot"
OWN_FILES = [
    *("twistd.log*", "twistd.pid", "http.log*", "state.sqlite*"),
    *("ci.credential", "gitpoller-work*", ".holdfast"),
]
"""What belongs to one master, at the top of its directory. It is neither copied nor backed up."""
_WATCHDOG = host.STATE / "watchdog"
_ENDING = f"""
# Holdfast: these lines belong at the end of master.cfg.
with open('{LINES}') as holdfast_lines:
    exec(holdfast_lines.read())
"""


def adapt(site: Site) -> None:
    """Lets the source run in another place, and end with Holdfast's lines."""
    tac = _source_file(site, "buildbot.tac")
    tac.write_bytes(re.sub(rb"(?m)^basedir = .*", b"basedir = '.'", tac.read_bytes()))
    config = _config(site)
    if not any(one.encode() in config.read_bytes() for one in (str(LINES), "holdfast_site(")):
        with config.open("a") as file:
            file.write(_ENDING)


def make_home() -> None:
    """Adds the user and its directories, unless they exist."""
    if host.attempt("id", "buildbot").returncode:
        host.run("useradd", "--system", "--user-group", "--home-dir", HOME, "buildbot")
    # The master's files have the workers' passwords.
    for path, mode in ((HOME, "755"), (DIRECTORY, "700")):
        if not path.exists():
            host.run("install", "-d", "-o", "buildbot", "-m", mode, path)


def name() -> str:
    """Buildbot's name for this master."""
    return f"{os.uname().nodename}:{DIRECTORY.resolve()}"


def check(site: Site) -> None:
    """Fails unless a fresh process can load the installed configuration. Notes its watchdog."""
    done = host.attempt(*AS_BUILDBOT, PROGRAM, "checkconfig", DIRECTORY, cwd=DIRECTORY)
    if done.returncode:
        raise Failure(
            f"the master cannot start:\n{(done.stdout + done.stderr).strip()}",
            f"correct {site.path / 'master'} or site.conf, and run the command again",
        )
    # Holdfast's lines print these.
    for warning in re.findall(r"Holdfast: warning: (.*)", done.stdout):
        host.warn(warning)
    read = re.search(r"Holdfast: holdfast\.cfg is read(?:; watchdog is (\S+) s)?", done.stdout)
    if read and read[1]:
        host.write(_WATCHDOG, read[1])
        return
    _WATCHDOG.unlink(missing_ok=True)
    if not read and (DIRECTORY / "holdfast.cfg").exists():
        host.warn(f"holdfast.cfg has no effect. Replace Holdfast's lines in master.cfg:{_ENDING}")


def watchdog_s() -> float | None:
    """The watchdog that the installed ``holdfast.cfg`` sets, if it does."""
    text = host.read(_WATCHDOG)
    return float(text) if text else None


def end_of_log(*, has_exited: bool) -> str:
    """The log's last lines, or those before a failed start. The stop after it adds other errors."""
    text = host.attempt("tail", "-n", "1000", DIRECTORY / "twistd.log").stdout
    before, failure, _ = text.rpartition("BuildMaster startup failed")
    lines = (before + failure if failure and has_exited else text).splitlines()[-15:]
    return "\n".join(lines) or f"see journalctl -u {UNIT}"


def pack(archive: Path) -> None:
    """Writes this machine's directory to a tar file."""
    excluded = ["--exclude=__pycache__", "--anchored", *(f"--exclude=./{one}" for one in OWN_FILES)]
    done = host.attempt("tar", "-cf", archive, *excluded, ".", cwd=DIRECTORY)
    # 1 says that a file changed meanwhile, which a running master may cause.
    if done.returncode not in (0, 1):
        raise Failure(f"cannot copy {DIRECTORY}: {done.stderr.strip()}", "remove the cause")


def require_lines(site: Site) -> None:
    """Without them, the next start would be a stock master's, perhaps on the old database."""
    config = _config(site)
    if not any(one.encode() in config.read_bytes() for one in (str(LINES), "Holdfast(")):
        raise Mistake(
            f"{config} does not end with Holdfast's lines",
            f"append these, or if another file runs them, name {LINES} in a comment:{_ENDING}",
        )


def has_pasted_lines(site: Site) -> bool:
    """Whether the source has its own copy of Holdfast's lines, which opens no ports with TLS."""
    return (site.path / "master").exists() and str(LINES).encode() not in _config(site).read_bytes()


def _config(site: Site) -> Path:
    tac = host.read(_source_file(site, "buildbot.tac")) or ""
    named = re.search(r"""(?m)^configfile = [ru]?['"](.*)['"]""", tac)
    return _source_file(site, named[1] if named else "master.cfg")


def _source_file(site: Site, name: str) -> Path:
    source = site.path.resolve() / "master"
    path = (source / name).resolve()
    if not (path.is_relative_to(source) and path.is_file()):
        raise Mistake(
            f"{source / name} does not exist, or is a link to another place",
            f"copy the master's directory to {source}",
        )
    return path
