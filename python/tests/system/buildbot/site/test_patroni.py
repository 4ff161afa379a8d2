"""Real Patroni on the secured cluster of the site's files. The tests share a database."""

# guarantee: patroni-store-contract

from __future__ import annotations

import json
import time
from pathlib import Path

import pytest

from tests.support.scale import bound, report

from . import page
from .machines import wait

pytestmark = pytest.mark.full

TTL = 20
HOLDFAST = "HOLDFAST_CREDENTIAL=secrets/admin.credential holdfast"


@pytest.fixture(scope="module")
def _rig(machines):
    for block in page.blocks_in(Path(__file__).with_name("by_hand.md").read_text(), "Set it up"):
        machines.type(*block)
    machines.sql("CREATE TABLE marks (n serial)")
    return machines


@pytest.fixture
def rig(_rig):
    """No test loses a commit, and each leaves a whole database."""
    _rig.wait_for_replicas()
    [mark] = commit(_rig)
    yield _rig
    _rig.wait_for_replicas()
    assert mark in _rig.sql("SELECT n FROM marks")


def commit(rig):
    return rig.sql("INSERT INTO marks DEFAULT VALUES RETURNING n")


def ctl(rig, arguments, given=""):
    return rig.machines[0].run(f"/opt/patroni/bin/patronictl -c /etc/patroni {arguments}", given)


def everywhere(rig, commands):
    return [machine.run(commands) for machine in rig.machines]


def leader_fence(rig):
    show = f"{HOLDFAST} lock show /service/buildbot/leader --namespace patroni -o json"
    return json.loads(rig.machines[0].run(show))["holders"][0]["fence"]


def server(rig):
    return rig.sql("SELECT inet_server_addr(), pg_postmaster_start_time()")


def assert_primary_outlasts_its_ttl(rig, before):
    deadline = time.monotonic() + TTL + 5
    while time.monotonic() < deadline:
        commit(rig)
        assert server(rig) == before
        time.sleep(1)


def set_failsafe_mode(rig, value):
    ctl(rig, f"edit-config --force --set failsafe_mode={value}")
    files = "cat /var/lib/postgresql/buildbot/patroni.dynamic.json"
    wait(lambda: all(f'"failsafe_mode": {value}' in one for one in everywhere(rig, files)), value)


def test_synchronous_replica_follows_a_dead_primary(rig):
    old, [heir], began = rig.primary(), rig.in_role("sync"), time.monotonic()
    old.power_off()
    assert rig.primary() is heir
    seconds = time.monotonic() - began
    old.power_on()
    report("Patroni: new primary after a power cut", f"{seconds:.0f} s, with a ttl of {TTL} s")
    assert TTL - 5 < seconds < bound(TTL + 8)


def test_switchover(rig):
    [heir] = rig.in_role("sync")
    assert "Successfully switched over" in ctl(rig, f"switchover --force --candidate {heir}")
    assert rig.primary() is heir


def test_edited_configuration_reaches_postgresql(rig):
    ctl(rig, "edit-config --force --pg work_mem=7MB")
    wait(lambda: rig.sql("SHOW work_mem") == [("7MB",)], "the setting applies")


def test_restarted_patroni_keeps_its_key(rig):
    before, fence = server(rig), leader_fence(rig)
    rig.primary().run("systemctl kill --kill-whom=main --signal=KILL patroni")
    assert_primary_outlasts_its_ttl(rig, before)
    assert leader_fence(rig) == fence


def test_primary_outlasts_each_frozen_node_without_failsafe_mode(rig):
    set_failsafe_mode(rig, "false")
    before, fence = server(rig), leader_fence(rig)
    for machine in rig.machines:
        machine.run("systemctl kill --signal=STOP holdfast")
        assert_primary_outlasts_its_ttl(rig, before)
        machine.run("systemctl kill --signal=KILL holdfast")
        machine.run("until curl -fs localhost:7480/readyz; do sleep 1; done")
    assert leader_fence(rig) == fence


def test_outage_of_the_cluster_demotes_the_primary_without_failsafe_mode(rig):
    set_failsafe_mode(rig, "false")
    primary, began = rig.primary(), time.monotonic()
    everywhere(rig, "systemctl kill --signal=STOP holdfast")
    ask = "runuser -u postgres -- psql -Atc 'SELECT pg_is_in_recovery()' || true"
    wait(lambda: primary.run(ask) == "t\n", "the primary is read-only")
    seconds = time.monotonic() - began
    everywhere(rig, "systemctl kill --signal=CONT holdfast")
    report("Patroni: read-only without the cluster and without failsafe_mode", f"{seconds:.0f} s")
    assert seconds < bound(TTL)


def test_primary_outlasts_an_outage_of_the_cluster_in_failsafe_mode(rig):
    set_failsafe_mode(rig, "true")
    before = server(rig)
    everywhere(rig, "systemctl stop holdfast")
    assert_primary_outlasts_its_ttl(rig, before)
    everywhere(rig, "systemctl start holdfast")
    assert_primary_outlasts_its_ttl(rig, before)


def test_pause_prevents_a_failover(rig):
    primary, before = rig.primary(), server(rig)
    ctl(rig, "pause --wait")
    primary.run("systemctl stop patroni")
    time.sleep(TTL + 5)
    assert primary.name not in ctl(rig, "list")
    assert not rig.in_role("primary")
    primary.run("systemctl start patroni")
    assert server(rig) == before
    ctl(rig, "resume --wait")


def test_cluster_is_restored_from_before_a_switchover(rig):
    """The steps of docs/buildbot/patroni.md."""
    first = rig.machines[0]
    first.run(f"{HOLDFAST} backup old.backup")
    test_switchover(rig)
    rig.wait_for_replicas()
    ctl(rig, "edit-config --force --pg work_mem=9MB")
    primary, before = rig.primary(), server(rig)

    ctl(rig, "pause --wait")
    everywhere(rig, "systemctl stop patroni")
    everywhere(rig, "systemctl stop holdfast; find /var/lib/holdfast -mindepth 1 -delete")
    first.run("holdfast restore old.backup --data-dir /var/lib/holdfast")
    everywhere(rig, "systemctl start holdfast")
    first.run(f"{HOLDFAST} lock release --withheld --namespace patroni")
    ctl(rig, "remove buildbot", "buildbot\nYes I am aware\n")
    assert "uninitialized" in ctl(rig, "list")
    primary.run("systemctl start patroni")
    assert rig.primary() is primary
    everywhere(rig, "systemctl start patroni")
    wait(lambda: "work_mem: 9MB" in ctl(rig, "show-config"), "the configuration is back")
    if "Maintenance mode: on" in ctl(rig, "list"):
        ctl(rig, "resume --wait")
    assert "pause: true" not in ctl(rig, "show-config")
    assert_primary_outlasts_its_ttl(rig, before)
