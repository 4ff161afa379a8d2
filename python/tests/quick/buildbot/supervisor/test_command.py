"""What the command asks of a supervisor, and what it tells its user."""

# guarantee: drop-in-supervisor, deploys-report-their-outcome

from __future__ import annotations

import contextlib
import errno
import importlib.util
import json
import os
import socket
import sys
from signal import SIGTERM, SIGUSR1
from types import SimpleNamespace

import pytest

from holdfast.buildbot.supervisor import command, directory, neighbours, status
from holdfast.buildbot.supervisor.wire import Channel
from tests.support.scale import HANG

DONE = {"result": {"lines": ["Done."]}}


class Clock:
    """Advances only in sleeps, and ends a command that would wait without end."""

    def __init__(self):
        self.now = 0.0

    def monotonic(self):
        return self.now

    def sleep(self, seconds):
        self.now += seconds
        assert self.now < HANG, "the command keeps waiting"


class Peer:
    """The process behind the control socket. Its answers are written beforehand."""

    def __init__(self, sockets):
        self._sockets, self._unused = sockets, []

    def answers(self, *messages):
        """Prepares the next connection, and returns the channel that gets its request."""
        near, far = map(self._sockets.enter_context, socket.socketpair())
        self._unused.append(near)
        channel = Channel(far)
        for message in messages:
            channel.send(message)
        far.shutdown(socket.SHUT_WR)
        return channel

    def describes(self, supervisor, **fields):
        self.answers({"result": {**status.of_stopped(), "supervisor": supervisor, **fields}})

    def connect(self):
        return self._unused.pop(0) if self._unused else None


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    monkeypatch.setattr(command, "time", made := Clock())
    return made


@pytest.fixture(autouse=True)
def _no_start(monkeypatch):
    """A start ends with the code "started", before it takes the directory."""
    monkeypatch.setattr(command, "Occupancy", lambda **_: sys.exit("started"))


@pytest.fixture
def peer(monkeypatch):
    with contextlib.ExitStack() as sockets:
        made = Peer(sockets)
        monkeypatch.setattr(directory, "connect", made.connect)
        yield made


@pytest.mark.parametrize(
    ("line", "code", "text"),
    [
        ("status", 3, "Not running.\n"),
        ("stop", 0, "Not running.\n"),
        ("reconfig", 3, "error[not-running]: the site is not running\n"),
        ("status missing", 2, "error[usage]: 'missing' is not the directory of a Buildbot master"),
        ("strat", 2, "usage: holdfast-buildbot"),
        ("checkconfig --help", 0, "Usage:"),
    ],
)
def test_commands_in_a_stopped_site(run, line, code, text):
    found, said = run(line)
    assert (found, said[: len(text)]) == (code, text)


def test_status_is_quiet_or_json_if_asked(run):
    assert run("status -q") == (3, "")
    found = json.loads(run("status -o json")[1])
    assert (found["verdict"], found["warnings"]) == ("not-running", [])


@pytest.mark.parametrize("spec", [None, SimpleNamespace(origin=None)], ids=["nothing", "a folder"])
def test_python_without_buildbot_only_steers_a_running_site(run, peer, monkeypatch, spec):
    monkeypatch.setattr(importlib.util, "find_spec", lambda _: spec)
    assert "Buildbot is not installed" in run("start")[1]
    assert "invalid choice" in run("checkconfig --help")[1]
    peer.describes({"pid": 7, "python": "/old/python"})
    restart = peer.answers(DONE)
    assert run("restart") == (0, "Done.\n")
    assert restart.receive()[0]["python"] is None


@pytest.mark.parametrize(("line", "code"), [("stop", 9), ("reconfig", 9), ("status", 3)])
def test_stock_master_is_named_and_left_alone(run, programs, line, code):
    master = programs.pose_as("python buildbot start --nodaemon")
    found, said = run(line)
    assert (found, f"process {master.pid}" in said, master.poll()) == (code, True, None)


@pytest.mark.parametrize(("flag", "text"), [("", "Done.\nwaiting: \\x1b[2J\n"), ("-q", "")])
def test_progress_is_shown_without_control_characters_unless_quiet(run, peer, flag, text):
    stop = peer.answers({"waiting": "\x1b[2J"}, DONE)
    assert run(f"stop --clean {flag}") == (0, text)
    assert stop.receive() == [{"command": "stop", "is_clean": True, "waits": True}]


def test_failure_is_shown_even_if_quiet_and_sets_the_exit_code(run, peer):
    peer.answers({"failure": ["old-schema", "what", "one\ntwo", "advice"]})
    text = "error[old-schema]: what\n  cause: one\n         two\n   help: advice\n"
    assert run("reconfig -q") == (8, text)


