"""A standby that runs beside a program, and that only a stop ends.

It waits while another process has its name. After any error it releases, pauses, and stands by
again. A flavour adds only its *worker*: the thread or coroutine that takes the turns and runs the
work. The package's thread ends the run, so a stop is complete even if the worker's event loop has
gone.

Invariants:
- Those of ``standby``. So work that outlasts a stop keeps the change source.
- A master that pauses has no lease, so another process can take its name.
- A worker that ends without a stop, or whose event loop is closed, is logged and stops the run.
- The status only reads fields and the clock. Any thread or signal handler may ask for it.
"""

from __future__ import annotations

import contextlib
import logging
import math
import os
from concurrent.futures import CancelledError
from typing import TYPE_CHECKING, Any

from holdfast._engine import boottime, scope, task
from holdfast._standby import uwsgi
from holdfast._standby.standby import Run
from holdfast.errors import HoldfastError
from holdfast.standby import StandbyStatus

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator
    from concurrent.futures import Future

    from holdfast._standby.candidate import Settings
    from holdfast._standby.standby import Standby
    from holdfast._standby.turn import Turn

log = logging.getLogger("holdfast")

_PAUSE_FIRST = 1.0
"""The pause after an error, in seconds. It doubles with each further one."""
_PAUSE_MAX = 30.0
"""Longest pause, in seconds."""
_MEMORY = 60.0
"""How long an error counts after its pause, in seconds."""
_STOP_SHARE = 0.5
"""A stop gives the work this share of the ttl."""
_UNWIND_MAX = 1.0
"""How long a stop waits for work that it has cut off, in seconds."""
_LATE_MAX = 1.0
"""How long a blocking stop waits beyond the limits that the package's thread keeps, in seconds."""
_CANCELLED = "its task was cancelled, as at the end of an event loop"


class Started:
    """The runs of one flavour that have not ended."""

    def __init__(self) -> None:
        self._runs: set[Background] = set()

    def add(self, standby: Standby, work: object) -> Background:
        """Begins a run. Its worker must call :meth:`Background.quit` when it ends.

        Raises:
            RuntimeError: the standby is already running, or uWSGI is about to fork or patch.
        """
        uwsgi.check_start()
        run = Background(standby.settings)

        async def supervise() -> None:
            try:
                await run.end_after_stop()
            finally:
                self._runs.discard(run)
                standby.remove(run)

        try:
            standby.add(run, work)
            self._runs.add(run)
            task.spawn(supervise)
        except BaseException:
            self._runs.discard(run)
            standby.remove(run)
            raise
        return run

    def stop_all(self) -> Future[None]:
        """Stops all runs together, as :func:`stop`."""
        return stop(self._runs.copy())

    @property
    def stop_seconds_max(self) -> float:
        """How long a thread waits for :meth:`stop_all`."""
        return max((run.stop_seconds_max for run in self._runs.copy()), default=0.0)


def stop(runs: Collection[Background]) -> Future[None]:
    """Stops runs. The future is done when they have settled; cancelling it stops only the wait."""
    # A forked child has copies of its parent's runs.
    own = [run for run in runs if run.pid == os.getpid()]
    for run in own:
        run.stop()

    async def settled() -> None:
        for run in own:
            await task.any_of(run.ended, run.given_up)

    return task.hand_over(settled) if own else task.done(None)


class Backoff:
    """The pauses after a series of errors. Times are on CLOCK_BOOTTIME."""

    def __init__(self) -> None:
        self.pause = 0.0
        """In seconds."""
        self._last = ("", -math.inf)

    def note(self, error: str, now: float) -> None:
        """Records an error, and sets the pause after it."""
        is_first = self.error(now) is None
        self.pause = _PAUSE_FIRST if is_first else min(2 * self.pause, _PAUSE_MAX)
        self._last = (error, now + self.pause + _MEMORY)

    def error(self, now: float) -> str | None:
        """The last error, while it counts."""
        error, until = self._last
        return error if now < until else None


