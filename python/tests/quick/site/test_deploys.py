"""A deploy takes effect, fails, or says what it waits for."""

# guarantee: deploys-report-their-outcome

from __future__ import annotations

import contextlib
import itertools
import os
import re

import pytest

from holdfast_site import deploy, host, master, programs, proxy, restart
from holdfast_site.errors import Failure

from .machine import OTHERS, WHEEL, Master


@pytest.fixture
def active(machine):
    """Its master is active and builds, and the two others stand by."""
    machine.master.role, machine.master.builds = "active", ["long #1 on w2"]
    machine.roles = dict.fromkeys(OTHERS, "standby")
    deploy_on_the_others(machine)
    return machine


def deploy_on_the_others(machine):
    for name in OTHERS:
        machine.deploy_on(name)


def change(machine, code="new", *, with_packages=False):
    machine.edit({"own.py": code})
    if with_packages:
        machine.put(machine.path, {WHEEL: code})


def rounds(machine):
    """Some rounds of ``finish``. Returns what it then waits for."""
    for _ in range(5):
        wait = restart.advance(machine.site)
        machine.tick()
    return wait and wait.what


@pytest.mark.parametrize("with_packages", [False, True])
def test_standby_is_ready_with_the_new_module_when_up_returns(machine, with_packages):
    change(machine, with_packages=with_packages)
    machine.up()
    assert (machine.master.code, machine.master.role) == ("new", "standby")
    assert programs.buildbot(machine.site).is_current
    assert not machine.report().deploy_waits
    assert not deploy.PENDING.exists()


@pytest.mark.parametrize("with_packages", [False, True])
def test_active_master_serves_until_the_standbys_have_the_files(active, capsys, with_packages):
    old = active.master
    change(active, with_packages=with_packages)
    for _ in range(2):
        active.acts.clear()
        active.up()
        assert re.search("Pending: .* on ci-2 and ci-3.\n.*not to wait", capsys.readouterr().out)
    assert not active.acts
    assert (active.report().runs_old_files, active.report().is_unfinished) == (True, False)
    assert deploy.PENDING.exists()
    active.deploy_on("ci-2")
    assert rounds(active) == "it waits for the same files on ci-3"
    assert old.role == "active"
    active.deploy_on("ci-3")
    assert "finishes long #1 on w2" in rounds(active)
    assert (active.master, old.signals) == (old, 1)
    old.builds.clear()
    restart.finish(active.path)
    assert (active.master.code, active.master.role) == ("new", "standby")
    assert not active.report().runs_old_files
    assert not deploy.PENDING.exists()


@pytest.mark.parametrize(
    ("fields", "roles", "said"),
    [
        ({"deployed": []}, {}, "the same files on ci-2"),
        ({"runs_old_files": True}, {}, "the restart on ci-2"),
        ({"deploy_waits": "its new process is not ready"}, {}, "a standby"),
        ({"units_down": [master.UNIT]}, {}, "a standby"),
        ({}, {"ci-2": None}, "a standby"),
        ({}, {"ci-3": "draining"}, "ci-3:/m has finished"),
        ({}, None, "Holdfast"),
    ],
)
def test_each_obstacle_holds_the_drain_back_but_a_lost_machine_does_not(
    active, fields, roles, said
):
    change(active)
    active.up()
    del active.reports["ci-3"]
    active.deploy_on("ci-2", **fields)
    active.roles.update(roles or {})
    active.has_cluster = roles is not None
    assert said in rounds(active)
    assert active.master.role == "active"
    active.deploy_on("ci-2")
    active.roles, active.has_cluster = {"ci-2": "standby", "ci-3": None}, True
    assert "finishes" in rounds(active)


def test_machines_have_the_same_deploy_although_one_has_a_further_file(machine):
    marks = []
    for own in ("of ci-1", "of ci-2"):
        machine.edit({"local.py": own, "own.py": "old"})
        machine.up()
        machine.edit({".git/index": own, "own.py": "new"})
        machine.up()
        marks.append(set(machine.report().deployed))
    assert marks[0] & marks[1]


