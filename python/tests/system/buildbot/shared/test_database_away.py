"""A master whose database goes away, and comes back whole, comes back older, or stays away."""

# guarantee: database-identity

from __future__ import annotations

import shutil
import urllib.error
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.proxy import Flow
from tests.support.scale import HANG, report, scale
from tests.system.buildbot.servers import PostgreSQL, running

from .farm import SUCCESS, Farm

LOST = scale(15, 2)
AFTERWARDS = scale(5, 1)
WENT_BACK = "the database has gone back in time, and lacks a commit"


@pytest.fixture(scope="module")
def _farm(site, postgresql, cluster, tmp_path_factory):
    path = tmp_path_factory.mktemp("farm")
    with Farm(site, path, postgresql, cluster, a={"has_proxy": True}) as farm:
        [host] = farm.hosts
        host.write_config(url=f"postgresql+pg8000://buildbot@{host.proxy.address}/{farm.database}")
        yield farm


@pytest.fixture
def farm(_farm):
    _farm.start()
    return _farm


@pytest.fixture
def master(farm):
    return farm.hosts[0]


def build(farm, name, count):
    revisions = [f"{name}-{nth}" for nth in range(count)]
    for nth, revision in enumerate(revisions):
        farm.hosts[nth % len(farm.hosts)].hook(revision, "quick")
    for revision in revisions:
        farm.wait(lambda one=revision: farm.results(one) == [SUCCESS], "it is built once")


def assert_restart_and_builds(farm, name):
    for host in farm.hosts:
        assert host.process.wait(HANG) == 75
        host.wait_log(WENT_BACK)
    assert not farm.builds("lost-0")
    farm.start()
    build(farm, name, AFTERWARDS)
    report(f"shared database: {name} without {LOST} changes", f"all {AFTERWARDS} later ones built")


def test_pg8000_loses_no_hook_in_a_restart(farm, master):
    revisions = [f"restart-{nth}" for nth in range(scale(37, 3))]
    with ThreadPoolExecutor(3) as senders:
        hooks = [senders.submit(master.hook, one, "quick") for one in revisions[1:]]
        farm.server.stop()
        hooks.append(senders.submit(master.hook, revisions[0], "quick"))
        master.wait_log("repeating a database call")
        farm.server.start()
    for accepted in hooks:
        accepted.result()
    farm.wait(lambda: sorted(farm.scheduled("quick")) == sorted(revisions), "all are scheduled")
    # Otherwise the next test would dump these requests, and wait for their builds twice.
    for revision in farm.scheduled("quick"):
        farm.wait(lambda one=revision: SUCCESS in farm.results(one), "it is built")


def test_worker_that_logs_in_twice_during_a_restart_builds_afterwards(farm, master):
    build(farm, "connected", 1)
    farm.server.stop()
    try:
        for _ in range(2):
            master.forget_log()
            master.stop_worker()
            master.wait_log("Worker.detached")
            master.start_worker()
            master.wait_log("Got workerinfo")
    finally:
        farm.server.start()
    build(farm, "reconnected", 1)
    assert "cannot attach" not in master.log()


def test_restored_dump_ends_the_master_and_later_changes_are_built(farm, master):
    farm.server.tool("pg_dump", "--format=custom", "--file=dump", farm.database)
    build(farm, "lost", LOST)
    master.proxy.refuse()
    farm.server.tool("pg_restore", "--clean", "-1", "--dbname", farm.database, "dump")
    master.proxy.listen()
    assert_restart_and_builds(farm, "a restored dump")


def test_write_notices_a_lost_commit_before_any_beat(farm, master):
    farm.settle()
    master.ask("master.service_manager.namedServices['Holdfast'].layout._heartbeat.stop()")
    fences = "SELECT id FROM objects WHERE name = 'fences'"
    farm.sql(f"UPDATE object_state SET value_json = '0' WHERE objectid = ({fences})")
    with pytest.raises((ConnectionError, urllib.error.URLError)):
        master.hook("refused", "quick")
    assert master.process.wait(HANG) == 75
    master.wait_log(WENT_BACK)
    assert not farm.sql("SELECT id FROM sourcestamps WHERE revision = 'refused'")


def test_errors_in_the_stops_of_services_do_not_keep_the_process_alive(master):
    master.ask("""
    from holdfast.buildbot.shared import layout
    layout.STOP_S = 0
    master.service_manager.namedServices["told"].stopService = lambda: 1 / 0
    """)
    master.proxy.refuse()
    master.stop()
    master.proxy.listen()
    assert master.process.returncode == 0
    for text in ("service 'told'", "service 'worker-a'", "BuildMaster is stopped"):
        master.wait_log(text)


@pytest.mark.full
def test_stop_ends_although_the_database_calls_hang(master):
    master.ask("from holdfast.buildbot.shared.database import transactions as t; t.STUCK_S = 2")
    master.proxy.up = Flow.HOLD
    master.stop()
    master.proxy.up = Flow.PASS
    assert master.process.returncode == 75
    master.wait_log("the database has held up the stop")


@pytest.mark.full
def test_replica_that_lagged_ends_the_masters_when_it_is_promoted(site, cluster, tmp_path):
    with running(PostgreSQL) as server, Farm(site, tmp_path, server, cluster, a={}, b={}) as farm:
        farm.start()
        build(farm, "kept", 2)
        server.tool("pg_basebackup", "--pgdata=replica", "--checkpoint=fast", "--no-sync")
        (server.directory / "replica/standby.signal").touch()
        build(farm, "lost", LOST)
        server.stop()
        shutil.rmtree(server.directory / "data")
        (server.directory / "replica").rename(server.directory / "data")
        server.start()
        log = server.directory / "server.log"
        farm.wait(lambda: log.read_text().count("read-only transaction") > 10, "beats are refused")
        # Until its promotion, it may still catch up.
        assert all(host.is_running for host in farm.hosts)
        server.execute("SELECT pg_promote()")
        assert_restart_and_builds(farm, "a promoted replica")
