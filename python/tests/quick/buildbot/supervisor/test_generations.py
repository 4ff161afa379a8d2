"""Which code the site runs when restarts overlap, or fail after their trial."""

# guarantee: drop-in-supervisor, deploys-report-their-outcome

from __future__ import annotations

from signal import SIGKILL, SIGTERM, SIGUSR1

import pytest

from holdfast.buildbot.supervisor import processes
from holdfast.buildbot.supervisor.wire import STANDBY

from .machine import NEW


@pytest.mark.parametrize(("is_urgent", "signals"), [(True, [SIGTERM]), (False, [])])
def test_restart_inherits_the_urgency_of_the_one_that_it_replaces(machine, is_urgent, signals):
    active, _ = machine.pair()
    machine.ask("restart", is_urgent=is_urgent)
    first = machine.started()
    machine.ask("restart")
    machine.started().stands_by()
    machine.wait()
    assert (first.signals, active.signals) == ([SIGKILL], signals)


def test_urgent_restart_interrupts_no_build_for_an_earlier_restart(machine):
    active, _ = machine.pair()
    machine.ask("restart")
    machine.started().stands_by()
    machine.ask("restart", is_urgent=True)
    machine.wait()
    assert active.signals == []


def test_urgent_restart_ends_idle_masters_without_waiting_for_an_heir(machine):
    old, active, standby = machine.trio()
    old.drains([])
    machine.ask("restart", is_urgent=True)
    machine.pass_trial()
    assert (old.signals, active.signals, standby.signals) == ([SIGUSR1, SIGTERM], [], [SIGTERM])


def test_new_master_that_is_already_stopping_replaces_nobody(machine):
    _, standby = machine.pair()
    machine.ask("restart")
    machine.started().stands_by().says(is_stopping=True)
    machine.wait()
    assert standby.signals == []


def test_old_masters_that_already_stop_get_no_signal(machine):
    """A second clean stop would end a drain's wait for its heir."""
    active, standby = machine.pair()
    machine.ask("restart")
    machine.started().stands_by()
    active.says(is_stopping=True), standby.says(is_stopping=True)
    machine.wait(10)
    assert (active.signals, standby.signals) == ([], [])


def test_no_second_drain_begins_beside_an_old_master_that_is_slow_to_exit(machine):
    active, heir = machine.queue()
    machine.all[0].drains([]), heir.stands_by()
    machine.wait(60, step=10)
    assert active.signals == []


def test_site_goes_on_while_no_process_can_be_started(machine, monkeypatch):
    def fail(*_, **__):
        raise OSError("too many processes")

    active, standby = machine.pair()
    with monkeypatch.context() as patch:
        patch.setattr(processes, "spawn", fail)
        restart = machine.ask("restart")
        standby.exits(1)
        machine.wait()
    assert (restart.outcome, active.signals) == ("failed", [])
    assert "a master cannot be started: too many processes" in machine.warnings()
    machine.started()


def test_failed_trial_queues_nothing_and_hides_no_later_failure(machine):
    _, _, standby = machine.trio()
    restart = machine.ask("restart")
    machine.started().says(errors=["first error"]).exits(1)
    machine.wait()
    assert (restart.outcome, standby.signals) == ("failed", [])
    machine.ask("restart", waits=True)
    machine.pass_trial()
    standby.exits()
    machine.started().says(errors=["second error"]).exits(1)
    machine.wait()
    assert "the old code runs: second error" in machine.warnings()


def test_trial_counts_only_at_its_exit_and_does_not_prove_the_release(machine):
    _, active, standby = machine.trio()
    machine.ask("restart", **NEW, waits=True)
    trial = machine.started().says(role=STANDBY)
    machine.wait()
    assert standby.signals == []
    trial.exits(), standby.exits()
    machine.started().exits(1)
    machine.wait(5)
    assert machine.living[-1].python == active.python


def test_later_restart_lets_a_passed_trial_exit(machine):
    machine.trio()
    machine.ask("restart")
    trial = machine.started().says(role=STANDBY, is_stopping=True)
    machine.ask("restart")
    machine.wait()
    assert (trial.signals, machine.all[-1]) == ([], trial)


def test_master_that_stops_during_its_start_does_not_prove_the_release(machine):
    active, first = machine.queue()
    first.says(role=STANDBY, is_stopping=True)
    machine.wait()
    first.exits()
    second = machine.started()
    active.exits(1), second.exits(1)
    machine.wait(5)
    assert machine.living[-1].python == active.python


@pytest.mark.parametrize("has_active", [True, False])
def test_queued_release_that_hangs_is_given_up_only_without_an_active_master(machine, has_active):
    active, first = machine.queue()
    if not has_active:
        active.exits(1)
    machine.wait(70, step=5)
    assert first.signals == [SIGKILL]
    assert machine.living[-1].python == (first if has_active else active).python


def test_giving_up_a_queued_release_does_not_repeat_a_refused_one(machine):
    active, first = machine.queue()
    machine.ask("restart", python="/broken/python")
    machine.started().exits(1)
    machine.wait()
    active.exits(1), first.exits(1)
    assert machine.started().python == active.python


def test_release_that_has_started_is_never_given_up(machine):
    active, standby = machine.pair()
    machine.ask("restart", **NEW)
    heir = machine.started()
    machine.wait(10)
    standby.exits(1)
    late = machine.started()
    heir.stands_by(), late.stands_by()
    machine.wait()
    active.exits(1), late.exits()
    machine.started().exits(1)
    assert machine.started().python == heir.python
    assert "giving up" not in machine.log()


@pytest.mark.parametrize(("victim", "count"), [(0, 3), (1, 2)], ids=["active", "standby"])
def test_replacement_waits_for_a_restart_only_while_a_master_is_active(machine, victim, count):
    pair = machine.pair()
    machine.ask("restart")
    pair[victim].exits(1)
    machine.wait(9)
    assert len(machine.living) == count
