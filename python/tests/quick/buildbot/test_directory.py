"""D16: the supervisor's files, the turns at ``master.cfg``, and Buildbot's flags."""

from __future__ import annotations

import fcntl
import os
import shutil
from types import SimpleNamespace

import pytest
from buildbot.scripts import runner

from holdfast.buildbot.supervised import turns
from holdfast.buildbot.supervisor import arguments, directory, occupancy, processes
from holdfast.buildbot.supervisor.wire import Failure


@pytest.fixture
def held(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(occupancy, "LOCK_S", 0.05)
    monkeypatch.setattr(processes, "everyone", set)
    made = occupancy.Occupancy(is_foreground=True)
    made.announce()
    yield made
    made.let_go()


def test_deleted_folder_lets_no_second_site_in_and_comes_back_locked(held):
    shutil.rmtree(directory.HOME), directory.PID_FILE.unlink()
    with pytest.raises(Failure, match="already running"):
        occupancy.Occupancy(is_foreground=True)
    held.keep(occupancy.REPAIR_S)
    assert os.listdir() == []
    held.keep(occupancy.REPAIR_S)
    directory.connect().close()
    assert directory.named_pid() == os.getpid()
    of_release_0_5 = os.open(directory.HOME, os.O_RDONLY)
    with pytest.raises(BlockingIOError):
        fcntl.flock(of_release_0_5, fcntl.LOCK_EX | fcntl.LOCK_NB)
    os.close(of_release_0_5)


@pytest.mark.parametrize("beyond", [0, 1])
def test_log_is_cut_beyond_its_limit(held, beyond):
    directory.NODE_LOG.write_bytes(bytes(size := occupancy.LOG_BYTES_MAX + beyond))
    held.keep(1)
    sizes = [log.stat().st_size for log in sorted(directory.HOME.glob("node.log*"))]
    assert sizes == ([0, size] if beyond else [size])


@pytest.mark.parametrize(("load_s", "wait_s"), [(1, 10), (5, 15), (100, 60)])
def test_wait_for_a_load_that_hangs_follows_the_last_load(tmp_path, monkeypatch, load_s, wait_s):
    slept = []
    monkeypatch.chdir(tmp_path)
    clock = SimpleNamespace(sleep=slept.append, monotonic=lambda: sum(slept))
    monkeypatch.setattr(turns, "time", clock)
    with turns.turn():
        clock.sleep(load_s)
    with turns.turn(), turns.turn(), turns.turn():
        assert sum(slept) == pytest.approx(load_s + wait_s, abs=0.2)


@pytest.mark.parametrize("command", ["start", "restart", "reconfig", "stop"])
def test_each_flag_of_buildbot_is_accepted(command):
    (options,) = (one[2] for one in runner.Options.subCommands if one[0] == command)
    words = [f"--{one[0]}" for one in options.optFlags]
    words += [f"-{one[1]}" for one in options.optFlags if one[1]]
    words += [f"--{one[0]}=5" for one in getattr(options, "optParameters", ())]
    assert arguments.parser().parse_args([command, *words, "master"]).directory == "master"