def test_second_deploy_during_a_drain_cuts_no_build(active, capsys):
    old = active.master
    for code in ("new", "newer"):
        change(active, code)
        active.up()
        deploy_on_the_others(active)
        active.up()
        assert "finishes long #1" in capsys.readouterr().out
    assert (active.master, old.signals) == (old, 1)
    old.builds.clear()
    assert (rounds(active), active.master.code) == (None, "newer")


def test_upgrade_waits_for_the_builds_if_the_drain_can_begin(active, capsys):
    old, tick, end = active.master, active.tick, active.clock.now + 2 * restart.START_S

    def build_on():
        old.builds = old.builds if active.clock.now < end else []
        tick()

    active.tick = build_on
    change(active, with_packages=True)
    active.up()
    deploy_on_the_others(active)
    active.up()
    assert (active.master.code, old.builds) == ("new", [])
    assert "After Ctrl-C" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("code", "said"), [("exits", "OSError: why"), ("hangs", "not ready after")]
)
def test_up_fails_while_the_new_master_does_not_start(machine, code, said):
    """With new packages, the old files do not come back."""
    change(machine, code, with_packages=True)
    for _ in range(2):
        with pytest.raises(Failure, match=said):
            machine.up()
    assert "not ready" in machine.report().deploy_waits
    change(machine)
    machine.up()
    assert (machine.master.code, machine.master.role) == ("new", "standby")


def test_last_files_that_ran_come_back_and_the_deploy_stays_failed(machine):
    change(machine, "good")
    machine.up()
    machine.edit({"own.py": "exits", "added.py": ""})
    for _ in range(2):
        with pytest.raises(Failure, match=r"(?s)files that ran are back.*OSError: why"):
            machine.up()
        assert (machine.master.code, machine.master.role) == ("good", "standby")
        assert not (machine.live / "added.py").exists()
        assert (rounds(machine), machine.report().deployed) == (None, [])
        assert "are back" in machine.report().deploy_waits
    change(machine)
    machine.up()
    assert (machine.master.code, machine.report().deploy_waits) == ("new", "")


@pytest.mark.parametrize(
    "obstacle",
    [
        {"has_cluster": False},
        {"has_primary": False},
        {"schema": "newer"},
        {"failing": lambda line: line.startswith("psql")},
    ],
    ids=", ".join,
)
def test_files_come_back_after_a_crash_only_if_nothing_else_may_be_the_cause(active, obstacle):
    change(active, "exits")
    active.up()
    usual = {name: getattr(active, name) for name in obstacle}
    vars(active).update(obstacle, master=Master())
    assert rounds(active)
    assert active.master.code == "exits"
    vars(active).update(usual)
    with pytest.raises(Failure, match="are back"):
        restart.finish(active.path)
    assert (active.master.code, active.master.role) == ("old", "standby")


@pytest.mark.parametrize(("exits", "code"), [(1, "new"), (2, "old")])
def test_new_master_may_exit_once(active, exits, code):
    change(active)
    active.up()
    for _ in range(exits + 1):
        active.master = Master()
        restart.advance(active.site)
    with contextlib.suppress(Failure):
        restart.finish(active.path)
    assert (active.master.code, active.master.role) == (code, "standby")


def test_killed_way_back_is_finished(active):
    change(active, "exits")
    for acts in itertools.count(3):
        active.master.role = "active"
        active.up()
        active.master = Master()
        is_killed = False
        with contextlib.suppress(Failure):
            is_killed = active.is_killed(lambda: restart.finish(active.path), after=acts)
            restart.finish(active.path)
        assert (active.master.code, active.master.role) == ("old", "standby")
        assert "are back" in active.report().deploy_waits
        if not is_killed:
            break
    assert acts > 15


def test_deploy_goes_on_without_space_for_its_copy_and_no_older_files_come_back(machine, capsys):
    machine.failing = lambda line: "installed.tar" in line
    change(machine)
    machine.up()
    assert "cannot go back to these files" in capsys.readouterr().err
    change(machine, "exits")
    with pytest.raises(Failure, match="exits while it starts:"):
        machine.up()


