"""The supervisor's loop serves callers, signals and systemd, also as a daemon."""

# guarantee: drop-in-supervisor

from __future__ import annotations

import contextlib
import json
import os
import selectors
import signal
import socket
import time
from types import SimpleNamespace

import pytest

from holdfast.buildbot.supervisor import command, directory, server, wire
from holdfast.buildbot.supervisor.wire import Channel
from tests.support.fork import start_for_result
from tests.support.scale import HANG

STOP_S = 30
"""Obedient masters need far fewer turns of the loop to stop."""


class Loop:
    """The clock and the signals of the real ``Server``. Each of its turns takes a second.

    The masters do as they are told. ``script`` is a generator that acts between the turns, and
    yields how many seconds shall pass.
    """

    def __init__(self, machine, monkeypatch, sockets):
        self.script = None
        self._machine, self._sockets, self._due, self._wakeup = machine, sockets, 0, []
        turn = self._turn

        class Selector(selectors.PollSelector):
            def select(self, _):
                turn()
                return super().select(0)

        handlers = {"signal": lambda *_: None, "set_wakeup_fd": self._wakeup.append}
        polling = SimpleNamespace(PollSelector=Selector, EVENT_READ=selectors.EVENT_READ)
        monkeypatch.setattr(server, "signal", SimpleNamespace(**{**vars(signal), **handlers}))
        monkeypatch.setattr(server, "selectors", polling)
        monkeypatch.setattr(server, "time", SimpleNamespace(monotonic=lambda: machine.now))
        monkeypatch.setattr(server, "Site", lambda *_, **__: machine.site)

    def signal(self, number):
        os.write(self._wakeup[0], bytes([number]))

    def call(self, **request):
        channel = Channel(self._sockets.enter_context(directory.connect()))
        channel.socket.setblocking(False)
        if request:
            channel.send(request)
        return channel

    def _turn(self):
        machine = self._machine
        machine.now += 1
        if machine.now >= self._due:
            seconds = next(self.script, None)
            assert seconds, "the site has outlived its script"
            self._due = machine.now + seconds
        for master in machine.living:
            machine.obey(master)
            master.run()


@pytest.fixture
def loop(machine, monkeypatch):
    with contextlib.ExitStack() as sockets:
        yield Loop(machine, monkeypatch, sockets)


@pytest.fixture
def serve(loop, run):
    """Runs a site in the foreground while a script acts, and then stops it with a signal."""

    def serve(script, number=signal.SIGTERM):
        def whole():
            yield from script
            loop.signal(number)
            yield STOP_S

        loop.script = whole()
        assert run("start --nodaemon")[0] == 0
        assert next(loop.script, None) is None, "the site has stopped early"

    return serve


@pytest.mark.parametrize(
    ("number", "passed_on"), [(signal.SIGINT, signal.SIGTERM), (signal.SIGUSR1, signal.SIGUSR1)]
)
def test_signals_mean_what_they_mean_to_buildbot(machine, loop, serve, number, passed_on):
    def script():
        yield 5
        loop.signal(signal.SIGCHLD), loop.signal(signal.SIGHUP)
        yield 5
        assert [machine.orders(one).reconfig for one in machine.living] == [1, 0]

    serve(script(), number)
    assert [one.signals for one in machine.all] == [[passed_on]] * 2
    assert not directory.PID_FILE.exists()
    assert directory.LOG.stat().st_mode & 0o777 == 0o644


def test_caller_hears_every_ten_seconds_why_it_waits_and_then_the_result(machine, loop, serve):
    def script():
        yield 5
        caller, silent = loop.call(command="reconfig"), loop.call()
        yield 25
        assert [list(one) for one in caller.receive()] == [["waiting"]] * 2
        machine.all[0].says(reconfig=1)
        yield 2
        assert caller.receive() == [{"result": {"lines": ["Reconfigured."]}}]
        assert (caller.socket.recv(1), silent.receive()) == (b"", [])

    serve(script())


