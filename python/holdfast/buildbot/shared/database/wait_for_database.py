"""Lets a starting master wait for its database, where Buildbot would exit with code 0.

Every failure to connect is waited out and logged, also a wrong password or a missing database:
libpq gives no code for them, and the site may be about to create both.
"""

from __future__ import annotations

import contextlib
import signal
import threading
from collections.abc import Iterator
from typing import Any, Callable

from buildbot.db.exceptions import DatabaseNotReadyError
from twisted.internet import defer

from holdfast.buildbot.core.notes import note, note_failure
from holdfast.buildbot.core.outage import PAUSE_S, cause_of, is_outage

_REMIND_EVERY = 60
"""An unchanged cause is logged again after this many attempts."""


async def wait_for_database(master: Any) -> None:
    """Returns when the database has accepted a connection.

    Raises:
        DatabaseNotReadyError: the master was asked to stop. Buildbot then stops its reactor.
    """
    outcomes: defer.DeferredQueue[Exception | None] = defer.DeferredQueue()
    has_ended = threading.Event()
    reconfigs: list[None] = []

    def report(outcome: Exception | None) -> None:
        master.reactor.callFromThread(outcomes.put, outcome)

    # Unlike a thread of Buildbot's pool, this one cannot hold up the exit when it hangs.
    arguments = (master.db.pool.engine, report, has_ended)
    threading.Thread(target=_connect, args=arguments, daemon=True).start()
    # Buildbot handles signals only later, and Twisted's stop would wait for the start to end.
    with (
        _handling(("SIGTERM", "SIGINT", "SIGUSR1"), lambda: report(DatabaseNotReadyError())),
        _handling(("SIGHUP",), lambda: reconfigs.append(None)),
    ):
        try:
            await _log_failures(outcomes)
        finally:
            has_ended.set()
    if reconfigs:
        note_failure(master.reconfig(), "reconfiguring after the start")


async def _log_failures(outcomes: defer.DeferredQueue[Exception | None]) -> None:
    attempts, noted = 0, ""
    while (error := await outcomes.get()) is not None:
        if not is_outage(error):
            raise error
        if cause_of(error) != noted or attempts % _REMIND_EVERY == 0:
            noted = cause_of(error)
            note(f"this master starts when it can connect to its database: {noted}")
        attempts += 1


def _connect(
    engine: Any, report: Callable[[Exception | None], None], has_ended: threading.Event
) -> None:
    while not has_ended.is_set():
        try:
            engine.connect().close()
        except Exception as error:
            report(error)
            has_ended.wait(PAUSE_S)
        else:
            report(None)
            return


@contextlib.contextmanager
def _handling(names: tuple[str, ...], handle: Callable[[], None]) -> Iterator[None]:
    numbers = [getattr(signal, name) for name in names if hasattr(signal, name)]
    before = {number: signal.signal(number, lambda *_: handle()) for number in numbers}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
