"""A master's connection, with the test in place of the supervisor."""

from __future__ import annotations

import contextlib
import json
import socket
import threading
from dataclasses import replace

import pytest

from holdfast.buildbot.supervised.connection import Connection
from holdfast.buildbot.supervisor.wire import Orders, Report

from ..edges import nothing


class Supervisor(Connection):
    """Lends Unix sockets by their path, and TCP sockets on a free port of the loopback address."""

    flush = nothing

    def __init__(self):
        self.orders, self.report = Orders(run="lock.1", nth=2, slot=1, endpoint="old:1"), Report()
        self._changing, self._changed, self.lent = threading.RLock(), threading.Event(), []

    def order(self, **changes):
        self.orders = replace(self.orders, **changes)
        self._on_orders()

    def borrow(self, name, _mode, _needed):
        family, path, _ = json.loads(name)
        address = path if family == socket.AF_UNIX else ("127.0.0.1", 0)
        self.lent.append(socket.create_server(address, family=family))
        self.lent[-1].setblocking(False)
        return self.lent[-1]

    def close(self):
        for one in self.lent:
            one.close()


@pytest.fixture
def supervisor(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with contextlib.closing(Supervisor()) as made:
        yield made
