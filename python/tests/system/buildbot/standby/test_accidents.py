"""Accidents that would leave no master active, or a build without an end."""

# guarantee: one-active-master, fast-standby-takeover

from __future__ import annotations

import json
import re
import sys

import pytest
import sqlalchemy as sa
from buildbot.process.results import EXCEPTION

from tests.support.checkout import ROOT
from tests.support.cluster import run_cluster
from tests.support.proxy import Flow, Proxy
from tests.system.buildbot.servers import PostgreSQL
from tests.system.buildbot.shared.farm import RETRY, SUCCESS

# Stands in for a janitor's statement. It holds one of the master's fence rows.
LONG_WRITE = """
import sqlalchemy as sa
statement = sa.text("DELETE FROM tags WHERE id = -1")

def clean(conn):
    conn.execute(statement)
    sleep = "pg_sleep" if conn.dialect.name == "postgresql" else "SLEEP"
    conn.exec_driver_sql(f"SELECT {sleep}(600)")

master.db.pool.do(clean)
"""

# Makes one call of the next build wait until its worker has left.
CUT_OFF = """
from twisted.internet import task
updates, worker = master.data.updates, master.workers.workers["two"]
stock = updates.{call}

async def cut_off(*args, **kwargs):
    updates.{call} = stock
    worker.conn.loseConnection()
    while worker.workerforbuilders:
        await task.deferLater(master.reactor, 0.02)
    return await stock(*args, **kwargs)

from twisted.internet.defer import ensureDeferred
updates.{call} = lambda *args, **kwargs: ensureDeferred(cut_off(*args, **kwargs))
"""

FAIL = """
from holdfast.buildbot.shared.database.transactions import DatabaseAway
updates = master.data.updates
stock = updates.{call}

def fail(*args, **kwargs):
    updates.{call} = stock
    raise {error}

updates.{call} = fail
"""

TLS_WORKER = """
import os, sys
from buildbot_worker.bot import Worker
from twisted.internet import reactor
port, directory = sys.argv[1:]
os.makedirs(directory, exist_ok=True)
address = f"ssl:host=127.0.0.1:port={port}"
worker = Worker(None, None, "one", "secret", directory, 600, connection_string=address)
reactor.callWhenRunning(worker.startService)
reactor.run()
"""


@pytest.fixture(scope="module")
def rig(new_rig):
    with run_cluster(1) as cluster, new_rig(cluster=cluster, lease=4) as rig:
        rig.open()
        yield rig
        rig.check(repeats=3)


def leases(rig):
    with rig.cluster.client(namespace=rig.namespace) as client:
        return {one.name: one.lease_id for one in client.masters.list_masters() if one.lease_id}


def test_masters_carry_on_with_an_empty_cluster_at_the_same_address(rig):
    active, standby = rig.pair()
    with rig.building("locked", "emptied"):
        rig.cluster.replace()
        rig.wait(lambda: len(leases(rig)) == 2, "both have a lease again")
        rig.wait_shown("standby")
        # Only a message can carry this to the other master.
        for action, is_paused in (("pause", True), ("unpause", False)):
            asked = "return master.workers.workers['two'].isPaused()"
            press = f"workers/{rig.column('SELECT id FROM workers WHERE name = :n', n='two')[0]}"
            rig.wait(
                lambda: standby.control(press, action) or active.ask(asked) == is_paused,  # noqa: B023
                "messages arrive",
            )
    assert rig.wait_results("emptied", SUCCESS) == [active]


def test_lease_of_a_lost_cluster_keeps_no_dead_master_alive(rig):
    old, heir = rig.pair()
    with rig.building("locked", "lost"):
        heir.stop()
        rig.cluster.kill()
        old.kill()
        rig.cluster.replace()
        # A new cluster issues the same numbers again. The row is as release 0.4.0 wrote it.
        row = rig.rows("members")[str(old.id)]
        row.pop("cluster", None)
        rig.start(heir)
        [row["lease_id"]] = rig.wait(lambda: leases(rig), "the heir has a lease").values()
        rig.sql(
            "UPDATE object_state SET value_json = :row WHERE name = :id AND value_json LIKE :old",
            row=json.dumps(row),
            id=str(old.id),
            old=f"%{row['epoch']}%beat%",
        )
        rig.wait_active(heir)
    assert rig.wait_results("lost", RETRY, SUCCESS) == [old, heir]


