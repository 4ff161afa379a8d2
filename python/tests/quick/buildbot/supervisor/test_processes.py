"""Children end with the supervisor, and a master's commands end with their session."""

# guarantee: drop-in-supervisor

from __future__ import annotations

import os
import signal
from types import SimpleNamespace

import pytest

from holdfast.buildbot.supervisor import processes
from tests.support.fork import start_for_result
from tests.support.scale import HANG

from .programs import WAIT


def test_pause_before_a_start_doubles_up_to_its_limit(monkeypatch):
    backoff, pauses, now = processes.Backoff(), [], 0
    monkeypatch.setattr(processes, "time", SimpleNamespace(monotonic=lambda: now))
    for was_sound in [False] * 8 + [True]:
        backoff.ended(was_sound=was_sound)
        began = now
        while not backoff.is_due:
            now += 1
        pauses.append(now - began)
    assert pauses == [0, 1, 2, 4, 8, 16, 30, 30, 0]


@pytest.mark.parametrize(("is_orphan", "code"), [(False, 7), (True, 1)])
def test_child_runs_only_if_the_supervisor_still_lives(monkeypatch, is_orphan, code):
    if is_orphan:
        monkeypatch.setattr(os, "getppid", lambda: 0)
    assert processes.spawn(["sh", "-c", "exit 7"]).wait(HANG) == code


def test_stopped_process_is_told_from_a_waiting_one(programs):
    process = programs.start(["sh", "-c", WAIT])
    assert not processes.is_stopped(process.pid)
    try:
        processes.send(process.pid, signal.SIGSTOP)
        os.waitid(os.P_PID, process.pid, os.WSTOPPED)
        assert processes.is_stopped(process.pid)
    finally:
        process.kill()


def test_end_of_a_session_spares_others_and_waits_for_no_zombie(programs, monkeypatch):
    member, other = (programs.start(["sh", "-c", WAIT], start_new_session=True) for _ in "ab")
    pauses = []

    def until_it_is_a_zombie(_):
        pauses.append(os.waitid(os.P_PID, member.pid, os.WEXITED | os.WNOWAIT))

    monkeypatch.setattr(processes, "time", SimpleNamespace(sleep=until_it_is_a_zombie))
    processes.end_session(member.pid)
    other.stdin.close()
    assert (member.wait(HANG), len(pauses)) == (-signal.SIGKILL, 1)
    assert other.wait(HANG) >= 0


def test_sessions_of_the_living_masters_end_with_the_supervisor(programs):
    earlier, living = (programs.start(["sh", "-c", WAIT], start_new_session=True) for _ in "ab")

    def supervise():
        sweeper = processes.Sweeper(0)
        sweeper.watch([earlier.pid, living.pid])
        sweeper.watch([living.pid])

    start_for_result(supervise)()
    assert (living.wait(HANG), earlier.poll()) == (-signal.SIGKILL, None)


def test_daemon_closes_its_callers_descriptors_but_not_its_own_or_systemds():
    def still_open():
        callers, systemds, _ = three = [os.open(".", os.O_RDONLY) for _ in range(3)]
        os.set_inheritable(callers, True), os.set_inheritable(systemds, True)
        processes.close_inherited([systemds])
        return [os.path.exists(f"/proc/self/fd/{one}") for one in three]

    assert start_for_result(still_open)() == [False, True, True]


@pytest.mark.skipif(not hasattr(os, "memfd_create"), reason="this Python lacks memfd_create")
def test_file_in_memory_needs_no_writable_folder(monkeypatch):
    monkeypatch.setattr("tempfile.tempdir", "missing")
    with processes.file_in_memory() as file:
        assert file.write(b"stack") == 5
