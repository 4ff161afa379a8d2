"""A standby as its program sees it: when the work runs, and what its end means.

The work runs on the caller's thread or event loop. A flavour adds only its way to wait and to
cancel; ``candidate`` gets the turns, and ``turn`` keeps their time. ``background`` has the variant
that only a stop ends.

Invariants:
- The change source is released only while no work runs, also if the client is closed.
- A turn that no worker attends for one ttl is released. The run goes on when its worker returns.
- A run belongs to one process. A forked child neither stops it nor releases anything.
- An error that ends a run is also logged, because nobody may be waiting for that run.
"""

from __future__ import annotations

import contextlib
import logging
import os
import threading
from functools import partial
from typing import TYPE_CHECKING, Any, Callable, Generic, TypeVar

from holdfast._engine import arguments, loop, scope, task
from holdfast._standby.candidate import ANSWER_MAX, Candidate, Settings
from holdfast.errors import HoldfastError, LeaseLost, StaleFence

if TYPE_CHECKING:
    from collections.abc import Iterator
    from concurrent.futures import Future

    from holdfast._standby.turn import Turn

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

    @property
    def settings(self) -> Settings:
        return self._settings

    def stop(self) -> None:
        """Stops the current run and all later ones."""
        self._is_stopped = True
        if run := self._runs.get(os.getpid()):
            run.stop()

    async def ended(self) -> None:
        """Waits until the current run, if there is one, has ended or given up on its work."""
        if run := self._runs.get(os.getpid()):
            await task.any_of(run.ended, run.given_up)

    @contextlib.contextmanager
    def running(self, work: object) -> Iterator[Run[Any]]:
        """Surrounds a call of ``run``."""
        run: Run[Any] = Run(self._settings)
        try:
            self.add(run, work)
            yield run
        finally:
            self.remove(run)

    def add(self, run: Run[Any], work: object) -> None:
        """Makes a run the current one. Call :meth:`remove` afterwards, even if this raises."""
        if not callable(work):
            raise arguments.wrong("work", work, "a function that takes a turn")
        if self._runs.setdefault(run.pid, run) is not run:
            raise RuntimeError(f"master {self._settings.master!r} is already running")
        run.end_with_client()
        if self._is_stopped:
            run.stop()

    def remove(self, run: Run[Any]) -> None:
        """Ends a run whose work has ended."""
        if self._runs.get(os.getpid()) is run:
            run.leave()  # A signal handler may have raised before the flavour got this far.
            del self._runs[run.pid]
            run.ended.tell(True)


class _TooLate(Exception):
    """A turn was stopping before its work could start."""


