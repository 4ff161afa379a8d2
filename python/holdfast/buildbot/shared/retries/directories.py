"""Tells whether a build's directories on its worker still hold what its steps have left.

It writes nothing there, because a marker file would disturb checkouts. It compares each directory's
inode and the names at its top level.
"""

from __future__ import annotations

import stat
from typing import TYPE_CHECKING, Any

from holdfast.buildbot.shared.retries.records import Unsafe
from holdfast.buildbot.shared.retries.workers import ask

if TYPE_CHECKING:
    from collections.abc import Iterable

DIRECTORIES_MAX = 16
"""Each directory costs two calls to the worker after each step."""
NAMES_MAX = 200
"""How many names of one directory are recorded."""


async def survey(build: Any, paths: Iterable[str]) -> dict[str, Any]:
    """Describes the first directories of a list, if they exist. No step may be running."""
    found = {}
    for path in list(paths)[:DIRECTORIES_MAX]:
        inode, names = await _look(build, path)
        if inode is not None:
            found[path] = {"inode": inode, "names": sorted(names)[:NAMES_MAX]}
    return found


async def verify(build: Any, surveyed: dict[str, Any]) -> None:
    """Raises :class:`Unsafe` unless all that :func:`survey` has found is still there."""
    for path, before in surveyed.items():
        inode, names = await _look(build, path)
        if inode != before["inode"]:
            raise Unsafe(f"the directory {path!r} was removed or replaced")
        lost = set(before["names"]) - set(names)
        if lost:
            raise Unsafe(f"{min(lost)!r} is gone from the directory {path!r}")


def is_outside(build: Any, path: str) -> bool:
    """Whether a ``workdir`` is outside the builder's directory, where others may use it."""
    paths, home = build.path_module, build.getProperty("builddir", "builddir")
    full = paths.normpath(paths.join(home, path))
    return not f"{full}{paths.sep}".startswith(f"{paths.normpath(home)}{paths.sep}")


async def _look(build: Any, path: str) -> tuple[int | None, list[str]]:
    status = await ask(build, "stat", {"file": path})
    if status is None:
        return None, []
    listed = await ask(build, "listdir", {"dir": path})
    if listed is None:
        raise Unsafe(f"the worker cannot list the directory {path!r}")
    return status["stat"][-1][stat.ST_INO], listed["files"][-1]
