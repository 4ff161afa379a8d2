"""Bounds the shared layout's cost beside stock Buildbot; see docs/buildbot/performance.md.

One master on PostgreSQL runs the same builds alternately with and without the plug-in.
"""

from __future__ import annotations

import os
import statistics
import time
from pathlib import Path

import pytest

from tests.support.cluster import run_cluster
from tests.support.scale import HANG, report
from tests.system.buildbot.servers import PostgreSQL, running

from .farm import Farm

BUILDS, ROUNDS, IDLE_S = 10, 3, 10
# The bounds for one build leave a margin above the measured 1.05, 1.6 and 25. Times vary the most.
CALLS_RATIO_MAX, SQL_TIME_RATIO_MAX, ENTRIES_MAX = 1.25, 2.5, 60

# Sums the time that threads spend in database calls, including connections and commits.
METER = """
import time
pool = master.db.pool
call, master.spent = pool._DBThreadPool__thd, []

def timed(*args, **kwargs):
    began = time.perf_counter()
    try:
        return call(*args, **kwargs)
    finally:
        master.spent.append(time.perf_counter() - began)

pool._DBThreadPool__thd = timed
"""


def cpu_seconds(cluster):
    fields = (
        Path(f"/proc/{node.pid}/stat").read_text().rpartition(") ")[2].split()
        for node in cluster.processes.values()
    )
    return sum(int(one[11]) + int(one[12]) for one in fields) / os.sysconf("SC_CLK_TCK")


def reading(farm):
    """Seconds, seconds in SQL, calls, and the cluster's revision and processor time."""
    sql, calls = farm.hosts[0].ask("return sum(master.spent), len(master.spent)")
    with farm.cluster.client(namespace="meter") as client:
        revision = client.state.set(client.state.get_object_id("m", "M"), "k", os.urandom(8))
    return time.monotonic(), sql, calls, revision.mod_revision, cpu_seconds(farm.cluster)


def between(farm, work):
    before = reading(farm)
    work()
    return [after - one for one, after in zip(before, reading(farm))]


def build(farm, name):
    for nth in range(BUILDS):
        farm.hosts[0].hook(f"{name}-{nth}", "typical")
        farm.wait(lambda nth=nth: farm.results(f"{name}-{nth}") == [0], "it is built")
    farm.settle()


@pytest.mark.timeout(30 * HANG)
@pytest.mark.full
def test_cost(site, tmp_path):
    with run_cluster() as cluster, running(PostgreSQL) as server:
        server.execute("ALTER SYSTEM SET fsync = on")
        server.execute("SELECT pg_reload_conf()")
        with Farm(site, tmp_path, server, cluster, a={"has_typical": True}) as farm:
            master = farm.hosts[0]
            plugin = {**farm.plugin, "lease": 10}
            modes = {"stock": {"plugin": None, "mq": "simple"}}
            modes["Holdfast"] = {"plugin": plugin, "mq": "holdfast"}
            builds, idle = {mode: [] for mode in modes}, {}
            for round_ in range(ROUNDS):
                for mode, options in modes.items():
                    master.write_config(**options)
                    farm.start()
                    master.ask(METER)
                    name = f"{mode}-{round_}"
                    builds[mode].append(between(farm, lambda name=name: build(farm, name)))
                    if round_ == 0:
                        idle[mode] = between(farm, lambda: time.sleep(IDLE_S))
                    master.stop()

    per_build = {}
    for mode in modes:
        seconds, *totals = (statistics.median(column) for column in zip(*builds[mode]))
        rates = [one / idle[mode][0] for one in idle[mode][1:]]
        sql, calls, writes, cpu = per_build[mode] = [
            (total - rate * seconds) / BUILDS for total, rate in zip(totals, rates)
        ]
        report(
            f"shared database, {mode}: a build",
            f"{seconds / BUILDS:.2f} s, {sql * 1000:.0f} ms of SQL in {calls:.0f} calls, "
            f"{writes:.0f} log entries and {cpu * 1000:.0f} CPU-ms in the cluster",
        )
        report(
            f"shared database, {mode}: an idle second",
            f"{rates[0] * 1000:.1f} ms of SQL in {rates[1]:.1f} calls, "
            f"{rates[2]:.1f} log entries and {rates[3] * 1000:.0f} CPU-ms in the cluster",
        )
    sql, calls, writes, _ = per_build["Holdfast"]
    stock_sql, stock_calls, *_ = per_build["stock"]
    report("shared database: SQL time of a build beside stock", f"{sql / stock_sql:.2f}")
    assert 0 < calls <= CALLS_RATIO_MAX * stock_calls
    assert 0 < sql <= SQL_TIME_RATIO_MAX * stock_sql
    assert writes <= ENTRIES_MAX