class Background(Run[Any]):
    """One call of ``start``."""

    _WAITS_FOR_NAME = True

    def __init__(self, settings: Settings) -> None:
        super().__init__(settings)
        self._backoff = Backoff()
        self._is_pausing = False
        self._interruption: str | None = None
        self._absence: str | None = None
        self._has_quit: task.Signal[bool] = task.Signal()

    @property
    def status(self) -> StandbyStatus:
        if self.pid != os.getpid() or self.ended.told:
            return StandbyStatus.STOPPED
        if self._stopped.told:
            return StandbyStatus.STOPPING
        if self._is_pausing:
            return StandbyStatus.PAUSING
        turn = self._candidate.turn
        if turn is not None and turn.is_working:
            return StandbyStatus.STOPPING if turn.is_stopping else StandbyStatus.OWNER
        return self._candidate.status

    @property
    def last_error(self) -> str | None:
        if self.pid != os.getpid():
            return f"it runs in process {self.pid}; start it after the fork"
        if why := self._interruption or self._absence:
            return why
        outage = None if self._is_pausing else self._candidate.outage
        return self._backoff.error(boottime.now()) if outage is None else _described(outage)

    @property
    def stop_seconds_max(self) -> float:
        """How long a thread waits for a stop, even if the package's thread is held up."""
        return self._settings.ttl * _STOP_SHARE + _UNWIND_MAX + self.leave_seconds_max + _LATE_MAX

    @contextlib.contextmanager
    def serving(self) -> Iterator[None]:
        """Surrounds the worker, and calls :meth:`quit`."""
        try:
            yield
        except BaseException as error:
            self.quit(error)
            raise
        self.quit(None)

    def quit(self, error: BaseException | None) -> None:
        """Tells that the worker has ended: by this error, else by a stop or a cancellation."""
        if self.pid == os.getpid():
            self.end_without_worker(_CANCELLED if error is None else _described(error))

    def end_without_worker(self, why: str) -> None:
        self._note_interruption(why)
        self.stop()
        self._has_quit.tell(True)

    def cancel(self, cancellation: BaseException) -> None:
        self._note_interruption(_CANCELLED)
        super().cancel(cancellation)

    def _around_work(self) -> scope.Scope:
        return scope.OUTSIDE  # The run outlives the block or the turn that has started it.

    async def end_after_stop(self) -> None:
        """Waits for a stop, limits the time of the work, and releases."""
        await self._stopped.wait()
        given, turn = self._settings, self._candidate.turn
        # Work that has not begun by now never will; see `admit`.
        if turn is not None and turn.is_working:
            if not await self._has_quit.wait(given.ttl * _STOP_SHARE):
                turn.cut_off()
            if not await self._has_quit.wait(_UNWIND_MAX):
                message = "master %s has not stopped its work, and keeps %s until that ends"
                log.error(message, given.master, given.source)
                self.given_up.tell(True)
                await self._has_quit.wait()
        await self._left()

    async def _seek(self) -> Turn:
        if self._absence is not None:
            self._backoff.note(self._absence, boottime.now())
            self._absence = None
        while True:
            if self._is_pausing:
                await self._release()
                await task.sleep(self._backoff.pause)
                self._candidate.note(StandbyStatus.CONNECTING)
                self._is_pausing = False
            try:
                return await self._candidate.next_turn()
            except CancelledError:
                raise
            except Exception as error:
                is_bug = not isinstance(error, HoldfastError)
                self._note_error("cannot stand by", _described(error), error if is_bug else None)

    def _outlasts(self, turn: Turn, error: BaseException) -> bool:
        # Ctrl-C is meant for the program. A worker's coroutine is closed when the interpreter ends.
        if self.is_awaiting_work:
            return False
        if turn.is_stopping or self._is_last:
            self._log_late(error)
        else:
            self._note_error("has failed in its work", _described(error), error)
        return True

    def _note_return(self, turn: Turn) -> None:
        if not turn.is_stopping and not self._is_last:
            turn.note_failure()
            text = "the work returned unasked; end it with turn.wait_stopping()"
            self._note_error("has failed in its work", text, None)

    def _note_error(self, what: str, text: str, traced: BaseException | None) -> None:
        self._backoff.note(text, boottime.now())
        self._is_pausing = True
        message, name = "master %s %s, and pauses for %g s: %s", self._settings.master
        log.error(message, name, what, self._backoff.pause, text, exc_info=traced)

    def _note_absence(self, why: str) -> None:
        self._absence, self._is_pausing = why, True
        super()._note_absence(why)

    def _note_interruption(self, why: str) -> None:
        if not self._is_last:
            self._interruption = why
            log.warning("master %s ends without a stop: %s", self._settings.master, why)


def _described(error: BaseException) -> str:
    """The error's type and message. A faulty ``__str__`` must not end the master."""
    name = type(error).__name__
    try:
        return f"{name}: {error}" if str(error) else name
    except Exception:
        return name
