"""Runs inside a master: records the plug-in's statements, and hurries its periodic work."""

from __future__ import annotations

import inspect
import json
import sqlite3
from pathlib import Path
from typing import Any

import sqlalchemy as sa
from twisted.internet import reactor, task

from holdfast.buildbot.core.loops import Loop
from holdfast.buildbot.separate.checkpoints import tenure

TICK_S = 0.5


def install(directory: str) -> None:
    """Appends to the files ``statements`` and ``ticks``. A tick wakes all loops."""
    loops, start = set(), Loop.start

    def append(name: str, value: Any) -> None:
        with Path(directory, name).open("a") as file:
            file.write(json.dumps(value) + "\n")

    def record(statement: str) -> None:
        if (module := _issuer()).startswith("holdfast."):
            append("statements", [module, statement])

    def connected(connection: Any, _record: Any) -> None:
        if isinstance(connection, sqlite3.Connection):
            connection.set_trace_callback(record)

    def executed(_conn: Any, cursor: Any, *_: Any) -> None:
        if not isinstance(cursor, sqlite3.Cursor):
            record(cursor.query.decode())

    def tick() -> None:
        for one in list(loops):
            one.wake()
        append("ticks", 0)

    sa.event.listen(sa.Pool, "connect", connected)
    sa.event.listen(sa.Engine, "after_cursor_execute", executed)
    Loop.start = lambda loop: loops.add(loop) or start(loop)
    tenure.AUDIT_S = TICK_S
    reactor.callFromThread(task.LoopingCall(tick).start, TICK_S)


def _issuer() -> str:
    """Returns the module that runs a statement. The fence's ``execute`` only passes it on."""
    frame = inspect.currentframe()
    while frame:
        module = frame.f_globals.get("__name__", "")
        if module.startswith(("holdfast.", "buildbot.db.")) and frame.f_code.co_name != "execute":
            return module
        frame = frame.f_back
    return ""
