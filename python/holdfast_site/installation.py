"""Installs the source ``master`` of the site's directory in the master's directory.

Only what has changed in the source since the last time is installed, so the files that a master
writes or updates by itself stay. The user ``buildbot`` does all writing in its own directory.

Invariant: a file is deleted only if it is as it was installed, and never behind a link or on
another mount. Such a path is *shared*: it may be the storage of all masters.
"""

from __future__ import annotations

import contextlib
import fnmatch
import glob
import json
import os
import tempfile
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from . import host, master
from .directory import Site

_RECORD = host.STATE / "master.json"
"""The ``contents`` of the source at the last installation."""
_OR = "\0"
"""Separates all that a path may be after an interrupted installation."""
_FOLDER = "other"
_DELETE = """for path; do
  if [ -d "$path" ] && [ ! -L "$path" ]; then rmdir --ignore-fail-on-non-empty "$path"
  else rm -f "$path"; fi
done"""


@dataclass
class _Plan:
    written: list[str] = field(default_factory=list)
    deleted: list[str] = field(default_factory=list)
    replaced: list[str] = field(default_factory=list)
    """Those of both lists that exist."""
    kept: list[str] = field(default_factory=list)


def changes(site: Site) -> dict[str, str | None]:
    """What each changed path is now in the source, parents first; ``None`` if it was removed."""
    if not (site.path / "master").exists() and (master.DIRECTORY / "buildbot.tac").exists():
        return {}
    master.require_lines(site)
    wanted = contents(site.path / "master")
    before = _installed(wanted)
    paths = sorted({*wanted, *before})
    return {path: wanted.get(path) for path in paths if wanted.get(path) != before.get(path)}


def install(site: Site, check: Callable[[], None]) -> None:
    """Installs the changes. Undoes them if that fails, or if ``check`` does."""
    source, changed = site.path / "master", changes(site)
    if not changed:
        check()
        return
    before = _installed(contents(source))
    plan = _plan(changed, before)
    with (
        _packed(master.DIRECTORY, plan.replaced, *master.AS_BUILDBOT) as old,
        _packed(source, plan.written) as new,
    ):
        # Until the end, these count as changed, even if the source goes back to what it was.
        either = {path: before.get(path, "") + _OR + (what or "") for path, what in changed.items()}
        host.write(_RECORD, json.dumps({**before, **either}))
        try:
            _replace(plan.deleted, plan.written, new)
            check()
        except BaseException:
            _replace(plan.written, plan.replaced, old)
            host.write(_RECORD, json.dumps(before))
            raise
    after = {path: what for path, what in {**before, **changed}.items() if what}
    host.write(_RECORD, json.dumps(after))
    if plan.kept:
        why = "changed on this machine, behind a link, or on another mount"
        host.warn(f"left {listed(plan.kept)} alone in {master.DIRECTORY}: {why}")


def is_whole() -> bool:
    """Whether the last installation has ended, or was undone."""
    return not any(_OR in what for what in json.loads(host.read(_RECORD) or "{}").values())


def contents(directory: Path) -> dict[str, str]:
    """What each path below a directory is, without ``OWN_FILES``. Links are not followed."""
    found = {}
    for parent, folders, files in os.walk(directory):
        skipped = ["__pycache__", *(master.OWN_FILES if parent == str(directory) else ())]
        for names in (folders, files):
            names[:] = [n for n in names if not any(fnmatch.fnmatch(n, one) for one in skipped)]
        for path in (Path(parent, name) for name in folders + files):
            if what := _what_is(path):
                found[str(path.relative_to(directory))] = what
    return found


def digest() -> str:
    """Identifies the source of the last installation."""
    return host.digest_of(json.dumps(json.loads(host.read(_RECORD) or "{}"), sort_keys=True))


def pack(directory: Path, paths: list[str], archive: Path, *as_user: str) -> None:
    """Writes some paths of a directory to a tar file."""
    names = "".join(f"./{path}\0" for path in paths)
    options = ("--no-recursion", "--null", "--files-from=-")
    host.run(*as_user, "tar", "-cf", archive, *options, given=names, cwd=directory)


