"""Which masters the supervisor kills, and which it starts again."""

# guarantee: deploys-report-their-outcome

from __future__ import annotations

import os
from signal import SIGKILL, SIGTERM, SIGUSR1

import pytest

from holdfast.buildbot.supervisor.wire import SHOW_REACTOR, SHOW_THREADS


def test_stopped_master_is_killed_after_20_s_and_is_dead_only_when_it_is_reaped(machine):
    active, standby = machine.pair()
    active.says(watchdog_s=0)
    machine.wait()
    active.is_stopped = True
    machine.wait(19)
    assert active.signals == []
    machine.wait(1)
    assert (active.signals, machine.orders(standby).living) == ([SIGKILL], [1, 2, 3])
    machine.wait(1)
    assert machine.orders(standby).living == [2, 3]


def test_stopped_standby_does_not_count(machine):
    machine.pair()[1].is_stopped = True
    machine.wait(3)
    assert machine.site.standby is None


@pytest.mark.parametrize(
    ("how", "showing"), [("is_blocked", SHOW_REACTOR), ("holds_pythons_lock", SHOW_THREADS)]
)
@pytest.mark.parametrize("watchdog_s", [1800, 0])
def test_slow_master_is_shown_after_a_minute_and_left_to_the_watchdog(
    machine, how, showing, watchdog_s
):
    active = machine.pair()[0].says(watchdog_s=watchdog_s)
    machine.wait()
    setattr(active, how, True)
    machine.wait(58)
    assert (active.signals, machine.warnings()) == ([], "")
    machine.wait(2)
    assert "master 1 (pid 0) has been busy or blocked for 61 s" in machine.warnings()
    machine.wait(1740, step=60)
    assert active.signals == [showing]
    machine.wait(5)
    assert (SIGKILL in active.signals) == bool(watchdog_s)


def test_master_that_reads_no_orders_lives_and_gets_the_newest_ones_later(machine):
    active, _ = machine.pair()
    for nth in range(2000):
        machine.site.twins[0].order(database=str(nth))
    machine.wait()
    active.channel.socket.setblocking(False)
    while orders := active.channel.receive():
        assert orders[-1]["database"] != "1999"
    machine.wait()
    assert (active.signals, active.channel.receive()[-1]["database"]) == ([], "1999")


@pytest.mark.parametrize("reason", [None, "a build", "a machine", "no heir", "no watchdog"])
def test_old_master_that_does_not_exit_is_killed_only_if_nothing_is_lost(machine, reason):
    old, active, _ = machine.trio()
    old.drains(["nightly #7"] if reason == "a build" else [])
    old.says(has_machines=reason == "a machine", watchdog_s=0 if reason == "no watchdog" else 100)
    if reason == "no heir":
        active.stands_by()
    machine.wait(100, step=10)
    assert old.signals == [SIGUSR1]
    machine.wait()
    assert (SIGKILL in old.signals) == (reason is None)


@pytest.mark.parametrize(("good_s", "limit_s"), [(0, 60), (98, 300)])
def test_start_of_a_replacement_has_a_limit_that_doubles(machine, good_s, limit_s):
    first = machine.started()
    machine.wait(good_s)
    first.leads()
    hanging = machine.started()
    first.exits(1)
    for limit in (limit_s, 2 * limit_s):
        hanging.says(last_line="loading")
        machine.wait(limit - 10, step=5)
        assert machine.living == [hanging]
        machine.wait(12)
        assert hanging.signals == [SIGKILL]
        assert f"has not started within {limit} s. Its last line: loading" in machine.warnings()
        (hanging,) = machine.living


def test_first_start_and_waits_for_others_have_no_limit(machine):
    first = machine.started()
    machine.wait(3600, step=600)
    first.leads()
    second = machine.started().says(is_waiting=True)
    machine.wait(36_000, step=600)
    assert machine.living == [first, second]


def test_hanging_restart_holds_no_replacement_back(machine):
    active, standby = machine.pair()
    restart = machine.ask("restart", python="/new/python")
    machine.started()
    machine.wait(10)
    active.exits(1), standby.leads()
    assert (machine.started().python, restart.outcome) == (active.python, "waiting")


@pytest.mark.parametrize(("is_clean", "number"), [(True, SIGUSR1), (False, SIGTERM)])
def test_stop_ends_the_standby_first_and_starts_nothing(machine, is_clean, number):
    active, standby = machine.pair()
    stop = machine.ask("stop", is_clean=is_clean, waits=True)
    machine.wait()
    assert (active.signals, standby.signals) == ([], [number])
    standby.exits()
    machine.wait()
    assert (active.signals, stop.outcome) == ([number], "waiting")
    active.exits()
    machine.wait()
    assert (stop.said, machine.living) == ("Stopped.", [])


@pytest.mark.parametrize("order", [(True, False), (False, True)])
def test_stop_overrides_a_clean_stop_in_either_order(machine, order):
    active, standby = machine.pair()
    for is_clean in order:
        machine.ask("stop", is_clean=is_clean)
        machine.wait()
    standby.exits()
    machine.wait()
    assert active.signals == [SIGTERM]


@pytest.mark.parametrize(("is_urgent", "signals"), [(False, [SIGUSR1] * 2), (True, [SIGTERM])])
def test_clean_stop_repeats_only_the_signal_of_a_drain(machine, is_urgent, signals):
    _, old, heir = machine.hand_over(is_urgent=is_urgent)
    heir.leads()
    machine.ask("stop", is_clean=True)
    machine.wait(3)
    assert old.signals == signals


def test_hung_master_is_killed_once_even_if_it_is_slow_to_die(machine):
    active, _ = machine.pair()
    active.says(is_hung=True).waits_for_disk = True
    machine.wait(5)
    assert (active.signals, machine.log().count("killing master 1")) == ([SIGKILL], 1)


@pytest.mark.parametrize(("code", "is_swept"), [(0, False), (1, True), (-SIGKILL, True)])
def test_commands_of_a_master_are_killed_only_after_a_crash(machine, code, is_swept):
    active, _ = machine.pair()
    active.exits(code)
    machine.wait()
    assert (active.pid in machine.swept) == is_swept


def test_master_that_fails_again_and_again_is_started_ever_more_slowly(machine):
    active, _ = machine.pair()
    for _ in range(20):
        for one in set(machine.living) - {active}:
            one.exits(1)
        machine.wait(1)
    assert len(machine.all) == 2 + 5


def test_limit_of_a_start_doubles_beside_an_active_master_and_never_applies_to_it(machine):
    first = machine.started()
    machine.wait(100, step=50)
    first.leads()
    standby = machine.started().stands_by()
    machine.wait()
    standby.exits(1)
    machine.wait(230, step=10)
    assert "has not started within 120 s. Its last line: none" in machine.warnings()
    assert first.signals == []


def test_stack_is_asked_for_before_a_short_watchdog(machine):
    active, _ = machine.pair()
    active.says(watchdog_s=10).holds_pythons_lock = True
    active.channel.send(active.report)
    machine.wait(11)
    assert active.signals == [SHOW_THREADS]


def test_stack_of_a_master_is_logged_once(machine):
    active, _ = machine.pair()
    os.write(machine.orders(active).stacks, b"in poll\n")
    machine.wait()
    assert machine.log().split("is busy or blocked here:\n")[1:] == ["in poll\n"]


def test_master_gets_orders_only_when_they_change(machine):
    active, _ = machine.pair()
    active.channel.socket.setblocking(False)
    assert active.channel.receive()[-1]["living"] == [1, 2]
    machine.wait()
    assert active.channel.receive() == []
