"""Asks a build's worker between two steps, with commands that every stock worker has."""

from __future__ import annotations

import stat
from typing import Any

from buildbot.process.remotecommand import RemoteCommand
from buildbot.process.remotetransfer import StringFileWriter
from twisted.internet import defer, error
from twisted.python.failure import Failure
from twisted.spread import pb

from holdfast.buildbot.core.timers import steady
from holdfast.buildbot.shared.retries.records import Unsafe

ANSWER_S = 60.0
"""How long a build waits for one answer of its worker, in seconds."""
PROC = "/proc"
_START_TIME = 19
"""The place of a process's start time in its ``stat``, after its name; see proc(5)."""


class Disconnected(Unsafe):
    """The connection has ended before the answer."""

    def __init__(self) -> None:
        super().__init__("the worker has disconnected")


async def identify(build: Any) -> str | None:
    """Returns a text that changes when the worker's process starts again; None if there is none.

    A worker that has started again may have left its command running, or lost unsynced files.
    """
    if build.conn is None:
        raise Disconnected
    home = build.workerforbuilder.worker.worker_basedir or ".."
    status = await _read(build, f"{PROC}/self/stat")
    boot = status and await _read(build, f"{PROC}/sys/kernel/random/boot_id")
    if status and boot:
        return f"{boot} {status.split()[0]} {status.rpartition(')')[2].split()[_START_TIME]}"
    found = await ask(build, "stat", {"file": build.path_module.join(home, "twistd.pid")})
    return found and str([found["stat"][-1][part] for part in (stat.ST_INO, stat.ST_MTIME)])


async def ask(build: Any, name: str, arguments: dict[str, Any]) -> Any:
    """Runs a command of the worker; returns its updates, or None if it fails."""
    command, connection = RemoteCommand(name, arguments), build.conn
    if connection is None:
        raise Disconnected
    command.worker = build.workerforbuilder.worker
    # Buildbot interrupts only the commands of steps.
    why = Failure(error.ConnectionLost())  # type: ignore[no-untyped-call]
    lost = connection.notifyOnDisconnect(lambda: command.interrupt(why))
    try:
        running = command.run(None, connection, build.builder.name)
        await running.addTimeout(ANSWER_S, steady(build.master.reactor))
    except (error.ConnectionLost, pb.PBConnectionLost, pb.DeadReferenceError) as cause:
        raise Disconnected from cause
    except defer.TimeoutError as cause:
        raise Unsafe(f"the worker did not answer within {ANSWER_S:g} s") from cause
    finally:
        if build.conn is not None:
            lost.unsubscribe()
    return None if command.didFail() else command.updates


async def _read(build: Any, path: str) -> str | None:
    writer = StringFileWriter()
    # Workers before 0.9 know the file by another name.
    names = {"workersrc": path, "slavesrc": path, "workdir": "."}
    arguments = {**names, "writer": writer, "maxsize": 4096, "blocksize": 4096}
    return None if await ask(build, "uploadFile", arguments) is None else writer.buffer.strip()
