"""D16, D18: who may start a site in a directory."""

from __future__ import annotations

import contextlib
import fcntl
import itertools
import os
import subprocess
import sys
from types import SimpleNamespace

import pytest

from holdfast.buildbot.supervisor import command, directory, neighbours, occupancy
from holdfast.buildbot.supervisor.wire import Failure

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the supervisor needs Linux")


@pytest.fixture(autouse=True)
def _in_a_masters_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(occupancy, "LOCK_S", 0.05)
    directory.TAC.touch()


@contextlib.contextmanager
def flock(path):
    lock = os.open(path, os.O_RDONLY)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        yield
    finally:
        os.close(lock)


def occupy():
    return occupancy.Occupancy(is_foreground=False)


def test_scripts_may_flock_the_directory_and_a_second_site_is_refused():
    with flock("."):
        first = occupy()
    directory.HOME.rename("deleted")
    with flock("."), pytest.raises(Failure, match="already running"):
        occupy()
    first.let_go()
    occupy().let_go()


def test_releases_that_flock_the_home_exclude_this_one_and_are_excluded():
    first = occupy()
    with pytest.raises(BlockingIOError), flock(directory.HOME):
        pass
    first.let_go()
    with flock(directory.HOME), pytest.raises(Failure, match="already running"):
        occupy()


def test_socket_is_private_in_a_mount_of_another_user(monkeypatch):
    directory.HOME.mkdir(), directory.HOME.chmod(0o777)
    monkeypatch.setattr(os.path, "ismount", lambda _: True)
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    occupy().let_go()
    assert [x.stat().st_mode & 0o777 for x in (directory.HOME, directory.CONTROL)] == [0o777, 0o600]


def test_name_of_a_lock_outlasts_a_move_but_not_a_copy_or_another_kernel(tmp_path, monkeypatch):
    elsewhere = occupancy.lock_name()
    os.mkdir("site"), os.chdir("site")
    name = occupancy.lock_name()
    (tmp_path / "site").rename(tmp_path / "moved")
    assert elsewhere != name == occupancy.lock_name()
    monkeypatch.setattr(occupancy, "_BOOT_ID", tmp_path / directory.TAC)
    assert occupancy.lock_name() != name


@pytest.mark.parametrize(
    ("script", "is_coming"),
    [
        ("buildbot upgrade-master {0} && exec holdfast-buildbot start --nodaemon {0}", True),
        ("/bin/holdfast-buildbot start --start_timeout 9 '{0}/' --nodaemon;true", True),
        ("holdfast-buildbot restart --nodaemon 2>&1", True),
        ("holdfast-buildbot start --nodaemon {0}/..", False),
        ("holdfast-buildbot start {0}; echo --nodaemon", False),
        ("echo 'holdfast-buildbot start --nodaemon {0}'", False),
        ("echo ' is not closed", False),
    ],
)
def test_start_that_a_shell_has_yet_to_run_is_seen(tmp_path, script, is_coming):
    words = ["sh", "-ec", f"echo; read _; exit\n{script.format(tmp_path)}"]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as shell:
        shell.stdout.readline()
        assert neighbours.coming_start() == (shell.pid if is_coming else None)


@pytest.mark.parametrize(
    ("flags", "looks", "code"),
    [
        ([], [], "started"),
        ([], [7, 7, 7], "started"),
        ([], [7, None] * 20, 3),
        (["--no-start"], [], 3),
        (["--no-start", "--nodaemon"], [], 2),
    ],
)
def test_restart_starts_the_site_only_if_nobody_else_will(monkeypatch, flags, looks, code):
    clock = SimpleNamespace(monotonic=itertools.count(0, 0.5).__next__, sleep=lambda _: None)
    looks = iter(looks)
    monkeypatch.setattr(command, "time", clock)
    monkeypatch.setattr(command, "_start", lambda _: "started")
    monkeypatch.setattr(neighbours, "coming_start", lambda: next(looks, None))
    monkeypatch.setattr(sys, "argv", ["holdfast-buildbot", "restart", "--start_timeout=9", *flags])
    assert command.main() == code