class Run(Generic[T]):
    """One call of ``run``. The coroutines are for the loop's thread."""

    _WAITS_FOR_NAME = False

    def __init__(self, settings: Settings) -> None:
        self.pid = os.getpid()
        self.result: T | None = None
        """The flavour stores the result of the work here, inside :meth:`judging`."""
        self.ended: task.Signal[bool] = task.Signal()
        self.given_up: task.Signal[bool] = task.Signal()
        """Fires if a stop with a time limit no longer waits for the work."""
        self.thread = threading.current_thread()
        """The thread of the work."""
        self.work_task: object = None
        """The task of the work, under asyncio."""
        self.is_awaiting_work = False
        """Set while an asynchronous worker waits. An error then does not come from the work."""
        self._settings = settings
        self._candidate = Candidate(settings, waits_for_name=self._WAITS_FOR_NAME)
        self._seeking: Future[Turn | None] = task.done(None)
        self._stopped: task.Signal[bool] = task.Signal()
        self._cancellation: BaseException | None = None
        self._leaving: Future[None] | None = None
        self._forget: Callable[[], None] = lambda: None
        # The time limit for taking a turn up, and the release of a turn that has no worker.
        self._unattended: list[Future[None] | loop.Timer] = []

    @property
    def settings(self) -> Settings:
        return self._settings

    @property
    def leave_seconds_max(self) -> float:
        """How long the last release may take."""
        return _LEAVE_MAX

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
        self._attend()
        if self._is_last:
            return None
        self._seeking = task.start(task.unless(self._stopped, self._seek))
        turn = await task.wait(self._seeking)
        if turn is not None:
            check = partial(self._check_taken_up, turn)
            self._unattended.append(loop.here().call_later(self._settings.ttl, check))
        return turn

    def admit(self, turn: Turn) -> None:
        """Called right before the work, which a busy event loop may reach long after the grant."""
        turn.is_taken_up = turn.is_working = True
        if self._is_last or turn.is_stopping:
            raise _TooLate

    def release_unattended(self, why: str) -> None:
        """Gives back the current turn, whose work cannot run. On the loop's thread only."""
        if self._candidate.turn is not None and self._seeking.done():
            self._note_absence(why)
            self._unattended.append(task.spawn(self._release()))

    def end_without_worker(self, why: str) -> None:
        """Ends a run whose worker can never run again. On the loop's thread only."""
        if not self._is_last:
            log.error("master %s ends without a stop: %s", self._settings.master, why)
        self.leave()

    @contextlib.contextmanager
    def judging(self, turn: Turn, *cancelled: type[BaseException]) -> Iterator[None]:
        """Fences the work, and drops its result or error if the master stands by again.

        ``cancelled`` is the error with which the flavour cancels work.
        """
        try:
            with scope.within(self._around_work().adding(turn.grant)):
                yield
        except _TooLate:
            pass
        except BaseException as error:
            # Work may also stop by cancelling what it awaits.
            if isinstance(error, cancelled) and turn.is_stopping:
                if turn.cancelled.told:
                    log.warning("master %s has cancelled its work", self._settings.master)
            else:
                if isinstance(error, Exception):
                    turn.note_failure()
                if not self._outlasts(turn, error):
                    raise
        else:
            self._note_return(turn)
        finally:
            turn.is_working, turn.grant.is_left = False, True
        if self._cancellation is not None:
            raise self._cancellation

    def leave(self) -> Future[None]:
        """Gives everything back, after the work has ended. Cancelling stops only the wait."""
        return task.hand_over(self._left) if self.pid == os.getpid() else task.done(None)

    @property
    def _is_last(self) -> bool:
        return bool(self._stopped.told) or self.pid != os.getpid()

    def _around_work(self) -> scope.Scope:
        return scope.current()

    async def _seek(self) -> Turn:
        try:
            return await self._candidate.next_turn()
        except HoldfastError as error:
            log.error("master %s cannot stand by, and ends: %s", self._settings.master, error)
            raise

    def _check_taken_up(self, turn: Turn) -> None:
        why = f"its event loop or thread has not started the work within {self._settings.ttl:g} s"
        if not turn.is_taken_up:
            turn.ask(why)
        # Only now, because `admit` sets this before it looks for a request to stop.
        if not turn.is_taken_up:
            self.release_unattended(why)

    def _note_absence(self, why: str) -> None:
        log.error("master %s releases %s: %s", self._settings.master, self._settings.source, why)

    def _attend(self) -> None:
        while self._unattended:
            self._unattended.pop().cancel()

    async def _release(self) -> None:
        # If this fails, the lease is no longer renewed, and the next turn repeats the release.
        with contextlib.suppress(TimeoutError, HoldfastError):
            await task.within(ANSWER_MAX, task.start(self._candidate.leave()))

    def _outlasts(self, turn: Turn, error: BaseException) -> bool:
        """Logs an error of the work; returns whether the run goes on."""
        if isinstance(error, (KeyboardInterrupt, SystemExit, GeneratorExit)):
            return False
        if isinstance(error, Exception) and self._rejoins(turn):
            self._log_late(error)
            return True
        message = "master %s has failed in its work, and ends: %r"
        log.error(message, self._settings.master, error, exc_info=error)
        return False

    def _note_return(self, turn: Turn) -> None:
        if self._rejoins(turn):
            self.result = None
        elif not self._is_last:
            log.info("master %s ends, because its work has returned", self._settings.master)
            self._stopped.tell(True)

    def _log_late(self, error: BaseException) -> None:
        is_expected = isinstance(error, (StaleFence, LeaseLost))
        level, traced = (logging.INFO, None) if is_expected else (logging.ERROR, error)
        message = "the work of master %s failed while it stopped: %s"
        log.log(level, message, self._settings.master, error, exc_info=traced)

    def _rejoins(self, turn: Turn) -> bool:
        # In this order: `stop` may come in between, and also makes the turn stop.
        return turn.is_stopping and not self._is_last

    async def _left(self) -> None:
        if self._leaving is None:
            self._stopped.tell(True)
            self._leaving = task.start(self._leave())
        await task.wait(task.follow(self._leaving))

    async def _leave(self) -> None:
        # After a stop from another thread, the search for a turn may end a round later.
        await task.first(self._seeking)
        self._attend()
        try:
            await task.within(_LEAVE_MAX, task.start(self._candidate.leave()))
            log.info("master %s has stopped", self._settings.master)
        except (TimeoutError, HoldfastError) as error:
            why = str(error) or "the cluster does not answer"
            log.warning("master %s leaves its lease to expire: %s", self._settings.master, why)
        finally:
            self._forget()

    async def _end(self, is_exit: bool) -> None:
        self.stop()
        turn = self._candidate.turn
        # At the exit, only a daemon thread can go on with its work.
        if turn is None or not turn.is_working or (is_exit and not self.thread.daemon):
            await self._left()
            return
        if not is_exit:
            self.end_with_client()  # This keeps the session that renews the lease.
        await self.ended.wait(min(_CLOSE_MAX, self._settings.context.call_seconds / 2))
