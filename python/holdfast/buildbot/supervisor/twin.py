"""One master's process, as the supervisor sees it."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import sys
import time
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from holdfast.buildbot.supervisor import directory, processes, sockets, wire
from holdfast.buildbot.supervisor.wire import Channel, Failure, Orders, Report

if TYPE_CHECKING:
    from collections.abc import Sequence

FROZEN_S = 20.0
"""A master is killed if it has not reported for this long, in seconds."""
FIRST_REPORT_S = 120.0
"""The same before its first report, while Python loads."""
_MAIN = "from holdfast.buildbot.supervised import main; main()"
_ADVICE = {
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
    """

    def __init__(self, orders: Orders, generation: int, shared: Sequence[int]) -> None:
        self.orders = orders
        self.generation = generation
        self.report = Report()
        self.started_at = time.time()
        self.is_replacement = False
        """Whether it was started because another master had ended unasked."""
        self.signalled: signal.Signals | None = None
        """The last signal that has asked it to end."""
        self.running_s = 0.0
        """The time since it has finished its start."""
        self.patience_s = FIRST_REPORT_S
        """The time left for its next report."""
        (reports, far_reports), (loans, far_loans) = socket.socketpair(), socket.socketpair()
        with far_reports, far_loans:
            ends = [far_reports.fileno(), far_loans.fileno()]
            command = [sys.executable, "-c", _MAIN, *map(str, ends)]
            self._process = processes.spawn(command, pass_fds=[*ends, *shared])
        self.pid = self._process.pid
        self.reports, self.loans = Channel(reports), Channel(loans)
        reports.setblocking(False)
        loans.setblocking(False)
        self._send()

    @property
    def role(self) -> str:
        """Its role at its last report."""
        return self.report.role

    @property
    def is_leaving(self) -> bool:
        """Whether it will end, perhaps after its builds."""
        return self.signalled is not None or self.report.is_stopping

    def __str__(self) -> str:
        return f"master {self.orders.slot} (pid {self.pid})"

    def order(self, **changes: Any) -> None:
        """Changes its orders."""
        if (changed := replace(self.orders, **changes)) != self.orders:
            self.orders = changed
            self._send()

    def ask_to_end(self, how: signal.Signals) -> None:
        """Sends one of Buildbot's signals, once. A starting master handles none, and is killed."""
        how = signal.SIGKILL if self.role == wire.STARTING else how
        if self.signalled not in (how, signal.SIGKILL) and (
            self.signalled is not signal.SIGTERM or how is signal.SIGKILL
        ):
            self.signalled = how
            os.kill(self.pid, how)

    def read_reports(self) -> None:
        """Takes in its newest report. Raises ``EOFError`` when it has ended."""
        for fields in self.reports.receive():
            self.report, self.patience_s = wire.parsed(Report, fields), FROZEN_S

    def lend(self, kept: sockets.Sockets) -> None:
        """Answers its request for a socket. Raises ``EOFError`` when it has ended."""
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
        """Reads its last report. After a crash, ends its commands: they share files with heirs."""
        self._process.returncode = code
        if code != 0:
            processes.end_session(self.pid)
        with contextlib.suppress(EOFError, OSError):
            # A report is smaller than the socket's buffer, which a few reads empty.
            for _ in range(100):
                self.read_reports()
        self.reports.socket.close()
        self.loans.socket.close()

    def failure(self, what: str) -> Failure:
        """Says why its start or its last reconfiguration has failed."""
        report, code = self.report, self._process.returncode
        log = directory.LOG if self.orders.is_first else directory.STANDBY_LOG
        cause = "\n".join(report.errors)
        if not cause and code is not None:
            cause = f"it {processes.describe_end(code)}. {directory.last_line(directory.ERROR_LOG)}"
        if self.role != wire.STARTING:
            log = directory.LOG
        advice = _ADVICE.get(report.error_code, f"correct it and try again; {log} has the details")
        return Failure(report.error_code, what, cause.strip(), advice)

    def _send(self) -> None:
        try:
            self.reports.send(self.orders)
        except OSError:
            # It has ended, or has read no orders for a very long time.
            self.patience_s = 0.0