@pytest.mark.parametrize("sent", [b"GET /\n", b"[1]\n", b"x" * 5001], ids=["text", "list", "long"])
def test_caller_that_sends_no_request_is_dropped(loop, serve, monkeypatch, sent):
    def script():
        caller = loop.call().socket
        caller.sendall(sent)
        yield 3
        assert caller.recv(1) == b""

    monkeypatch.setattr(wire, "LINE_BYTES_MAX", 5000)
    serve(script())


def test_caller_beyond_the_limit_waits_until_another_has_left(loop, serve, monkeypatch):
    def script():
        first, second = loop.call(), loop.call(command="status")
        yield 5
        assert second.receive() == []
        first.socket.close()
        yield 5
        assert second.receive()[0]["result"]["verdict"] == "healthy"

    monkeypatch.setattr(server, "CALLERS_MAX", 1)
    serve(script())


def test_restart_goes_on_without_its_caller(machine, loop, serve):
    def script():
        yield 5
        loop.call(command="restart", python="/new/python").socket.close()
        yield 15
        assert [one.python for one in machine.living] == ["/new/python"] * 2

    serve(script())


def test_failed_restart_is_told_to_its_caller_and_does_not_fail_the_unit(machine, loop, serve):
    def script():
        yield 5
        caller = loop.call(command="restart")
        yield 3
        machine.all[2].exits(1)
        yield 2
        assert caller.receive()[0]["failure"][0] == "bad-configuration"

    serve(script())


def test_stop_before_the_first_master_is_no_failure(machine, serve):
    serve([])
    assert machine.all == []


def test_stop_returns_only_when_the_ports_are_free(machine, loop, run, monkeypatch):
    callers, early = [], []

    def script():
        callers.append(loop.call(command="stop", waits=True))
        yield STOP_S

    loop.script = script()
    monkeypatch.setattr(machine.site.sockets, "close", lambda: early.extend(callers[0].receive()))
    run("start --nodaemon")
    assert (early, callers[0].receive()) == ([], [{"result": {"lines": ["Stopped."]}}])


def test_failed_start_sets_the_exit_code(machine, loop, run):
    def script():
        yield 1
        machine.all[0].says(errors=["the schema is old"], error_code="old-schema").exits(1)
        yield STOP_S

    loop.script = script()
    code, said = run("start --nodaemon")
    assert (code, "help: a new schema needs a full stop" in said) == (8, True)


def test_systemd_is_told_once_when_a_master_has_started(serve, monkeypatch):
    def heard():
        with contextlib.suppress(BlockingIOError):
            return systemd.recv(100, socket.MSG_DONTWAIT)

    def script():
        for message in (None, b"READY=1", None):
            yield 1
            assert heard() == message

    monkeypatch.setenv("NOTIFY_SOCKET", "systemd")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind("systemd")
        serve(script())


@pytest.mark.parametrize("flag", ["", "--quiet"])
def test_daemon_outlives_its_start_and_serves_the_other_commands(loop, run, monkeypatch, flag):
    def while_the_test_runs():
        deadline = time.monotonic() + HANG
        while directory.TAC.exists() and time.monotonic() < deadline:
            time.sleep(0.002)
            yield 1

    loop.script = while_the_test_runs()
    monkeypatch.setattr(command, "STATUS_S", HANG)
    try:
        code, said = start_for_result(lambda: run(f"start {flag}"))()
        assert (code, "Running, with a standby." in said) == (0, not flag)
        assert directory.PID_FILE.stat().st_mode & 0o777 == 0o600
        assert json.loads(run("status -o json")[1])["supervisor"]["pid"] == directory.named_pid()
        assert run("start")[0] == 9
        assert run("restart")[1].startswith("Restarted: master 3")
        assert run("stop -q") == (0, "")
        assert run("status") == (3, "Not running.\n")
    finally:
        directory.TAC.unlink()
