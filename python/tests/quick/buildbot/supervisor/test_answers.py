"""When a start, restart or stop returns, and what it says until then."""

# guarantee: deploys-report-their-outcome

from __future__ import annotations

import pytest

from holdfast.buildbot.supervisor import directory


def test_command_of_a_later_release_is_refused(machine):
    assert "does not know the command 'pause'" in machine.ask("pause").said


@pytest.mark.parametrize("has_standby", [True, False])
def test_start_waits_for_an_active_master_and_for_the_outcome_of_its_standby(machine, has_standby):
    start = machine.ask("start")
    first = machine.started().stands_by()
    second = machine.started().says(last_line="loading")
    assert "not yet known to be dead" in start.said
    first.leads()
    machine.wait(5)
    assert start.said == "master 2 (pid 1) is starting. loading"
    second.stands_by() if has_standby else second.exits(1)
    machine.wait(3)
    assert start.outcome == "done"


def test_start_returns_if_another_directory_has_the_active_master(machine):
    start = machine.ask("start")
    machine.started().stands_by().says(has_rival=True)
    machine.wait()
    assert start.outcome == "done"
    assert "runs in another directory" in machine.warnings()


@pytest.mark.parametrize(("seconds", "said"), [(0, "Stopped."), (3, "Stopping.")])
def test_stop_during_the_start_is_no_failure_of_the_configuration(machine, seconds, said):
    start = machine.ask("start")
    machine.wait(seconds)
    assert machine.ask("stop").said == said
    machine.wait()
    assert ("the site is stopping" in start.said, machine.warnings()) == (True, "")
    assert "the site is stopping" in machine.ask("restart").said


@pytest.mark.parametrize(
    ("errors", "cause"), [([], "it exited with code 1. MemoryError"), (["NameError"], "NameError")]
)
def test_failed_restart_names_its_cause_and_the_log(machine, errors, cause):
    directory.make_home(), directory.ERROR_LOG.write_text("Traceback\nMemoryError\n")
    machine.pair()
    restart = machine.ask("restart")
    machine.started().says(errors=errors).exits(1)
    machine.wait()
    assert f"\n{cause}\ncorrect it and try again; {directory.STANDBY_LOG} has" in restart.said


@pytest.mark.parametrize("trouble", ["refused restart", "crash", "blocked master"])
def test_trouble_of_the_old_code_does_not_fail_a_restart(machine, trouble):
    old, standby = machine.pair()
    if trouble == "refused restart":
        machine.ask("restart")
        machine.started().exits(1)
    elif trouble == "crash":
        standby.exits(1)
    else:
        old.is_blocked = True
    machine.wait(20)
    restart = machine.ask("restart", patience_s=10)
    heir = machine.started()
    assert "is starting" in restart.said
    heir.stands_by()
    machine.wait()
    old.drains(), heir.leads()
    machine.wait(3)
    assert (restart.outcome, machine.warnings()) == ("done", "")


def test_restart_waits_through_the_moment_without_an_active_master(machine):
    restart, _, _ = machine.hand_over()
    machine.wait()
    assert restart.said.startswith("master 2 (pid 3) is starting.")
    machine.all[-1].stands_by()
    machine.wait()
    assert restart.said.startswith("master 1 (pid 0) still finishes 1 build")


def test_restart_fails_if_new_masters_stop_loading_before_the_hand_over(machine):
    restart, _, _ = machine.hand_over()
    machine.all[-1].says(errors=["NameError"]).exits(1)
    machine.wait()
    assert (restart.outcome, "NameError" in restart.said) == ("failed", True)


def test_waiting_restart_outlasts_a_crash_of_the_new_standby(machine):
    restart, old, heir = machine.hand_over(waits=True)
    heir.leads()
    machine.all[-1].stands_by().exits(1)
    machine.wait(5)
    assert restart.outcome == "waiting"
    old.exits()
    machine.wait()
    assert restart.said == "Restarted: master 3 (pid 2) is active."


def test_restart_fails_if_the_new_master_dies_in_its_activation(machine):
    restart, _, heir = machine.hand_over()
    heir.leads()
    machine.wait(1)
    heir.exits(3)
    machine.wait()
    assert (restart.outcome, "exited with code 3" in restart.said) == ("failed", True)


@pytest.mark.parametrize(("seconds", "cause"), [(60, "stays active"), (1, "has ended")])
def test_restart_fails_if_a_service_never_finishes_its_start(machine, seconds, cause):
    restart, _, heir = machine.hand_over()
    heir.leads().says(starting_services=["bot"])
    machine.wait()
    if cause == "has ended":
        heir.exits(1)
    machine.wait(seconds)
    assert f"has not finished its start: 'bot'\nmaster 3 (pid 2) {cause}" in restart.said


def test_restart_is_queued_behind_an_idle_old_master_only_after_a_while(machine):
    machine.trio()[0].drains([])
    restart = machine.ask("restart")
    machine.pass_trial()
    machine.wait(25)
    assert restart.outcome == "waiting"
    machine.wait(1)
    assert "queued: master 1 (pid 0) has no builds, and has yet to exit" in restart.said


def test_restart_is_not_queued_while_the_active_master_leaves(machine):
    machine.trio()[1].says(is_stopping=True)
    restart = machine.ask("restart")
    machine.pass_trial()
    assert restart.outcome == "waiting"


def test_restart_is_not_queued_behind_the_builds_of_the_active_master(machine):
    active, standby = machine.pair()
    active.says(build_count=1, warnings=["it waits for a worker"])
    restart = machine.ask("restart")
    machine.started().stands_by().says(is_ready=False)
    standby.exits()
    machine.wait()
    assert restart.said.startswith("master 1 (pid 0) is still active; it waits for a worker.")


@pytest.mark.parametrize(
    ("is_clean", "builds", "is_blocked", "why"),
    [
        (True, ["nightly #7"], False, None),
        (True, ["nightly #7"], True, "has been busy or blocked for 41 s"),
        (True, [], False, "has no builds, and has yet to exit"),
        (False, ["nightly #7"], False, "still finishes 1 build: nightly #7"),
    ],
)
def test_stop_advises_a_kill_only_for_a_stuck_master(machine, is_clean, builds, is_blocked, why):
    active, standby = machine.pair()
    stop = machine.ask("stop", is_clean=is_clean, waits=True)
    standby.exits()
    active.drains(builds).says(ages_s=[]).is_blocked = is_blocked
    machine.wait(20)
    assert stop.said == f"running builds: {len(builds)}"
    machine.wait(20)
    advice = f"master 1 (pid 0) {why}; kill -9 0 ends it" if why else ""
    assert stop.said.partition(". ")[2] == advice