def kill_in_a_long_write(rig, master):
    """Returns the statement that ends the session."""
    query = (
        "SELECT 'SELECT pg_terminate_backend(' || pid || ')' FROM pg_stat_activity WHERE query"
        if isinstance(rig.server, PostgreSQL)
        else "SELECT CONCAT('KILL ', id) FROM information_schema.processlist WHERE info"
    )
    master.ask(LONG_WRITE)
    [end] = rig.wait(lambda: rig.column(f"{query} LIKE :end", end="%(600)"), "the statement runs")
    master.kill()
    return end


def test_heir_ends_the_dead_masters_statement_and_no_other_session(rig):
    old, heir = rig.pair()
    with sa.create_engine(rig.server.url(rig.database), poolclass=sa.NullPool).begin() as other:
        other.execute(sa.text("INSERT INTO tags (name, name_hash) VALUES ('other', 'other')"))
        kill_in_a_long_write(rig, old)
        rig.wait_active(heir)
    assert rig.column("SELECT name FROM tags") == ["other"]


def test_master_that_may_not_end_the_statement_waits_and_warns(rig):
    old, user = rig.active(), f"limited_{rig.database}"
    other = next(one for one in rig.hosts if one is not old)
    other.stop()
    is_postgresql = isinstance(rig.server, PostgreSQL)
    grantee = user if is_postgresql else f"{user}@localhost"
    rig.sql(f"CREATE USER {grantee}")
    for what in ("TABLES", "SEQUENCES") if is_postgresql else ():
        rig.sql(f"GRANT ALL ON ALL {what} IN SCHEMA public TO {grantee}")
    if not is_postgresql:
        rig.sql(f"GRANT ALL ON {rig.database}.* TO {grantee}")
    end = kill_in_a_long_write(rig, old)
    # The master that starts again is its own heir.
    old.write_config(url=re.sub(r"//\w+@", f"//{user}@", rig.server.buildbot_url(rig.database)))
    old.start().wait_log("warning: waiting for the last statements")
    rig.sql(end)
    old.wait_running()
    assert rig.build("quick", "limited") is old


@pytest.mark.parametrize("call", ["addBuild", "generateNewBuildEvent", "finishStep"])
def test_build_is_retried_if_its_worker_leaves_while_it_is_stored(rig, call):
    active = rig.active()
    rig.wait_workers(active)
    active.ask(CUT_OFF.format(call=call))
    rig.front.hook(call, "quick")
    rig.wait_results(call, RETRY, SUCCESS)
    assert rig.sql("SELECT name FROM steps WHERE results IS NULL") == []
    active.excuse_errors()


def test_build_that_cannot_start_ends(rig):
    """First without a row, which is retried after an outage. Any other error would come again."""
    active = rig.active()
    active.ask(FAIL.format(call="addBuild", error="DatabaseAway('away')"))
    active.ask(FAIL.format(call="generateNewBuildEvent", error="ValueError()"))
    rig.front.hook("broken", "quick")
    rig.wait_results("broken", EXCEPTION)
    active.excuse_errors()


def test_worker_is_attached_again_after_its_tls_connection_is_lost_in_silence(new_rig):
    key = ROOT / "python/tests/support/certificates/node.pem"
    with new_rig(a={"tls": f"privateKey={key}"}) as rig:
        master = rig.hosts[0]
        rig.start(master)
        master.ask("master.workers.PING_TIMEOUT = 0.5")
        with Proxy(f"127.0.0.1:{master.ports[0]}") as proxy:
            for nth, port in enumerate((proxy.address.rpartition(":")[2], master.ports[0])):
                rig.front.spawn([sys.executable, "-c", TLS_WORKER, str(port), rig.path / f"w{nth}"])
                rig.wait(lambda nth=nth: master.log().count("attached to beside") > nth, "a login")
                master.hook(f"tls-{nth}", "beside")
                rig.wait_results(f"tls-{nth}", SUCCESS)
                proxy.up = proxy.down = Flow.HOLD
