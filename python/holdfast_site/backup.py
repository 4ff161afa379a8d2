"""``backup``: a dated directory with all that ``restore`` needs.

It gets its name only when it is complete and verified, and only then are older ones deleted.
"""

from __future__ import annotations

import calendar
import contextlib
import shutil
import time
from pathlib import Path

from . import database, host, master, node
from .directory import Site
from .errors import Failure, Mistake

UNIT = "holdfast-site-backup"
DUMP, CLUSTER, MASTER = "database.dump", "cluster.backup", "master.tar"
_SUMS = "SHA256SUMS"
_TIME = "%Y-%m-%dT%H%M%SZ"
_HISTORIES = ("*.dump", "*.backup", "*.sqlite")


def take(site: Site) -> None:
    """Runs the command."""
    parent = Path(site.settings.backups)
    if not (site.is_founded and site.has_master):
        raise Mistake(f"{site.name} runs no master", "take the backup on a machine that does")
    if parent.resolve().is_relative_to(site.path.resolve()):
        raise Mistake(f"{parent} is inside {site.path}", "set backups to another place")
    parent.mkdir(0o700, parents=True, exist_ok=True)
    draft = parent / f".unfinished-{site.name}"
    shutil.rmtree(draft, ignore_errors=True)
    _require_room(parent, list(taken(parent, site.name).values()))
    target = parent / f"{time.strftime(_TIME, time.gmtime())}-{site.name}"
    draft.mkdir(0o700)
    try:
        _write(site, draft)
        draft.rename(target)
    finally:
        shutil.rmtree(draft, ignore_errors=True)
    host.sync(parent)
    older = [one for one in taken(parent, site.name).values() if one != target]
    for one in older[::-1][site.settings.backups_kept - 1 :]:
        shutil.rmtree(one)
    print(target)


def taken(parent: Path, machine: str) -> dict[int, Path]:
    """A machine's backups by their time in Unix seconds, oldest first."""
    found = {}
    for path in sorted(parent.glob(f"*Z-{machine}")):
        with contextlib.suppress(ValueError):
            found[calendar.timegm(time.strptime(path.name, f"{_TIME}-{machine}"))] = path
    return found


def is_begun(site: Site) -> bool:
    """Whether this machine has a backup, or is at work on one."""
    is_at_work = host.state_of(UNIT) == "activating"
    return is_at_work or bool(taken(Path(site.settings.backups), site.name))


def verify(source: Path) -> None:
    """Fails unless a backup is whole."""
    if not (source / _SUMS).is_file():
        raise Mistake(
            f"{source} is not a backup", "name one dated directory of holdfast-site backup"
        )
    done = host.attempt("sha256sum", "--check", "--quiet", "--strict", _SUMS, cwd=source)
    if done.returncode:
        what = f"{source} is damaged:\n{(done.stdout + done.stderr).strip()}"
        raise Failure(what, "copy it again, or take another backup")


def _write(site: Site, draft: Path) -> None:
    def left_out(parent: str, names: list[str]) -> set[str]:
        histories = shutil.ignore_patterns(*_HISTORIES)(parent, names)
        # copytree's own test for these takes a relative link's target from the working directory.
        dangling = {name for name in names if not Path(parent, name).exists()}
        return histories | dangling | ({"master"} if Path(parent) == site.path else set())

    database.dump(site, draft / DUMP)
    node.ask(site, "backup", draft / CLUSTER, "--verify")
    master.pack(draft / MASTER)
    shutil.copytree(site.path, draft / "site", ignore=left_out)
    files = sorted(str(one.relative_to(draft)) for one in draft.rglob("*") if one.is_file())
    (draft / _SUMS).write_text(
        host.run("xargs", "-0", "sha256sum", given="\0".join(files), cwd=draft)
    )
    host.run("chmod", "-R", "go=", draft)
    host.run("sync", "--file-system", draft)


def _require_room(parent: Path, older: list[Path]) -> None:
    """The disk may be the database's, which stops the site when it is full."""
    size = sum(one.stat().st_size for one in older[-1].rglob("*")) if older else 0
    if shutil.disk_usage(parent).free < 2 * size:
        what = f"{parent} has less free space than two backups need, {2 * size:,} bytes"
        raise Failure(what, "delete old backups and lower backups_kept, or use a larger disk")
