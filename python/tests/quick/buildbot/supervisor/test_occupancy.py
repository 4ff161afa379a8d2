"""Who may start a site in a directory."""

# guarantee: drop-in-supervisor, deploys-report-their-outcome

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import socket
from types import SimpleNamespace

import pytest

from holdfast.buildbot.supervisor import directory, occupancy
from holdfast.buildbot.supervisor.wire import Failure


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


def test_supervisor_that_answers_keeps_its_site_even_without_the_lock():
    directory.make_home()
    with socket.create_server(str(directory.CONTROL), family=socket.AF_UNIX):
        with pytest.raises(Failure, match="already running"):
            occupy()
        directory.connect().close()
    occupy().let_go()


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


@pytest.mark.parametrize(("is_mount", "other_user"), [(True, 0), (False, 1)])
def test_any_other_home_is_made_private(monkeypatch, is_mount, other_user):
    directory.HOME.mkdir(), directory.HOME.chmod(0o777)
    monkeypatch.setattr(os.path, "ismount", lambda _: is_mount)
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + other_user)
    occupy().let_go()
    assert directory.HOME.stat().st_mode & 0o777 == 0o700


def test_start_waits_for_the_lock_only_if_its_holder_does_not_listen(monkeypatch):
    first = occupy()
    monkeypatch.setattr(occupancy, "LOCK_S", 1)
    monkeypatch.setattr(occupancy, "time", SimpleNamespace(sleep=lambda _: first.let_go()))
    with pytest.raises(Failure, match="already running"):
        occupy()
    first.door.close()
    occupy().let_go()


def test_flock_serves_only_on_a_kernel_without_locks_of_open_files(monkeypatch):
    def refuse(*_):
        raise OSError(number, "refused")

    monkeypatch.setattr(fcntl, "fcntl", refuse)
    number = errno.ENOLCK
    with pytest.raises(OSError, match="refused"):
        occupy()
    number = errno.EINVAL
    first = occupy()
    directory.HOME.rename("deleted")
    with pytest.raises(Failure, match="already running"):
        occupy()
    first.let_go()
