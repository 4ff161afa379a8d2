"""Tells whether a build's directories on its worker still hold what its steps have left.

It writes nothing there, because a marker file would disturb checkouts. It compares each directory's
inode and the names at its top level.
"""

from __future__ import annotations

import stat
from typing import TYPE_CHECKING, Any

from buildbot.process.remotecommand import RemoteCommand
from twisted.internet import defer, error
from twisted.python.failure import Failure
from twisted.spread import pb

from holdfast.buildbot.shared.retries.records import Unsafe

if TYPE_CHECKING:
    from collections.abc import Iterable

DIRECTORIES_MAX = 16
"""Each directory costs two calls to the worker after each step."""
NAMES_MAX = 200
"""How many names of one directory are recorded."""
ANSWER_S = 60.0
"""How long a build waits for one answer of its worker, in seconds."""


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
    status = await _ask(build, "stat", {"file": path}, "stat")
    if status is None:
        return None, []
    names = await _ask(build, "listdir", {"dir": path}, "files")
    if names is None:
        raise Unsafe(f"the worker cannot list the directory {path!r}")
    return status[stat.ST_INO], names


async def _ask(build: Any, name: str, arguments: dict[str, str], answer: str) -> Any:
    """Runs a command of the worker; returns its answer, or None if it fails."""
    command, connection = RemoteCommand(name, arguments), build.conn
    if connection is None:
        raise Unsafe("the worker has disconnected")
    command.worker = build.workerforbuilder.worker
    # Buildbot interrupts only the commands of steps.
    why = Failure(error.ConnectionLost())  # type: ignore[no-untyped-call]
    lost = connection.notifyOnDisconnect(lambda: command.interrupt(why))
    try:
        running = command.run(None, connection, build.builder.name)
        await running.addTimeout(ANSWER_S, build.master.reactor)
    except (error.ConnectionLost, pb.PBConnectionLost, pb.DeadReferenceError) as cause:
        raise Unsafe("the worker has disconnected") from cause
    except defer.TimeoutError as cause:
        raise Unsafe(f"the worker did not answer within {ANSWER_S:g} s") from cause
    finally:
        if build.conn is not None:
            lost.unsubscribe()
    return None if command.didFail() else command.updates[answer][-1]
