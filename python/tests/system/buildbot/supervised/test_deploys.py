"""What deploys and administrators do to a running site.

The tests of this file build on each other. ``quick/buildbot/supervisor`` has the decisions.
"""

# guarantee: deploys-report-their-outcome

from __future__ import annotations

import contextlib
import shutil
import sqlite3
import subprocess

import pytest

from tests.support.cluster import wait_until
from tests.support.scale import HANG

from .rig import COMMAND, RETRY, SUCCESS
from .test_ports import SERVICE, told

CONFIG = f"""
{SERVICE}
class Broken(BuildbotService):
    def startService(self):
        raise OSError('no token')

site['title'] = os.environ.get('RELEASE', 'first')
is_broken = site['title'] == 'broken'
site['services'] += [Broken(name='bot'), util.HoldfastOne(Broken(name='one'))] * is_broken
"""
LATE_FAILURE = """
from buildbot.db.connector import DBConnector
DBConnector.reconfigServiceWithBuildbotConfig = lambda *_: 1 / 0
"""
"""Ends a start after it has opened its ports."""


@pytest.fixture(scope="module")
def rig(new_rig):
    """Its directory is a link, which ``buildbot.tac`` names."""
    with new_rig() as made:
        made.directory.symlink_to(made.directory.rename(made.path / "release-1"))
        made.url = "sqlite:///../release-1/state.sqlite"
        made.configure(CONFIG)
        (made.directory / "holdfast.cfg").write_text("everywhere = ['teller']")
        tac = made.directory / "buildbot.tac"
        tac.write_text(tac.read_text().replace("basedir = '.'", f"basedir = '{made.directory}'"))
        locks = ["flock", made.path / "lock", "flock", made.directory]
        restart = [*COMMAND, "restart", "--start_timeout", str(HANG), made.directory]
        subprocess.run([*locks, *restart], env=made.env, check=True)
        made.start_workers("w", "w2")
        yield made


def test_daemon_keeps_no_lock_of_the_deploy_that_has_started_it(rig):
    for path in (rig.path / "lock", rig.directory):
        assert subprocess.run(["flock", "--nonblock", path, "true"]).returncode == 0


def test_change_after_a_deletion_is_built(rig):
    for revision in ("deleted", "new"):
        with contextlib.closing(sqlite3.connect(rig.directory / "state.sqlite", HANG)) as db:
            db.executescript("DELETE FROM changes")
        rig.hook(revision=revision)
        rig.assert_scheduled_once([revision])


def test_refused_restart_after_a_deletion_reaches_the_site_and_restores_its_files(rig):
    active, node = rig.active(), rig.status()["node"]["endpoint"]
    rig.begin_long_build()
    for name in (".holdfast", "twistd.pid", "teller"):
        (rig.directory / name).rename(rig.path / name)
    rig.configure(CONFIG + LATE_FAILURE)
    assert "the old ones go on" in rig.run("restart", code=1)
    rig.configure(CONFIG)
    assert "is this master still running" in rig.run("upgrade-master", code=1)
    assert told(rig) == active
    wait_until(lambda: "node" not in str(rig.status()["warnings"]), rig.status)
    assert rig.status()["node"]["endpoint"] != node
    assert (rig.active(), rig.results("long")) == (active, [None])


def test_service_that_raises_fails_the_restart(rig):
    rig.env["RELEASE"] = "broken"
    failure = "the service 'bot' has failed to start: OSError: no token (master.cfg, line"
    assert failure in rig.run("restart", "--replace-env", code=1)
    assert rig.title() == "broken"
    assert failure in rig.run("status", code=None)
    rig.wait_warning("one' has failed to start: OSError")


def test_urgent_restart_from_the_unit_retries_the_build_that_never_ends(rig):
    rig.env.update(RELEASE="mended", MAINPID=str(rig.status()["supervisor"]["pid"]))
    assert "Restarted" in rig.run("restart", "--now")
    assert (rig.title(), rig.pids("draining")) == ("mended", [])
    (rig.path / "go").touch()
    rig.wait_results("long", [RETRY, SUCCESS])
    rig.wait_healthy()
    wait_until(lambda: rig.status()["warnings"] == [], rig.status)


def test_switched_link_starts_no_second_site_and_stop_finds_the_first(rig):
    active, link, new = rig.active(), rig.directory, rig.path / "release-2"
    new.mkdir()
    for name in ("buildbot.tac", "master.cfg"):
        shutil.copy(link / name, new)
    link.unlink(), link.symlink_to(new)
    assert "was replaced by another directory" in rig.run("restart", code=9)
    rig.directory = new
    assert "another site runs on this database" in rig.run("start", code=9)
    rig.directory = link
    assert f"active     pid {active}" in rig.run("status")
    assert "Stopped" in rig.run("stop", "-c")
    wait_until(lambda: not rig.processes(rig.path / "release-1"), "the first site has ended")
