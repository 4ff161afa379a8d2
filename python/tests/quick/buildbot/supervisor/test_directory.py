"""The supervisor's files, the lock on loading ``master.cfg``, and Buildbot's flags."""

# guarantee: drop-in-supervisor

from __future__ import annotations

import os
import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest
from buildbot.scripts import runner

from holdfast.buildbot.supervised import load_lock
from holdfast.buildbot.supervisor import arguments, directory, occupancy
from holdfast.buildbot.supervisor.wire import Failure
from tests.support.fork import start_for_result


@pytest.fixture
def held():
    made = occupancy.Occupancy(is_foreground=True)
    made.announce()
    yield made
    made.let_go()


def test_deleted_folder_lets_no_second_site_in_and_comes_back(held):
    shutil.rmtree(directory.HOME), directory.PID_FILE.unlink()
    with pytest.raises(Failure, match="already running"):
        occupancy.Occupancy(is_foreground=True)
    held.keep(occupancy.REPAIR_S)
    assert os.listdir() == [str(directory.TAC)]
    held.keep(occupancy.REPAIR_S)
    directory.connect().close()
    assert directory.named_pid() == os.getpid()


@pytest.mark.parametrize("beyond", [0, 1])
def test_log_is_cut_beyond_its_limit(held, beyond):
    directory.NODE_LOG.write_bytes(bytes(size := occupancy.LOG_BYTES_MAX + beyond))
    held.keep(1)
    sizes = [log.stat().st_size for log in sorted(directory.HOME.glob("node.log*"))]
    assert sizes == ([0, size] if beyond else [size])


@pytest.mark.parametrize(("load_s", "wait_s"), [(1, 10), (5, 15), (100, 60)])
def test_wait_for_a_load_that_hangs_follows_the_last_load(monkeypatch, load_s, wait_s):
    slept = []
    clock = SimpleNamespace(sleep=slept.append, monotonic=lambda: sum(slept))
    monkeypatch.setattr(load_lock, "time", clock)
    with load_lock.held():
        clock.sleep(load_s)
    with load_lock.held(), load_lock.held(), load_lock.held():
        assert sum(slept) == pytest.approx(load_s + wait_s, abs=0.2)


@pytest.mark.parametrize("command", ["start", "restart", "reconfig", "stop"])
def test_each_flag_of_buildbot_is_accepted(command):
    (options,) = (one[2] for one in runner.Options.subCommands if one[0] == command)
    words = [f"--{one[0]}" for one in options.optFlags]
    words += [f"-{one[1]}" for one in options.optFlags if one[1]]
    words += [f"--{one[0]}=5" for one in getattr(options, "optParameters", ())]
    assert arguments.parser().parse_args([command, *words, "master"]).directory == "master"


def test_directory_of_a_worker_is_refused():
    """A start would replace the worker's pid file."""
    directory.TAC.write_text("application = service.Application('buildbot-worker')")
    with pytest.raises(Failure, match="is the directory of a worker"):
        directory.enter(".")


def repair(held):
    for _ in range(2):
        held.keep(occupancy.REPAIR_S)


@pytest.mark.parametrize("file", [directory.PID_FILE, directory.CONTROL], ids=str)
def test_only_the_deleted_file_is_made_again(held, file):
    file.unlink()
    repair(held)
    assert file.exists()
    assert ("is made again" in directory.last_line(directory.LOG)) == (file == directory.CONTROL)
    assert not directory.ERROR_LOG.exists()


@pytest.mark.parametrize("is_writable", [True, False])
def test_each_deletion_gets_time_to_finish(held, monkeypatch, is_writable):
    directory.PID_FILE.unlink()
    monkeypatch.setattr(os, "access", lambda *_: is_writable)
    repair(held), repair(held)
    assert directory.PID_FILE.exists() == is_writable
    shutil.rmtree(directory.HOME)
    held.keep(occupancy.REPAIR_S)
    assert not directory.HOME.exists()


def test_daemon_writes_its_errors_to_a_new_log_after_a_deletion():
    def be_daemon():
        held = occupancy.Occupancy(is_foreground=False)
        shutil.rmtree(directory.HOME)
        repair(held)
        os.write(2, b"Traceback")

    start_for_result(be_daemon)()
    assert directory.last_line(directory.ERROR_LOG) == "Traceback"


def test_repair_that_keeps_failing_is_logged_once(held):
    shutil.rmtree(directory.HOME), directory.HOME.touch()
    repair(held), repair(held)
    assert directory.LOG.read_text().count("cannot keep its files in order") == 1


@pytest.mark.parametrize("case", ["own", "of another process", "read-only"])
def test_stop_removes_only_its_own_pid_file(held, monkeypatch, case):
    if case == "of another process":
        directory.PID_FILE.write_text("0")
    monkeypatch.setattr(os, "access", lambda *_: case != "read-only")
    held.leave()
    assert (directory.CONTROL.exists(), directory.PID_FILE.exists()) == (False, case != "own")


@pytest.mark.parametrize("is_foreground", [True, False])
@pytest.mark.parametrize("is_in_container", [True, False])
def test_pid_file_ends_with_the_command_of_a_container(monkeypatch, is_foreground, is_in_container):
    if is_in_container:
        monkeypatch.setattr(occupancy, "_HOST_NAMESPACE", 0)

    def announce_twice():
        held = occupancy.Occupancy(is_foreground=is_foreground)
        held.announce()
        descriptors = set(os.listdir("/proc/self/fd"))
        held.announce()
        assert set(os.listdir("/proc/self/fd")) <= descriptors
        assert directory.named_pid() == os.getpid()

    start_for_result(announce_twice)()
    assert (directory.named_pid() is None) == (is_foreground and is_in_container)


@pytest.mark.parametrize(
    ("writable", "log"),
    [(".", "twistd.log"), ("twistd.log", "twistd.log"), (".holdfast", ".holdfast/twistd.log")],
)
def test_log_moves_only_if_it_cannot_be_written(monkeypatch, writable, log):
    monkeypatch.setattr(os, "access", lambda path, _: str(path) == writable)
    assert directory.log() == Path(log)


def test_read_only_directory_gets_no_pid_file(held, monkeypatch):
    directory.PID_FILE.unlink()
    monkeypatch.setattr(os, "access", lambda *_: False)
    held.announce()
    assert not directory.PID_FILE.exists()