def test_supervisor_that_does_not_answer_is_reported(run, monkeypatch):
    monkeypatch.setattr(command, "STATUS_S", 0.01)
    directory.make_home()
    with socket.create_server(str(directory.CONTROL), family=socket.AF_UNIX):
        code, said = run("status")
    assert (code, "has not answered" in said) == (3, True)


@pytest.mark.parametrize(("number", "advice"), [(errno.EROFS, "tmpfs"), (errno.EACCES, "the user")])
def test_unusable_directory_gets_the_fitting_advice(run, monkeypatch, number, advice):
    def fail():
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(directory, "connect", fail)
    code, said = run("start")
    assert (code, advice in said) == (1, True)


@pytest.mark.parametrize(
    ("flag", "main_pid", "is_sent"), [("", 8, False), ("", 7, True), ("--replace-env", 8, True)]
)
def test_restart_sends_secrets_only_if_asked_or_run_by_the_unit(
    run, peer, monkeypatch, flag, main_pid, is_sent
):
    for name, value in {"MAINPID": str(main_pid), "SECRET": "1", "PYTHONPATH": "/new"}.items():
        monkeypatch.setenv(name, value)
    peer.describes({"pid": 7, "python": sys.executable})
    restart = peer.answers(DONE)
    assert run(f"restart {flag}") == (0, "Done.\n")
    variables = restart.receive()[0]["variables"]
    assert (variables["PYTHONPATH"], "SECRET" in variables) == ("/new", is_sent)


def test_restart_says_when_the_python_changes(run, peer):
    peer.describes({"pid": 7, "python": "/old/python"}), peer.answers(DONE)
    assert f"changes from /old/python to {sys.executable}." in run("restart")[1]


def test_restart_is_not_sent_to_a_supervisor_that_names_no_python(run, peer):
    peer.describes({"pid": 7, "version": "0.5.0"}), peer.answers(DONE)
    code, said = run("restart")
    assert (code, said.partition(":")[0]) == (1, "error[old-supervisor]")
    assert "it is of Holdfast 0.5.0" in said
    assert peer.connect() is not None, "the second connection is unused"


@pytest.mark.parametrize(
    ("flags", "looks", "code", "notices"),
    [
        ("", [], "started", 0),
        ("", [7, 7, 7], "started", 1),
        ("--quiet", [7, 7, 7], "started", 0),
        ("--nodaemon", [7], "started", 0),
        ("--start_timeout=15", [7, None] * 40, 3, 2),
        ("--start_timeout=9 --no-start", [], 3, 1),
        ("--no-start --nodaemon", [], 2, 0),
    ],
)
def test_restart_starts_the_site_only_if_nobody_else_will(
    run, monkeypatch, flags, looks, code, notices
):
    looks = iter(looks)
    monkeypatch.setattr(neighbours, "coming_start", lambda: next(looks, None))
    found, said = run(f"restart {flags}")
    assert (found, said.count("waiting: ")) == (code, notices)


def test_supervisor_without_a_socket_gets_time_to_repair_it_and_no_rival(run, programs, clock):
    programs.supervisor("/srv/master")
    code, said = run("start")
    assert (code, "cannot be reached" in said) == (9, True)
    assert clock.now >= command.REPAIR_S


@pytest.mark.parametrize(
    ("flags", "number", "text"), [("", SIGTERM, "Stopped."), ("-c --no-wait", SIGUSR1, "Stopping.")]
)
def test_supervisor_without_a_socket_is_stopped_by_a_signal(
    run, programs, monkeypatch, flags, number, text
):
    supervisor, sent = programs.supervisor("/srv/master"), []

    def kill(*arguments):
        sent.append(arguments)
        if number == SIGTERM:
            supervisor.communicate(timeout=HANG)

    monkeypatch.setattr(os, "kill", kill)
    assert run(f"stop {flags}") == (0, f"{text}\n")
    assert sent == [(supervisor.pid, number)]


def test_site_in_a_replaced_directory_is_shown_but_not_restarted(
    run, peer, programs, tmp_path, monkeypatch
):
    (old := tmp_path / "old").mkdir()
    programs.supervisor(tmp_path, cwd=old)
    monkeypatch.setattr(directory, "connect", lambda: peer.connect() if old.samefile(".") else None)
    peer.describes({"pid": 7})
    code, said = run("restart")
    assert (code, "was replaced by another directory" in said) == (9, True)
    assert f"the directory was replaced; the site runs in {old}" in run("status")[1]
