"""A standby as its program sees it: when the work runs, and what its end means.

The work runs on the caller's thread or event loop. A flavour adds only its way to wait and to
cancel; ``candidate`` gets the turns, and ``turn`` keeps their time.

Invariants:
- The change source is released only while no work runs, also if the client is closed.
- A run belongs to one process. A forked child neither stops it nor releases anything.
"""

from __future__ import annotations

import contextlib
import logging
import os
import threading
from typing import TYPE_CHECKING, Any, Callable, Generic, TypeVar

from holdfast._engine import arguments, task
from holdfast._lease.candidate import Candidate, Settings
from holdfast.errors import HoldfastError, LeaseLost, StaleFence

if TYPE_CHECKING:
    from collections.abc import Iterator
    from concurrent.futures import Future

    from holdfast._lease.turn import Turn

log = logging.getLogger("holdfast")

T = TypeVar("T")

_LEAVE_MAX = 2.0
"""Longest wait for the last release, in seconds: enough for an election."""
_CLOSE_MAX = 1.0
"""How long closing the client waits for the work, in seconds. The work may be its caller."""


class Standby:
    """A master, which runs once at a time. Takes no lock, so a signal handler may stop it."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._is_stopped = False
        # By process id. `setdefault` lets only one of several threads in.
        self._runs: dict[int, Run[Any]] = {}

    def stop(self) -> None:
        """Stops the current run and all later ones."""
        self._is_stopped = True
        if run := self._runs.get(os.getpid()):
            run.stop()

    async def ended(self) -> None:
        """Waits until the current run, if there is one, has returned."""
        if run := self._runs.get(os.getpid()):
            await run.ended.wait()

    @contextlib.contextmanager
    def running(self, work: object) -> Iterator[Run[Any]]:
        """Surrounds a call of ``run``."""
        if not callable(work):
            raise arguments.wrong("work", work, "a function that takes a turn")
        run: Run[Any] = Run(self._settings)
        try:
            if self._runs.setdefault(run.pid, run) is not run:
                raise RuntimeError(f"master {self._settings.master!r} is already running")
            run.end_with_client()
            if self._is_stopped:
                run.stop()
            yield run
        finally:
            if self._runs.get(os.getpid()) is run:
                run.leave()  # A signal handler may have raised before the flavour got this far.
                del self._runs[run.pid]
                run.ended.tell(True)


class _TooLate(Exception):
    """A turn was stopping before its work could start."""


class Run(Generic[T]):
    """One call of ``run``. The coroutines are for the loop's thread."""

    def __init__(self, settings: Settings) -> None:
        self.pid = os.getpid()
        self.result: T | None = None
        """The flavour stores the result of the work here, inside :meth:`judging`."""
        self.ended: task.Signal[bool] = task.Signal()
        self._settings = settings
        self._candidate = Candidate(settings)
        self._thread = threading.current_thread()
        self._stopped: task.Signal[bool] = task.Signal()
        self._cancellation: BaseException | None = None
        self._leaving: Future[None] | None = None
        self._forget: Callable[[], None] = lambda: None

    def end_with_client(self) -> None:
        """Makes closing the client, and the exit of the program, stop this run."""
        context = self._settings.context
        self._forget = context.engine.at_close(self._end, context.namespace)

    def stop(self) -> None:
        """Asks the work to stop, and takes no further turn."""
        if self.pid == os.getpid():
            self._stopped.tell(True)
            if turn := self._candidate.turn:
                turn.ask("the program is stopping")

    def cancel(self, cancellation: BaseException) -> None:
        """As :meth:`stop`, but ``run`` raises this even if the work swallows its cancellation."""
        self._cancellation = cancellation
        self.stop()

    async def next_turn(self) -> Turn | None:
        """Ends the last turn, and waits for the next one. None: the run is over."""
        if self._is_last:
            return None
        return await task.unless(self._stopped, self._candidate.next_turn)

    def admit(self, turn: Turn) -> None:
        """Called right before the work, which a busy event loop may reach long after the grant."""
        turn.is_working = True
        if self._is_last or turn.is_stopping:
            raise _TooLate

    @contextlib.contextmanager
    def judging(self, turn: Turn, *cancelled: type[BaseException]) -> Iterator[None]:
        """Surrounds the work, and drops its result or error if the master stands by again.

        ``cancelled`` is the error with which the flavour cancels work.
        """
        try:
            yield
        except _TooLate:
            pass
        except cancelled:
            if turn.cancelled.told:
                log.warning("master %s has cancelled its work", self._settings.master)
            elif not turn.is_stopping:  # Work may stop by cancelling what it awaits.
                raise
        except Exception as error:
            if not self._rejoins(turn):
                raise
            level = logging.INFO if isinstance(error, (StaleFence, LeaseLost)) else logging.ERROR
            message = "the work of master %s failed while it stopped: %s"
            log.log(level, message, self._settings.master, error, exc_info=level == logging.ERROR)
        else:
            if self._rejoins(turn):
                self.result = None
            elif not self._is_last:
                self._stopped.tell(True)
        finally:
            turn.is_working = False
        if self._cancellation is not None:
            raise self._cancellation

    def leave(self) -> Future[None]:
        """Gives everything back, after the work has ended. Cancelling stops only the wait."""
        return task.hand_over(self._left) if self.pid == os.getpid() else task.done(None)

    @property
    def _is_last(self) -> bool:
        return bool(self._stopped.told) or self.pid != os.getpid()

    def _rejoins(self, turn: Turn) -> bool:
        # In this order: `stop` may come in between, and also makes the turn stop.
        return turn.is_stopping and not self._is_last

    async def _left(self) -> None:
        if self._leaving is None:
            self._stopped.tell(True)
            self._leaving = task.start(self._leave())
        await task.wait(task.follow(self._leaving))

    async def _leave(self) -> None:
        try:
            await task.within(_LEAVE_MAX, task.start(self._candidate.leave()))
        except (TimeoutError, HoldfastError) as error:
            why = str(error) or "the cluster does not answer"
            log.warning("master %s leaves its lease to expire: %s", self._settings.master, why)
        finally:
            self._forget()

    async def _end(self, is_exit: bool) -> None:
        self.stop()
        turn = self._candidate.turn
        # At the exit, only a daemon thread can go on with its work.
        if turn is None or not turn.is_working or (is_exit and not self._thread.daemon):
            await self._left()
            return
        if not is_exit:
            self.end_with_client()  # This keeps the session that renews the lease.
        await self.ended.wait(min(_CLOSE_MAX, self._settings.context.call_seconds / 2))
