"""What checkpoints cost: for each build beside stock, and with a long queue."""

from __future__ import annotations

import re
import statistics
import time

import pytest

from tests.support.scale import bound, report

from .rig import Rig

pytestmark = pytest.mark.timed
ROUNDS, BUILDS, WAITING = 5, 10, 5000
CPU = "import time; return time.process_time()"
ONE_BUILDER = """
for kind in ('builders', 'schedulers'):
    c[kind] = [one for one in c[kind] if one.name == 'job']
"""
"""With more builders, the queries that the plug-in saves would hide the cost."""
QUEUE = f"""
    builderid = await master.botmaster.builders['job'].getBuilderId()
    open_file = master.db.pool.engine.connect()
    for nth in range({WAITING}):
        stamp = dict(branch='job', revision=str(nth), repository='', project='', codebase='')
        properties = dict(nth=(nth, 'test'))
        await master.db.buildsets.addBuildset([stamp], 'test', properties, [builderid], False)
    open_file.close()
"""
READS = """
    from unittest import mock
    from twisted.internet import task
    from holdfast.buildbot.separate.checkpoints import reading, records, tenure

    tenure.AUDIT_S = 3600
    await task.deferLater(master.reactor, 3)
    reads = mock.patch.object(reading.Reader, 'read')
    with reads as rows, mock.patch.object(records, 'task') as calls:
        await task.deferLater(master.reactor, 10)
    return rows.call_count + calls.start.call_count
"""


def cost_of_builds(rig, nth):
    host = rig.hosts[0]
    before = host.ask(CPU)
    for build in range(BUILDS):
        assert host.push("job", f"{nth}-{build}") == 200
        rig.wait(lambda: rig.reports(f"{nth}-{build}"), "its report")  # noqa: B023
    return host.ask(CPU) - before


def test_build_costs_little_more_than_on_stock(site, cluster, tmp_path_factory):
    ours, stock = (Rig(site, tmp_path_factory.mktemp("cost"), cluster) for _ in range(2))
    with ours, stock:
        for host, role in zip(ours.hosts, ("active", "standby")):
            host.set(ONE_BUILDER).run_as(role)
        stock.hosts[0].set(ONE_BUILDER, is_stock=True).start().wait_running()
        cost_of_builds(ours, "warm"), cost_of_builds(stock, "warm")
        ratios = [cost_of_builds(ours, nth) / cost_of_builds(stock, nth) for nth in range(ROUNDS)]
    report(
        "a build with checkpoints",
        f"{statistics.median(ratios):.2f} times stock",
    )
    assert statistics.median(ratios) <= 1.25


def test_long_queue_delays_neither_hooks_nor_the_heir(site, cluster, tmp_path):
    with Rig(site, tmp_path, cluster) as rig:
        a, b = rig.start().hosts
        assert a.control("workers/w", "pause")[0] == 200
        assert a.ask(QUEUE, within=600) is None
        assert a.push("merge", "first") == 200
        a.kill()
        b.wait_role("active")
        adoption = float(re.search(r"adopted the work of a in (\S+) s", b.log())[1])
        assert b.unfinished() == WAITING + 1
        assert b.ask(READS) == 0
        hooks = []
        for nth in range(5):
            began = time.monotonic()
            assert b.push("job", f"hook-{nth}") == 200
            hooks.append(time.monotonic() - began)
            time.sleep(2)
        assert rig.built("job") == []
    report(
        "5,000 waiting requests", f"adopted in {adoption:.1f} s, slowest hook {max(hooks):.2f} s"
    )
    assert adoption < bound(10)
    assert max(hooks) < bound(1)
