"""From stock Buildbot to the supervisor, through deployments, and back.

The tests of this file build on each other.
"""

# guarantee: drop-in-supervisor

from __future__ import annotations

import json
import os
import signal
import stat

import pytest
from buildbot.util.sautils import hash_columns

from tests.support.cluster import wait_until

from .rig import RETRY, SUCCESS, Hooks, is_running

OWN_CODE = """
import own
site['title'] = own.TITLE
"""
RECONFIGURING = """
from buildbot.process.buildstep import BuildStep

class Reconfigure(BuildStep):
    def run(self):
        self.master.reconfig()
        return 0

builder('reconfigure', 'w', Reconfigure())
"""


@pytest.fixture(scope="module")
def rig(new_rig):
    with new_rig() as made:
        made.start_workers("w", "w2")
        yield made


def deploy(rig, title):
    # The length differs, or Python could take the bytecode of the same second.
    (rig.directory / "own.py").write_text(f"TITLE = {title!r}")
    rig.configure(OWN_CODE + RECONFIGURING)


def test_start_takes_over_from_a_stock_master_that_was_killed_in_a_build(rig):
    deploy(rig, "1")
    rig.start_stock()
    rig.begin_long_build()
    before = set(os.listdir(rig.directory))
    assert "without the supervisor" in rig.run("start", code=9)
    rig.kill_all()
    files = {name: (rig.directory / name).read_bytes() for name in ("master.cfg", "buildbot.tac")}

    assert "Running, with a standby" in rig.run("start")
    (rig.path / "go").touch()
    rig.wait_results("long", [RETRY, SUCCESS])
    assert {name: (rig.directory / name).read_bytes() for name in files} == files
    new = set(os.listdir(rig.directory)) - before
    assert {name for name in new if not name.startswith("state.sqlite")} == {".holdfast"}
    assert stat.S_IMODE((rig.directory / ".holdfast").stat().st_mode) == 0o700
    assert (rig.directory / ".holdfast/.gitignore").read_text() == "*\n"


def test_status_shows_the_processes_and_a_second_start_is_refused(rig):
    status = json.loads(rig.run("status", "-o", "json"))
    assert sorted(one["role"] for one in status["masters"]) == ["active", "standby"]
    assert status["supervisor"]["pid"] == int((rig.directory / "twistd.pid").read_text())
    assert is_running(status["node"]["pid"])
    assert (status["verdict"], status["warnings"]) == ("healthy", [])
    assert "already running" in rig.run("start", code=9)
    assert "Config file is good" in rig.buildbot("checkconfig")
    assert "is this master still running" in rig.buildbot("upgrade-master", code=1)


def test_restarts_during_one_build_end_on_the_newest_code(rig):
    first, command = rig.active(), rig.begin_long_build()
    with Hooks(rig) as hooks:
        rig.configure("builder(")
        assert "SyntaxError" in rig.run("restart", code=1)
        assert rig.active() == first
        rig.wait_warning("the last restart has failed")

        deploy(rig, "22")
        assert "The old master finishes" in rig.run("restart")
        assert (rig.title(), rig.pids("draining")) == ("22", [first])
        wait_until(lambda: rig.pids("standby"), rig.status)

        rig.configure("1 / 0")
        assert "ZeroDivisionError: division by zero (master.cfg, line" in rig.run("restart", code=1)
        deploy(rig, "333")
        assert "the restart is queued" in rig.run("restart")
        assert "A restart is queued" in rig.run("status", code=None)
        assert len(rig.status()["masters"]) <= 3
        assert is_running(command)

        (rig.path / "go").touch()
        wait_until(lambda: rig.title() == "333", rig.status)
        rig.wait_healthy()
    assert hooks.failed == []
    rig.assert_scheduled_once(hooks.accepted)
    assert rig.results("long") == [RETRY, SUCCESS, SUCCESS]
    assert set(rig.results("quick")) == {SUCCESS}
    assert rig.status()["warnings"] == []


def test_standby_follows_each_successful_reconfiguration(rig):
    def followed():
        return rig.log(".holdfast/standby.log").count("configuration update complete")

    rig.configure("site['nonsense'] = 1")
    assert "Reconfiguration failed" in rig.buildbot("reconfig", "--progress_timeout=60", code=1)
    assert "Unknown BuildmasterConfig key nonsense" in rig.run("reconfig", code=1)
    assert followed() == 0

    rig.configure(OWN_CODE + RECONFIGURING + "site['title'] = 'by signal'")
    assert "successfully" in rig.buildbot("reconfig", "--progress_timeout=60")
    assert rig.title() == "by signal"
    wait_until(lambda: followed() == 1, "the standby follows")

    rig.configure(OWN_CODE + "site['title'] = 'by a build'")
    rig.hook("reconfigure")
    wait_until(lambda: followed() == 2, "the standby follows")
    assert rig.log().count("configuration update complete") == 2
    rig.wait_healthy()
    assert rig.status()["warnings"] == []


def test_master_that_is_started_again_warns_of_files_that_nobody_has_deployed(rig):
    (rig.directory / "own.py").write_text("TITLE = 'half-edited'")
    killed = rig.active()
    os.kill(killed, signal.SIGKILL)
    assert rig.title() == "by a build"
    rig.wait_warning("changes that nobody has deployed, in own.py")


def test_way_back_keeps_the_history_and_the_waiting_requests(rig):
    rig.configure()
    history = rig.results("long")
    rig.begin_long_build()
    with Hooks(rig, period=0.1) as hooks:
        hooks.wait_for_next()
        rig.buildbot("stop", "--no-wait")
        rig.wait_gone()
    assert "Not running" in rig.run("status", code=3)
    assert not (rig.directory / "twistd.pid").exists()
    assert rig.query("SELECT name FROM masters WHERE active = 1") == []

    (rig.path / "go").touch()
    rig.start_stock()
    rig.assert_scheduled_once(hooks.accepted)
    assert rig.results("long") == [*history, RETRY, SUCCESS]
    rig.hook(revision="on stock")
    rig.assert_scheduled_once(["on stock"])
    rig.buildbot("stop", "--clean")


def test_return_builds_nothing_again_and_a_clean_stop_waits_for_the_builds(rig):
    history = rig.results("long")
    rig.run("start")
    rig.begin_long_build()
    rig.buildbot("stop", "--clean", "--no-wait")
    wait_until(lambda: len(rig.status()["masters"]) == 1, rig.status)
    assert "the site is stopping" in rig.run("restart", code=9)
    assert rig.title() == "first"
    (rig.path / "go").touch()
    rig.wait_gone()
    assert rig.results("long") == [*history, SUCCESS]
    rig.assert_scheduled_once(["on stock"])


def test_stock_master_and_supervisor_clean_up_after_each_others_power_cut(rig):
    def cut_power_and(start):
        history = rig.results("long")
        rig.begin_long_build()
        rig.kill_all()
        (rig.path / "go").touch()
        start()
        rig.hook(revision=(revision := f"after build {len(history)}"))
        rig.wait_results("long", [*history, RETRY, SUCCESS])
        rig.assert_scheduled_once([revision])

    rig.run("start")
    # The row that stock then takes is not the one with which the supervisor starts.
    os.kill(first := rig.active(), signal.SIGKILL)
    rig.active(but=first)
    cut_power_and(rig.start_stock)
    cut_power_and(lambda: rig.run("start"))
    rig.run("stop")
    [(home, found_by)] = rig.query("SELECT name, name_hash FROM masters WHERE id = 1")
    assert found_by == hash_columns(home)
    assert rig.query("SELECT name FROM masters GROUP BY name HAVING count(*) > 1") == []
