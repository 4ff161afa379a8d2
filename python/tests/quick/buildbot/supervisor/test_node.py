"""When the embedded node runs, when it is killed, and when it starts empty."""

# guarantee: drop-in-supervisor

from __future__ import annotations

import shutil
from signal import SIGKILL

import pytest

from holdfast.buildbot.supervisor import directory, status


@pytest.fixture(autouse=True)
def _with_a_control_socket():
    directory.make_home()
    directory.CONTROL.touch()


def serve(machine, seconds=15):
    """Returns a node that has formed its cluster and granted a lease, and the lease's master."""
    active = machine.started().leads().says(needs_node=True, has_lease=True)
    (node,) = machine.nodes
    directory.NODE.mkdir(), directory.CREDENTIAL.touch()
    directory.NODE_LOG.write_text("first run")
    machine.wait(seconds)
    assert (node.starts_empty, node.signals) == (True, [])
    return node, active


def test_status_shows_where_the_node_runs(machine):
    node, active = serve(machine, 1)
    line = f"  node      pid {node.pid}  {machine.orders(active).endpoint}"
    assert line in status.text(status.of(machine.site))


def test_node_gets_no_settings_that_are_meant_for_others(machine, monkeypatch):
    monkeypatch.setenv("HOLDFAST_DATA_DIR", "other"), monkeypatch.setenv("WATCHDOG_USEC", "1")
    node, _ = serve(machine, 1)
    assert node.env.keys() & {"HOLDFAST_DATA_DIR", "WATCHDOG_USEC", "PATH"} == {"PATH"}


@pytest.mark.parametrize(("served_s", "keeps_data"), [(14, False), (15, True)])
def test_crashed_node_keeps_its_data_only_if_it_has_worked_with_it(machine, served_s, keeps_data):
    node, _ = serve(machine, served_s)
    node.code = 3
    machine.wait(1)
    assert "without its node: it exited with code 3" in machine.warnings()
    assert machine.nodes[1].starts_empty != keeps_data
    assert directory.NODE_LOG.read_text() == ("first run" if keeps_data else "")
    machine.wait(1)
    assert machine.warnings() == ""


def test_node_whose_files_were_deleted_starts_empty_when_the_folder_is_back(machine):
    node, _ = serve(machine)
    shutil.rmtree(directory.HOME)
    machine.wait(5)
    assert (machine.nodes, node.signals) == ([node], [SIGKILL])
    assert "its files were deleted" in machine.warnings()
    directory.make_home(), directory.CONTROL.touch()
    machine.wait(5)
    assert [(one.starts_empty, one.signals) for one in machine.nodes[1:]] == [(True, [])]


@pytest.mark.parametrize("last_end", ["early crash", "late crash", "deletion"])
def test_only_repeated_early_crashes_delay_the_next_start(machine, last_end):
    node, _ = serve(machine, 1)
    node.code = 1
    machine.wait(1)
    directory.NODE.mkdir(), directory.CREDENTIAL.touch()
    machine.wait(15 if last_end == "late crash" else 1)
    if last_end == "deletion":
        directory.CREDENTIAL.unlink()
    machine.nodes[1].code = 1
    machine.wait(1)
    assert len(machine.nodes) == (2 if last_end == "early crash" else 3)


@pytest.mark.parametrize(("has_lease", "signals"), [(False, [SIGKILL]), (None, [])])
def test_silent_node_is_killed_only_if_a_master_asks_for_a_lease(machine, has_lease, signals):
    node, active = serve(machine, 1)
    active.says(has_lease=has_lease)
    machine.wait(15)
    assert node.signals == []
    machine.wait(1)
    assert node.signals == signals


def test_node_gives_its_space_to_the_site_until_there_is_enough(machine):
    node, _ = serve(machine)
    machine.free_mib = 255
    machine.wait()
    assert (node.signals, directory.NODE.exists()) == ([SIGKILL], False)
    machine.free_mib = 511
    machine.wait(5)
    assert (machine.nodes, machine.log().count("it needs 512 MiB")) == ([node], 1)
    machine.free_mib = 512
    machine.wait(10)
    assert (len(machine.nodes), machine.warnings()) == (2, "")


def test_missing_program_is_named_only_while_the_site_needs_a_node(machine):
    machine.programs.clear()
    first = machine.started()
    assert "the program holdfast is not installed" in machine.warnings()
    first.leads()
    machine.wait()
    assert machine.warnings() == ""


def test_site_with_its_own_cluster_keeps_no_node(machine):
    node, active = serve(machine)
    active.says(needs_node=False)
    machine.wait(5)
    assert (machine.nodes, node.signals, directory.NODE.exists()) == ([node], [SIGKILL], False)
    assert status.of(machine.site)["node"] is None
    assert not directory.LOG.exists()


def test_node_outlives_all_masters_while_the_site_runs(machine):
    node, _ = serve(machine, 1)
    for master in machine.living:
        master.exits(1)
    machine.wait(1)
    assert (machine.living, node.signals) == ([], [])


def test_stop_ends_the_node_last_and_waits_for_it(machine):
    node, active = serve(machine, 1)
    stop = machine.ask("stop", is_clean=True, waits=True)
    machine.wait(5)
    assert node.signals == []
    active.exits()
    machine.wait(1)
    assert (node.signals, stop.outcome) == ([SIGKILL], "waiting")
    machine.wait(1)
    assert stop.said == "Stopped."


def test_failed_start_returns_its_error_when_the_node_has_ended(machine):
    start = machine.ask("start")
    machine.started().says(errors=["NameError"]).exits(1)
    machine.wait(1)
    assert start.outcome == "waiting"
    machine.wait(1)
    assert (start.outcome, "NameError" in start.said) == ("failed", True)
