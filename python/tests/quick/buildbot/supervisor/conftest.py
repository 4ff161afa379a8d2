"""Each test has a master's directory, and the supervisor sees only that test's processes."""

from __future__ import annotations

import contextlib
import os
import sys

import pytest

from holdfast.buildbot.supervisor import command, directory, occupancy, processes

from .machine import Machine
from .programs import Programs


@pytest.fixture(autouse=True)
def _in_a_masters_directory(tmp_path, monkeypatch):
    if sys.platform != "linux":
        pytest.skip("the supervisor needs Linux")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(occupancy, "LOCK_S", 0.05)
    # Tests behave alike inside and outside a container.
    monkeypatch.setattr(occupancy, "_HOST_NAMESPACE", os.stat("/proc/self/ns/pid").st_ino)
    for of_systemd in ("NOTIFY_SOCKET", "MAINPID"):
        monkeypatch.delenv(of_systemd, raising=False)
    directory.TAC.touch()


@pytest.fixture(autouse=True)
def programs(tmp_path, monkeypatch):
    """Hides all other processes, so that even a faulty supervisor cannot kill them."""
    everyone = processes.everyone
    with contextlib.closing(Programs(tmp_path / "programs")) as made:
        monkeypatch.setattr(processes, "everyone", lambda: everyone() & made.pids)
        yield made


@pytest.fixture
def machine(monkeypatch):
    with contextlib.closing(Machine(monkeypatch)) as made:
        yield made


@pytest.fixture
def run(monkeypatch, capsys):
    """Runs the command in this process. Returns its exit code, and all that it has printed."""

    def run(line):
        monkeypatch.setattr(sys, "argv", ["holdfast-buildbot", *line.split()])
        try:
            code = command.main()
        except SystemExit as end:
            code = end.code
        return code, "".join(capsys.readouterr())

    umask = os.umask(0o022)
    yield run
    os.umask(umask)
