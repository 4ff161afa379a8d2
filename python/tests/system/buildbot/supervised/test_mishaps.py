"""Each mishap gives a clear message or heals, leaves no process, and loses no change.

The tests of this file build on each other.
"""

# guarantee: drop-in-supervisor

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import socket
import sqlite3
import subprocess

import pytest

from tests.support.cluster import wait_until
from tests.support.scale import HANG

from .rig import COMMAND, RETRY, SUCCESS, is_running

LOCAL = """
site['workers'].append(worker.LocalWorker('local'))
builder('local', 'local', until('local-go'))
"""


@pytest.fixture(scope="module")
def rig(new_rig):
    with new_rig(config=LOCAL) as made:
        yield made


def refused(rig, code):
    """Returns the message of a start that fails, and leaves nothing behind."""
    said = rig.run("start", code=code)
    rig.wait_gone()
    assert not (rig.directory / "twistd.pid").exists()
    return said


def test_port_in_use(rig):
    with socket.create_server(("127.0.0.1", rig.pb)):
        said = refused(rig, 9)
    assert "error[port-in-use]" in said
    assert f"127.0.0.1:{rig.pb}" in said


def test_configuration_that_stock_buildbot_refuses(rig):
    """With ``multiMaster``, Buildbot would leave this check out."""
    rig.configure("site['schedulers'] = []")
    assert "have no schedulers to drive them" in refused(rig, 1)
    rig.configure(LOCAL)


def test_schema_that_needs_an_upgrade(rig):
    with contextlib.closing(sqlite3.connect(rig.directory / "state.sqlite")) as db:
        ((version,),) = db.execute("SELECT version_num FROM alembic_version")
        db.executescript("UPDATE alembic_version SET version_num = '060'")
        assert "buildbot upgrade-master" in refused(rig, 8)
        db.executescript(f"UPDATE alembic_version SET version_num = '{version}'")


def test_restart_on_another_database_is_refused(rig):
    """The new master would be active beside the old one."""
    shutil.copy(rig.directory / "state.sqlite", rig.directory / "other.sqlite")
    rig.run("start")
    rig.configure("site['db'] = {'db_url': 'sqlite:///other.sqlite'}")
    assert "needs a stop and a start" in rig.run("restart", code=1)
    rig.configure(LOCAL)


def test_commands_of_a_killed_master_end_before_their_retry(rig):
    command = rig.begin_long_build("local", "local-go")
    os.kill(rig.active(), signal.SIGKILL)
    wait_until(lambda: rig.results("local") == [RETRY, None], "the retry waits for no grace")
    assert not is_running(command)


def test_killed_supervisor_leaves_no_process(rig):
    told = rig.path / "local-go.pid"
    wait_until(lambda: told.read_text() and is_running(int(told.read_text())), "the retry runs")
    rig.hook(revision="before the kill")
    os.kill(rig.status()["supervisor"]["pid"], signal.SIGKILL)
    rig.wait_gone()
    assert "Not running" in rig.run("status", code=3)


def test_site_heals_in_the_foreground(rig):
    (rig.path / "local-go").touch()
    rig.start_workers("w")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(f"\0holdfast-test-{os.getpid()}")
        systemd.settimeout(HANG)
        env = {**rig.env, "NOTIFY_SOCKET": f"@holdfast-test-{os.getpid()}"}
        rig.enter_context(
            subprocess.Popen([*COMMAND, "start", "--nodaemon", rig.directory], env=env)
        )
        rig.callback(rig.kill_all)
        assert systemd.recv(100) == b"READY=1"
    rig.assert_scheduled_once(["before the kill"])
    assert rig.results("local") == [RETRY, RETRY, SUCCESS]


def test_copy_of_a_running_site_has_a_node_of_its_own(rig, new_rig):
    rig.wait_healthy()
    wait_until(lambda: not any(x["running_builds"] for x in rig.status()["masters"]), rig.status)
    before = rig.status()
    with new_rig() as copy:
        shutil.rmtree(copy.directory)
        # A file of the running node may vanish meanwhile.
        subprocess.run(["cp", "-a", rig.directory, copy.directory], check=False)
        for name in ("state.sqlite", "state.sqlite-wal", "state.sqlite-shm"):
            (copy.directory / name).unlink(missing_ok=True)
        with contextlib.closing(sqlite3.connect(rig.directory / "state.sqlite")) as db:
            db.execute("VACUUM INTO ?", [str(copy.directory / "state.sqlite")])
        copy.configure()
        copy.run("start")
        copy.start_workers("w")
        copy.hook(revision="in the copy")
        copy.assert_scheduled_once(["before the kill", "in the copy"])
        assert copy.status()["node"]["endpoint"] != before["node"]["endpoint"]
        copy.run("stop")
        copy.wait_gone()
    assert rig.status() == before


@pytest.mark.full
def test_directory_starts_after_a_kill_of_everything_a_move_and_under_a_new_host_name(rig):
    rig.begin_long_build("local", "local-go")
    rig.hook(revision="before the move")
    rig.kill_all()
    rig.directory = rig.directory.rename(rig.path / ("moved" + "-far" * 30))
    renamed = ["unshare", "--uts", "sh", "-c", 'hostname renamed && exec "$@"', "sh"]
    subprocess.run([*renamed, *COMMAND, "start", rig.directory], env=rig.env, check=True)
    (rig.path / "local-go").touch()
    rig.assert_scheduled_once(["before the move"])
    assert rig.results("local")[-2:] == [RETRY, SUCCESS]
    names = [name for (name,) in rig.query("SELECT name FROM masters WHERE active = 1")]
    assert [name.partition(":")[0] for name in names] == ["renamed"] * 2
