"""One master's process, as the supervisor sees it."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import time
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from holdfast.buildbot.supervisor import directory, memory, processes, sockets, wire
from holdfast.buildbot.supervisor.environment import Environment
from holdfast.buildbot.supervisor.hang_detector import SLOW_S, HangDetector
from holdfast.buildbot.supervisor.wire import Channel, Failure, Orders, Report

if TYPE_CHECKING:
    from collections.abc import Sequence

STACK_BYTES_MAX = 1 << 16
_ADVICE = {
    "already-running": "if a deploy has replaced the directory, stop the site in the old one first",
    "port-in-use": "stop the program that has the port, or choose another port in master.cfg",
    "old-schema": "a new schema needs a full stop: holdfast-buildbot stop --clean, "
    "buildbot upgrade-master, holdfast-buildbot start",
}


class Twin:
    """A master.

    Args:
        orders: its first orders.
        generation: the number of the start or restart whose code it runs.
        shared: the descriptors that it inherits.
        environment: its Python and its variables.
        path: the directory as given to ``start``. Commands look for it among the arguments.
    """

    def __init__(
        self,
        orders: Orders,
        generation: int,
        shared: Sequence[int],
        environment: Environment,
        path: str,
    ) -> None:
        self._stacks = processes.file_in_memory()
        self.orders = replace(orders, stacks=self._stacks.fileno())
        self.environment = environment
        self.generation = generation
        self.report = Report()
        self.started_at = time.time()
        self.is_replacement = False
        """Whether this master was started because another one had ended unexpectedly."""
        self.signalled: signal.Signals | None = None
        """The last signal that has asked the master to end."""
        self.reconfigs_before = 0
        """How many reconfigurations had been asked for when the master was started."""
        self.detector = HangDetector()
        self._is_shown = False
        """Whether the master was asked for its stack since it became blocked."""
        self._is_told = False
        """Whether the master was sent its newest orders."""
        (reports, far_reports), (loans, far_loans) = socket.socketpair(), socket.socketpair()
        with far_reports, far_loans:
            ends = [far_reports.fileno(), far_loans.fileno()]
            command = [environment.python, "-c", wire.MAIN, *map(str, ends), path]
            self._process = processes.spawn(
                command, env=environment.variables, pass_fds=[*ends, *shared, self._stacks.fileno()]
            )
        self.pid = self._process.pid
        self.reports, self.loans = Channel(reports), Channel(loans)
        reports.setblocking(False)
        loans.setblocking(False)
        memory.rank(self.pid, is_idle=not orders.is_first)
        self._send()

    @property
    def role(self) -> str:
        """The master's role in its last report."""
        return self.report.role

    @property
    def is_leaving(self) -> bool:
        """Whether the master will end, perhaps after its builds."""
        return self.signalled is not None or self.report.is_stopping

    @property
    def is_idle(self) -> bool:
        """Whether the master is starting or stands by, so that its end costs no build."""
        return self.role in (wire.STARTING, wire.STANDBY)

    @property
    def has_loaded(self) -> bool:
        """Whether the master has finished its start and all requested reconfigurations."""
        return self.role != wire.STARTING and self.report.reconfig >= self.orders.reconfig

    def __str__(self) -> str:
        return f"master {self.orders.slot} (pid {self.pid})"

    def order(self, **changes: Any) -> None:
        """Changes the master's orders."""
        if (changed := replace(self.orders, **changes)) != self.orders or not self._is_told:
            self.orders = changed
            self._send()

    def ask_to_end(self, how: signal.Signals) -> None:
        """Sends one of Buildbot's signals, once.

        A starting master handles no signal, and is killed.
        """
        how = signal.SIGKILL if self.role == wire.STARTING else how
        if self.signalled not in (how, signal.SIGKILL) and (
            self.signalled is not signal.SIGTERM or how is signal.SIGKILL
        ):
            self.signalled, self.detector.leaving_s = how, 0.0
            processes.send(self.pid, how)

    def watch(self, seconds: float, *, has_heir: bool) -> None:
        """Counts the time, and logs a slow master's stack.

        ``has_heir`` says whether another master is active.
        """
        report, detector = self.report, self.detector
        is_done = has_heir and self.is_leaving and not (report.build_count or report.has_machines)
        detector.passed(seconds, report, is_stopped=processes.is_stopped(self.pid), is_done=is_done)
        detector.leaving_s += 0.0 if self.signalled is None else seconds
        self._log_stacks()
        # A short watchdog leaves no time for the stack after a minute.
        is_slow = detector.blocked_s >= min(SLOW_S, max(report.watchdog_s or SLOW_S, wire.REPORT_S))
        if is_slow and not self._is_shown:
            is_locked = detector.silent_s > 2 * wire.REPORT_S
            processes.send(self.pid, wire.SHOW_THREADS if is_locked else wire.SHOW_REACTOR)
        self._is_shown = is_slow

    def read_reports(self) -> None:
        """Reads the master's newest report. Raises ``EOFError`` if the master has ended."""
        for fields in self.reports.receive():
            before, self.report = self.report, wire.parsed(Report, fields)
            self.detector.heard(before, self.report)
            if self.role != before.role and self._process.returncode is None:
                memory.rank(self.pid, is_idle=self.is_idle)

    def lend(self, kept: sockets.Sockets) -> None:
        """Answers a request for a socket. Raises ``EOFError`` if the master has ended."""
        for request in self.loans.receive():
            # Only the active master may take a port away from the others.
            needed = request["needed"] if self.role == wire.ACTIVE else None
            try:
                answer, lent = b"0 ", [kept.lend(request["name"], request["mode"], needed).fileno()]
            except OSError as error:
                answer, lent = f"{error.errno or -1} {error.strerror or error}".encode(), []
            with contextlib.suppress(ConnectionError):
                socket.send_fds(self.loans.socket, [answer], lent)

    def ended(self, code: int) -> None:
        """Reads the master's last report.

        After a crash, also ends the master's commands, which share files with those of the next
        master.
        """
        self._process.returncode = code
        if code != 0:
            processes.end_session(self.pid)
        with contextlib.suppress(EOFError, OSError):
            # A report is smaller than the socket's buffer, which a few reads empty.
            for _ in range(100):
                self.read_reports()
        self.reports.socket.close()
        self.loans.socket.close()
        self._log_stacks()
        self._stacks.close()

    def failure(self, what: str) -> Failure:
        """Says why the master's start or last reconfiguration has failed."""
        report, code = self.report, self._process.returncode
        log = directory.log() if self.orders.is_first else directory.STANDBY_LOG
        cause = "\n".join(report.errors)
        if not cause and code is not None:
            cause = f"it {processes.describe_end(code)}. {directory.last_line(directory.ERROR_LOG)}"
        if self.role != wire.STARTING:
            log = directory.log()
        advice = _ADVICE.get(report.error_code, f"correct it and try again; {log} has the details")
        return Failure(report.error_code, what, cause.strip(), advice)

    def _log_stacks(self) -> None:
        # The master shares the file's position.
        if self._stacks.tell():
            text = os.pread(self._stacks.fileno(), STACK_BYTES_MAX, 0).decode(errors="replace")
            self._stacks.truncate(self._stacks.seek(0))
            directory.note(f"{self} is busy or blocked here:\n{text.rstrip()}")

    def _send(self) -> None:
        self._is_told = False
        # It has ended, or is too busy to read. Orders are so short that none is sent in part.
        with contextlib.suppress(OSError):
            self.reports.send(self.orders)
            self._is_told = True