def listed(paths: list[str]) -> str:
    """Names the first few."""
    return ", ".join(paths[:3]) + (f" and {len(paths) - 3:,} more" if len(paths) > 3 else "")


def _plan(changed: dict[str, str | None], before: dict[str, str]) -> _Plan:
    plan, mounts = _Plan(), host.mounts()
    new_folders: set[Path] = set()
    for path, wanted in changed.items():
        is_shared = _is_shared(path, mounts)
        # A link that a new folder replaces must not lend it the files of its target.
        present = None if Path(path).parent in new_folders else _what_is(master.DIRECTORY / path)
        if present == wanted:
            continue
        is_ours = present in before.get(path, "").split(_OR)
        if present and not _may_replace(present, wanted, is_ours=is_ours, is_shared=is_shared):
            plan.kept.append(path)
            continue
        (plan.written if wanted else plan.deleted).append(path)
        if present:
            plan.replaced.append(path)
        if wanted == _FOLDER:
            new_folders.add(Path(path))
    return plan


def _may_replace(present: str, wanted: str | None, *, is_ours: bool, is_shared: bool) -> bool:
    if wanted is None:
        return is_ours and not is_shared
    if is_shared:
        return is_ours and _FOLDER not in (present, wanted)
    is_link_for_folder = wanted == _FOLDER and present.startswith("link ")
    return is_ours or not is_link_for_folder


def _is_shared(path: str, mounts: set[Path]) -> bool:
    top = master.DIRECTORY.resolve()
    parents = [top / one for one in Path(path).parents if one.name]
    return top / path in mounts or any(one in mounts or one.is_symlink() for one in parents[::-1])


def _what_is(path: Path) -> str | None:
    try:
        if path.is_symlink():
            return f"link {os.readlink(path)}"
        if path.is_file():
            return f"{'program' if path.stat().st_mode & 0o100 else 'file'} {host.digest(path)}"
        return _FOLDER if path.exists() else None
    except PermissionError:
        # NFS gives root no rights.
        return "unreadable"


def _installed(wanted: dict[str, str]) -> dict[str, str]:
    text = host.read(_RECORD)
    if text and (master.DIRECTORY / "buildbot.tac").exists():
        return dict(json.loads(text))
    return {path: it for path, it in wanted.items() if _what_is(master.DIRECTORY / path) == it}


@contextlib.contextmanager
def _packed(directory: Path, paths: list[str], *as_user: str) -> Iterator[str]:
    """A temporary archive of some paths, which the user ``buildbot`` can read."""
    with tempfile.NamedTemporaryFile(dir=master.HOME.parent) as archive:
        host.run("chown", "buildbot", archive.name)
        pack(directory, paths, Path(archive.name), *as_user)
        yield archive.name


def _replace(deleted: list[str], written: list[str], archive: str) -> None:
    directory, mounts = master.DIRECTORY, host.mounts()
    paths = sorted({*deleted, *_bytecode(deleted + written)}, reverse=True)
    names = "".join(f"./{path}\0" for path in paths if not _is_shared(path, mounts))
    delete = ("xargs", "-0r", "sh", "-ec", _DELETE, "sh")
    host.run(*master.AS_BUILDBOT, *delete, given=names, cwd=directory)
    host.run(*master.AS_BUILDBOT, "tar", "-xf", archive, cwd=directory)
    host.run("sync", "--file-system", directory)


def _bytecode(paths: list[str]) -> Iterator[str]:
    """Python would use it for a new module of the same size and time."""
    for module in (Path(path) for path in paths if path.endswith(".py")):
        cache = module.with_name("__pycache__")
        for file in (master.DIRECTORY / cache).glob(f"{glob.escape(module.stem)}.*.pyc"):
            yield from (str(cache), str(cache / file.name))
