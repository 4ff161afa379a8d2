"""``status`` shows the masters, an unfinished deploy, and each thing that is wrong."""

# guarantee: deploys-report-their-outcome

from __future__ import annotations

import os
import re

import pytest

from holdfast.buildbot.supervisor import crashes, status
from holdfast.buildbot.supervisor.wire import CONFIGURATION


def shown(machine):
    machine.wait()
    return [re.sub(r"  since \S+", "", line) for line in status.text(status.of(machine.site))]


def test_text_follows_a_deploy_and_a_stop(machine):
    machine.trio()
    assert shown(machine) == [
        "Running, with a standby.",
        "  master 1  draining   pid 0  building 1: nightly #7",
        "  master 3  active     pid 2",
        "  master 2  standby    pid 3",
    ]
    machine.ask("restart")
    assert shown(machine)[4:] == ["A new master is starting."]
    machine.obey(machine.all[-1])
    verdict, _, _, standby, restart, _ = shown(machine)
    assert verdict == "Running, without a standby."
    assert standby == "  master 2  standby, stopping  pid 3"
    assert restart.startswith("A restart is queued")
    machine.ask("stop")
    assert shown(machine)[4:] == ["The site is stopping."]


@pytest.mark.parametrize(("is_active", "code"), [(True, 1), (False, 4)])
def test_strict_status_fails_on_a_scheduler_but_hides_no_outage(machine, is_active, code):
    active = machine.pair()[0].says(warnings=["any sentence"], warning_kinds=["activation-failed"])
    if not is_active:
        active.drains()
    machine.wait()
    assert status.exit_code(status.of(machine.site), is_strict=True) == code


def test_blocked_standby_does_not_count(machine):
    machine.pair()[1].is_blocked = True
    machine.wait(60, step=10)
    assert shown(machine)[0] == "Running, without a standby."


def test_old_master_that_does_not_exit_is_named(machine):
    machine.trio()[0].drains([])
    machine.wait(60, step=10)
    (warning,) = machine.warnings().splitlines()
    assert warning.startswith("master 1 (pid 0) has no work left, and does not exit")


def test_masters_of_another_release_are_named(machine):
    machine.pair()[0].says(version="99.0.0")
    assert shown(machine)[-1].startswith("warning: the masters run Holdfast 99.0.0")


@pytest.mark.parametrize("is_writable", [True, False])
def test_full_disk_matters_only_in_a_writable_directory(machine, monkeypatch, is_writable):
    machine.free_mib = 0
    monkeypatch.setattr(os, "access", lambda *_: is_writable)
    assert ("the disk is full" in machine.warnings()) == is_writable


def test_changed_file_is_named_once_it_is_loaded_and_outlasts_the_deployed_master(machine):
    active = machine.started().leads().says(files={"own.py": "1"})
    standby = machine.started().says(files={"own.py": "2"})
    machine.wait()
    assert machine.warnings() == ""
    active.exits(1), standby.leads()
    assert "nobody has deployed, in own.py." in shown(machine)[-1]


def test_configuration_that_differs_at_each_load_is_named_only_after_a_crash(machine):
    machine.started().leads().says(files={CONFIGURATION: "1"})
    standby = machine.started().stands_by().says(files={CONFIGURATION: "2"})
    machine.wait()
    assert machine.warnings() == ""
    standby.exits(1)
    machine.started().stands_by().says(files={CONFIGURATION: "3"})
    assert f"nobody has deployed, in {CONFIGURATION}." in shown(machine)[-1]
    machine.ask("restart")
    heir = machine.started().stands_by()
    for digest in "45":
        heir.says(files={CONFIGURATION: digest})
        machine.wait()
        assert machine.warnings() == ""


@pytest.mark.parametrize("how", ["exit", "hang"])
def test_request_that_was_running_at_three_crashes_is_named_until_it_has_ended(machine, how):
    active, standby = machine.pair()
    for nth in range(3):
        assert machine.warnings() == ""
        active.says(requests={"7": "job", str(nth % 2): "innocent"})
        machine.wait()
        active.exits(0) if how == "exit" else setattr(active, "is_stopped", True)
        machine.wait(30)
        active, standby = standby.leads(), machine.all[-1].stands_by()
    for requests in ({"7": "job"}, {}):
        assert "lost 3 times, each time while running request 7 of 'job'. " in shown(machine)[-1]
        active.says(requests=requests)
        machine.wait(int(crashes.SHOWN_S), step=10)
    assert machine.warnings() == ""


@pytest.mark.parametrize(("code", "is_named"), [(0, False), (-11, True)])
def test_draining_master_counts_only_if_it_crashes(machine, monkeypatch, code, is_named):
    monkeypatch.setattr(crashes, "CRASHES_MIN", 1)
    machine.trio()[0].says(requests={str(nth): "job" for nth in range(11)}).exits(code)
    assert ("request 9 of 'job' and 1 more" in shown(machine)[-1]) is is_named
