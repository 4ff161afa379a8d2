"""The master's directory on this machine, and its source ``master`` in the site's directory.

``up`` installs only what has changed in the source since its last run, so the files that a master
writes or updates by itself stay. The user ``buildbot`` does all writing in its own directory.
"""

from __future__ import annotations

import contextlib
import fnmatch
import json
import os
import re
import tempfile
from collections.abc import Iterator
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
_INSTALLED = host.STATE / "master.json"
_DELETE = """for path; do
  if [ -d "$path" ] && [ ! -L "$path" ]; then rmdir --ignore-fail-on-non-empty "$path"
  else rm -f "$path"; fi
done"""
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


def changes(site: Site) -> list[str]:
    """The paths that were added, changed or removed in the source since ``install``."""
    if not (site.path / "master").exists() and (DIRECTORY / "buildbot.tac").exists():
        return []
    _require_lines(_config(site))
    wanted = contents(site.path / "master")
    before = _installed(wanted)
    return sorted(path for path in {*wanted, *before} if wanted.get(path) != before.get(path))


def install(site: Site) -> None:
    """Installs the changes, and has a running master load them. Undoes them if they are broken."""
    source, paths = site.path / "master", changes(site)
    if not paths:
        _check(source)
        return
    wanted = contents(source)
    # Until the end, these count as changed, even if the source goes back to what it was.
    host.write(_INSTALLED, json.dumps({**_installed(wanted), **dict.fromkeys(paths, "unknown")}))
    present = contents(DIRECTORY)
    replaced = [path for path in paths if path in present]
    with _packed(DIRECTORY, replaced, *AS_BUILDBOT) as before:
        try:
            with _packed(source, [path for path in paths if path in wanted]) as new:
                _replace([path for path in paths if path not in wanted], new)
            _check(source)
        except Failure:
            _replace([path for path in paths if path not in present], before)
            raise
    if host.is_active(UNIT):
        host.run("systemctl", "kill", "--kill-whom=main", "--signal=HUP", UNIT)
    host.write(_INSTALLED, json.dumps(wanted))


def pack(archive: Path) -> None:
    """Writes this machine's directory to a tar file."""
    excluded = ["--exclude=__pycache__", "--anchored", *(f"--exclude=./{one}" for one in OWN_FILES)]
    done = host.attempt("tar", "-cf", archive, *excluded, ".", cwd=DIRECTORY)
    # 1 says that a file changed meanwhile, which a running master may cause.
    if done.returncode not in (0, 1):
        raise Failure(f"cannot copy {DIRECTORY}: {done.stderr.strip()}", "remove the cause")


def contents(directory: Path) -> dict[str, str]:
    """What each path below a directory is, without ``OWN_FILES``. Links are not followed."""
    found = {}
    for parent, folders, files in os.walk(directory):
        skipped = ["__pycache__", *(OWN_FILES if parent == str(directory) else ())]
        for names in (folders, files):
            names[:] = [n for n in names if not any(fnmatch.fnmatch(n, one) for one in skipped)]
        for path in (Path(parent, name) for name in folders + files):
            if path.is_symlink():
                what = f"link {os.readlink(path)}"
            elif path.is_file():
                what = f"{'program' if path.stat().st_mode & 0o100 else 'file'} {host.digest(path)}"
            else:
                what = "other"
            found[str(path.relative_to(directory))] = what
    return found


@contextlib.contextmanager
def _packed(directory: Path, paths: list[str], *as_user: str) -> Iterator[str]:
    """A temporary archive of some paths, which the user ``buildbot`` can read."""
    with tempfile.NamedTemporaryFile(dir=HOME.parent) as archive:
        names = "".join(f"./{path}\0" for path in paths)
        options = ("--no-recursion", "--null", "--files-from=-")
        host.run("chown", "buildbot", archive.name)
        host.run(*as_user, "tar", "-cf", archive.name, *options, given=names, cwd=directory)
        yield archive.name


def _replace(removed: list[str], archive: str) -> None:
    names = "".join(f"./{path}\0" for path in reversed(removed))
    host.run(*AS_BUILDBOT, "xargs", "-0r", "sh", "-ec", _DELETE, "sh", given=names, cwd=DIRECTORY)
    host.run(*AS_BUILDBOT, "tar", "-xf", archive, cwd=DIRECTORY)
    host.run("sync", "--file-system", DIRECTORY)


def _check(source: Path) -> None:
    done = host.attempt(*AS_BUILDBOT, PROGRAM, "checkconfig", DIRECTORY, cwd=DIRECTORY)
    if done.returncode:
        raise Failure(
            f"the master cannot start:\n{(done.stdout + done.stderr).strip()}",
            f"correct {source} or site.conf, and run the command again",
        )


def _installed(wanted: dict[str, str]) -> dict[str, str]:
    text = host.read(_INSTALLED)
    if text and (DIRECTORY / "buildbot.tac").exists():
        return dict(json.loads(text))
    return {path: what for path, what in contents(DIRECTORY).items() if path in wanted}


def _config(site: Site) -> Path:
    tac = host.read(_source_file(site, "buildbot.tac")) or ""
    named = re.search(r"""(?m)^configfile = [ru]?['"](.*)['"]""", tac)
    return _source_file(site, named[1] if named else "master.cfg")


def _require_lines(config: Path) -> None:
    """Without them, the next start would be a stock master's, perhaps on the old database."""
    if not any(one.encode() in config.read_bytes() for one in (str(LINES), "Holdfast(")):
        raise Mistake(
            f"{config} does not end with Holdfast's lines",
            f"append these, or if another file runs them, name {LINES} in a comment:{_ENDING}",
        )


def _source_file(site: Site, name: str) -> Path:
    source = site.path.resolve() / "master"
    path = (source / name).resolve()
    if not (path.is_relative_to(source) and path.is_file()):
        raise Mistake(
            f"{source / name} does not exist, or is a link to another place",
            f"copy the master's directory to {source}",
        )
    return path