@pytest.mark.parametrize("has_begun_to_drain", [False, True])
def test_nobody_is_advised_to_stop_the_last_master(active, has_begun_to_drain):
    change(active)
    active.up()
    if has_begun_to_drain:
        deploy_on_the_others(active)
    assert "systemctl" in restart.advance(active.site).help
    active.roles = dict.fromkeys(OTHERS)
    for active.has_cluster in (True, False):
        assert restart.advance(active.site).help == active.report().deploy_help
        assert "systemctl" not in active.report().deploy_help


def test_standby_returns_with_its_old_files_if_they_fail_with_new_packages(machine):
    change(machine, "broken", with_packages=True)
    with pytest.raises(Failure, match="NameError"):
        machine.up()
    process = machine.master
    assert (rounds(machine), machine.master, process.code) == (None, process, "old")
    assert "has failed" in machine.report().deploy_waits
    change(machine)
    machine.up()
    assert machine.master.code == "new"


def test_pending_upgrade_installs_no_later_edit(active):
    change(active, with_packages=True)
    active.up()
    deploy_on_the_others(active)
    change(active, "half done")
    with pytest.raises(Failure, match="has changed since the last up"):
        rounds(active)
    assert (active.master.signals, (active.live / "own.py").read_text()) == (0, "old")


def test_pending_upgrade_uses_the_proxy_of_up_and_starts_no_stopped_master(active, monkeypatch):
    change(active, with_packages=True)
    with monkeypatch.context() as shell:
        shell.setattr(os, "environ", {"https_proxy": "http://proxy", "TOKEN": "secret"})
        active.up()
    active.stop(master.UNIT)
    active.variables.clear()
    assert (rounds(active), active.master) == (None, None)
    assert active.variables == {"https_proxy": "http://proxy"}
    active.up()
    assert active.master.code == "new"


@pytest.mark.parametrize("with_packages", [False, True])
def test_killed_deploy_is_finished_or_reported(machine, with_packages):
    for acts in itertools.count(1):
        code = f"code {acts}"
        change(machine, code, with_packages=with_packages)
        if not machine.is_killed(machine.up, after=acts):
            break
        restart.finish(machine.path)
        assert machine.master.role == "standby"
        assert machine.master.code == code or machine.report().is_unfinished
        machine.up()
        assert machine.master.code == code
    assert acts > 15


def test_files_that_a_killed_up_has_not_checked_start_no_master_and_can_be_taken_back(machine):
    before, process = machine.files(machine.live), machine.master
    machine.edit({"own.py": "broken", "added.py": ""})
    for acts in itertools.count():
        assert machine.is_killed(machine.up, after=acts)
        if (machine.live / "added.py").exists():
            break
    assert (rounds(machine), machine.master) == (None, process)
    assert machine.report().runs_old_files
    (machine.path / "master/added.py").unlink()
    change(machine, "old")
    machine.up()
    assert machine.files(machine.live) == before


def test_new_package_alone_fails_no_check(machine):
    machine.put(host.STATE, {"program": "previous", "patroni.loaded": "previous"})
    report = machine.report()
    assert report.has_new_program
    assert not report.is_unfinished
    machine.up()
    assert not machine.report().has_new_program


@pytest.mark.parametrize(
    ("seconds", "limit"),
    [(30, " tcp-ut 65s"), (90.5, " tcp-ut 96s"), (1800, " tcp-ut 1805s"), (0, "")],
)
def test_proxy_waits_longer_than_the_watchdog(machine, seconds, limit):
    machine.edit({"holdfast.cfg": f"watchdog = {seconds}"})
    machine.checkconfig = lambda: f"Holdfast: holdfast.cfg is read; watchdog is {seconds} s"
    machine.up()
    assert f"above watchdog.\n    server ci-1 10.0.0.1:9990{limit}\n" in proxy.FILE.read_text()
    assert ("systemctl reload haproxy" in machine.acts) == (seconds != 1800)


def test_settings_that_lines_of_an_older_release_do_not_read_are_named(machine, capsys):
    machine.edit({"holdfast.cfg": "watchdog = 90"})
    machine.up()
    assert "holdfast.cfg has no effect" in capsys.readouterr().err
