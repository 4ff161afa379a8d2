"""Nothing is lost while the cluster or the database is down."""

# guarantee: builds-outlast-the-cluster

from __future__ import annotations

import time

import pytest

from tests.support.cluster import QUICK_ELECTIONS, run_cluster
from tests.support.proxy import Flow
from tests.support.scale import HANG, scale

from .farm import GRACE, LEASE, RETRY, SUCCESS


@pytest.fixture(scope="module")
def _farm(new_farm):
    with (
        run_cluster(scale(3, 1), QUICK_ELECTIONS) as cluster,
        new_farm(cluster, a={"has_proxy": True}, b={"has_proxy": True}) as farm,
    ):
        farm.start(farm.hosts[0])
        yield farm


@pytest.fixture
def farm(_farm):
    _farm.start()
    yield _farm
    _farm.check()


def held_on_both(farm, name):
    revisions = [f"{name}-{nth}" for nth in range(2)]
    for revision in revisions:
        farm.hosts[0].hook(revision)
    return {farm.running(one)[1]: one for one in revisions}


def test_without_the_cluster_all_goes_on_and_nothing_is_taken_over(farm):
    owner = farm.owner()
    other = next(host for host in farm.hosts if host is not owner)
    with farm.holding("main"):
        held = held_on_both(farm, "no cluster")
        farm.cluster.kill()
        until = time.monotonic() + scale(60, LEASE + 2)
        other.hook("no messages", "chain")
        farm.wait(lambda: farm.results("no messages") == [SUCCESS] * 3, "the chain is built")
        time.sleep(max(0, until - time.monotonic()))
        for host in farm.hosts:
            host.forget_log()
        farm.cluster.up()
        for host in farm.hosts:
            host.wait_log(" as master '")
        # Messages arrive again.
        other.control(f"builds/{farm.builds(held[owner])[0][0]}", "stop", reason="a test")
        farm.wait(lambda: farm.results(held[owner]) != [None], "it stops")
    farm.wait(lambda: farm.results(held[other]) == [SUCCESS], "the build goes on")
    assert not any("is silent" in host.log() for host in farm.hosts)
    assert set(farm.owners()) == {owner.id}


def test_database_restarts_during_builds(farm):
    with farm.holding("main"):
        held = held_on_both(farm, "no database")
        farm.server.stop()
    for host in farm.hosts:
        host.wait_log("its database does not answer")
    time.sleep(scale(GRACE + 5, 0))
    farm.server.start()
    farm.hosts[0].hook("afterwards", "quick")
    for revision in (*held.values(), "afterwards"):
        farm.wait(lambda one=revision: farm.results(one) == [SUCCESS], "it is built once")
    assert all(host.is_running for host in farm.hosts)


@pytest.mark.parametrize("has_committed", [True, False])
def test_write_whose_commit_was_cut_off_happens_once(farm, has_committed):
    revision = f"cut-{has_committed}"
    added = farm.hosts[0].ask(f"""
    import socket, sqlalchemy as sa
    dialect = master.db.pool.engine.dialect
    commit, doomed = dialect.do_commit, []

    def mark(conn, cursor, statement, *_):
        if statement.startswith("INSERT INTO changes") and "do_commit" in vars(dialect):
            doomed.append(conn.connection)

    def cut(connection):
        if connection in doomed:
            del dialect.do_commit
            if {has_committed}:
                commit(connection)
            raw = connection.dbapi_connection
            with socket.fromfd((getattr(raw, "_sock", None) or raw).fileno(), 2, 1) as wire:
                wire.shutdown(socket.SHUT_RDWR)
            connection.cursor().execute("SELECT 1")
        commit(connection)

    dialect.do_commit = cut
    sa.event.listen(master.db.pool.engine, "before_cursor_execute", mark)
    added = await master.data.updates.addChange(revision={revision!r}, project="quick", branch="b")
    assert doomed
    return added
    """)
    assert farm.column("SELECT changeid FROM changes WHERE revision = :r", r=revision) == [added]
    farm.wait(lambda: farm.results(revision) == [SUCCESS], "it is built")


def test_master_without_its_database_is_taken_over_and_exits(farm):
    owner = next(host for host in farm.hosts if dict(farm.lines("bot")).get(host.name) == "start")
    heir = next(host for host in farm.hosts if host is not owner)
    with farm.holding("main"):
        held = held_on_both(farm, "cut off")
        owner.proxy.up = owner.proxy.down = Flow.HOLD
        heir.hook("while cut off", "quick")
        farm.wait(lambda: farm.results("while cut off") == [SUCCESS], "the heir schedules")
        # It cannot reach the database, and learns of the take-over from the heir's message.
        assert owner.process.wait(HANG) == 75
    owner.proxy.up = owner.proxy.down = Flow.PASS
    farm.wait(lambda: farm.results(held[owner]) == [RETRY, SUCCESS], "it is built again")
    # It has stopped its bot before it exited.
    assert dict(farm.lines("bot")) == {owner.name: "stop", heir.name: "start"}


def test_master_stops_without_its_database_and_leaves_the_rest_to_an_heir(farm):
    stopping, _ = farm.hosts
    with farm.holding("main"):
        held = held_on_both(farm, "stops")
        stopping.ask("from holdfast.buildbot.shared import layout; layout.STOP_S = 1")
        stopping.proxy.refuse()
        stopping.stop()
    stopping.proxy.listen()
    farm.wait(lambda: farm.results(held[stopping]) == [RETRY, SUCCESS], "it is built again")
    # Buildbot has logged each call that failed.
    stopping.excuse_errors()
