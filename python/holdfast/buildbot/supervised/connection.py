"""A master's connections to its supervisor.

Threads send the reports and read the orders, also while the reactor is busy.
"""

from __future__ import annotations

import contextlib
import faulthandler
import os
import socket
import threading
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Callable

from holdfast import __version__
from holdfast.buildbot.supervisor import wire
from holdfast.buildbot.supervisor.wire import Channel, Orders, Report

if TYPE_CHECKING:
    from collections.abc import Collection

ERRORS_MAX = 10
TEXT_CHARACTERS_MAX = 2000
LOAN_S = 30.0
"""How long the reactor waits for a socket, in seconds."""


class Connection:
    """Has the newest orders, and sends the newest report. Any thread may change the report."""

    def __init__(self, reports: int, loans: int) -> None:
        self._reports, self._loans = (
            Channel(socket.socket(fileno=one)) for one in (reports, loans)
        )
        self._loans.socket.settimeout(LOAN_S)
        for descriptor in map(int, os.listdir("/proc/self/fd")):
            # A daemon that a build starts must not keep the directory's lock.
            with contextlib.suppress(OSError):
                os.set_inheritable(descriptor, descriptor <= 2)
        self.report = Report(version=__version__)
        self.attach(on_orders=lambda: None, is_hung=lambda: False)
        self._changing = threading.RLock()
        self._sending = threading.Lock()
        self._changed = threading.Event()
        self.orders: Orders = self._next_orders()
        if self.orders.stacks is not None:
            # These handlers run also while one call of C holds Python's lock.
            faulthandler.register(wire.SHOW_REACTOR, self.orders.stacks, all_threads=False)
            faulthandler.register(wire.SHOW_THREADS, self.orders.stacks, all_threads=True)
        for run in (self._send_reports, self._read_orders):
            threading.Thread(target=run, name="holdfast-supervisor", daemon=True).start()

    def attach(self, *, on_orders: Callable[[], None], is_hung: Callable[[], bool]) -> None:
        """Sets two functions, which are called on other threads."""
        self._on_orders, self._is_hung = on_orders, is_hung

    def tell(self, **changes: Any) -> None:
        """Changes the report."""
        with self._changing:
            before, self.report = self.report, replace(self.report, **changes)
        if self.report != before:
            self._changed.set()

    def add_error(self, text: str) -> None:
        """Adds a cause of a failed start or reconfiguration."""
        with self._changing:
            errors = dict.fromkeys([*self.report.errors, text[:TEXT_CHARACTERS_MAX]])
            self.tell(errors=list(errors)[:ERRORS_MAX])

    def flush(self) -> None:
        """Sends the report now."""
        with self._sending:
            self._reports.send(replace(self.report, is_hung=self._is_hung()))

    def borrow(self, name: str, mode: int, needed: Collection[str]) -> socket.socket:
        """Returns a listening socket. Blocks. ``needed`` are this master's other sockets.

        Raises:
            OSError: the address cannot be used.
        """
        self._loans.send({"name": name, "mode": mode, "needed": list(needed)})
        try:
            answer, lent, _, _ = socket.recv_fds(self._loans.socket, 4096, 1)
        except socket.timeout:
            # A late answer would be taken for that of the next request.
            self._loans.socket.shutdown(socket.SHUT_RDWR)
            raise
        if not lent:
            number, _, why = answer.decode().partition(" ")
            raise OSError(int(number or 0), why)
        one = socket.socket(fileno=lent[0])
        one.set_inheritable(False)
        one.setblocking(False)
        return one

    def _send_reports(self) -> None:
        # The other thread ends the process when the supervisor is gone.
        with contextlib.suppress(OSError):
            while True:
                self._changed.clear()
                self.flush()
                self._changed.wait(wire.REPORT_S)

    def _read_orders(self) -> None:
        while True:
            self.orders = self._next_orders()
            self._on_orders()

    def _next_orders(self) -> Orders:
        try:
            while not (messages := self._reports.receive()):
                pass
        except EOFError:
            # The kernel's signal does not reach a process that has changed its user.
            os._exit(1)
        return wire.parsed(Orders, messages[-1])
