"""The active master reconfigures first, and the others follow only if it has succeeded."""

# guarantee: deploys-report-their-outcome

from __future__ import annotations

import pytest


def ordered(machine):
    """Returns how many reconfigurations each master has been told to do, after a moment."""
    machine.wait()
    return [machine.orders(one).reconfig for one in machine.living]


@pytest.mark.parametrize("end", ["follows", "fails", "leaves", "is left alone"])
def test_command_waits_for_the_active_master_and_then_for_its_standby(machine, end):
    _, active, standby = machine.trio()
    reconfig = machine.ask("reconfig")
    assert ordered(machine) == [0, 1, 0]
    assert "the active master reconfigures" in reconfig.said
    active.says(reconfig=1, updates=1)
    assert (ordered(machine), reconfig.said) == ([0, 1, 1], "master 2 (pid 3) follows")
    master, report = {
        "follows": (standby, {"reconfig": 1, "updates": 1}),
        "fails": (standby, {"reconfig": 1, "errors": ["OSError"]}),
        "leaves": (standby, {"is_stopping": True}),
        "is left alone": (active, {"role": "draining"}),
    }[end]
    master.says(**report)
    assert (ordered(machine), reconfig.outcome) == ([0, 1, 1], "done")
    assert ("has not followed a reconfiguration: OSError" in reconfig.said) == (end == "fails")


def test_failure_spares_the_standby_and_is_shown_until_a_success(machine):
    active, _ = machine.pair()
    reconfig = machine.ask("reconfig")
    machine.wait()
    active.says(reconfig=1, errors=["NameError"])
    assert (ordered(machine), reconfig.outcome) == ([1, 0], "failed")
    assert machine.warnings() == "the reconfiguration has failed: NameError"
    machine.ask("reconfig")
    machine.wait()
    active.says(reconfig=2, updates=1, errors=[])
    assert (ordered(machine), machine.warnings()) == ([2, 1], "")


def test_requests_during_a_reconfiguration_share_the_next_one(machine):
    active, _ = machine.pair()
    machine.ask("reconfig")
    machine.wait()
    later = [machine.ask("reconfig") for _ in range(2)]
    assert ordered(machine) == [1, 0]
    active.says(reconfig=1, errors=["NameError"])
    assert (ordered(machine), [x.outcome for x in later]) == ([2, 0], ["waiting"] * 2)
    active.says(reconfig=2)
    assert (ordered(machine), [x.outcome for x in later]) == ([2, 0], ["failed"] * 2)


def test_build_that_reconfigures_its_draining_master_reconfigures_the_site(machine):
    machine.trio()[0].says(updates=1)
    assert ordered(machine) == [0, 1, 0]


def test_heir_repeats_the_reconfiguration_of_a_crashed_master(machine):
    active, standby = machine.pair()
    reconfig = machine.ask("reconfig")
    machine.wait()
    active.exits(1)
    assert (ordered(machine), reconfig.said) == ([0, 0], "no master is active")
    standby.leads()
    assert (ordered(machine), reconfig.outcome) == ([1, 0], "waiting")


def test_request_is_served_even_if_only_a_standby_is_older_than_it(machine):
    active, _ = machine.pair()
    active.exits(1)
    machine.ask("reconfig")
    machine.started().leads()
    assert ordered(machine) == [0, 1]


def test_master_that_hands_over_is_not_held_up(machine):
    machine.pair()[0].says(is_stopping=True)
    machine.ask("reconfig")
    assert ordered(machine) == [0, 0, 0]


def test_stopping_site_reconfigures_as_long_as_a_master_is_active(machine):
    active, standby = machine.pair()
    machine.ask("stop", is_clean=True)
    standby.exits()
    reconfig = machine.ask("reconfig")
    assert (ordered(machine), reconfig.outcome) == ([1], "waiting")
    active.drains()
    machine.wait()
    assert "the site is stopping" in reconfig.said


def test_progress_timeout_ends_the_command_only_if_the_master_is_blocked(machine):
    active, _ = machine.pair()
    reconfig = machine.ask("reconfig", patience_s=5)
    machine.wait(10)
    assert reconfig.outcome == "waiting"
    active.is_blocked = True
    machine.wait(10)
    assert ("no progress for 5 s" in reconfig.said, active.signals) == (True, [])
