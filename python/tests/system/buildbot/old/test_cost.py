"""With ``standby=True``, an old site builds about as cheaply as on stock, and fails over."""

# guarantee: large-sites

from __future__ import annotations

import contextlib
import re
import sqlite3
import time
from pathlib import Path

import pytest

from tests.support.buildbot.history import add_pushes
from tests.support.scale import HANG, NEVER, report

from ..checkpoints.rig import Host, Rig
from ..checkpoints.test_cost import BUILDS, CPU, ONE_BUILDER, cost_of_builds

pytestmark = [pytest.mark.full, pytest.mark.timeout(30 * HANG)]
ROUNDS = 10
BUILT = (range(1, 1001), [f"old-{nth}" for nth in range(100)])
SITES = {
    "removed-builder": (*BUILT, "removed"),
    "absent-worker": (*BUILT, "away"),
    "absent-worker-this-week": (*BUILT, "away", int(time.time())),
    "former-builders": (range(1, 10_001),),
}
CONFIG = f"""{ONE_BUILDER}
c['workers'].append(Worker('away', 'secret'))
c['builders'].append(BuilderConfig('away', 'away', factory=BuildFactory(), collapseRequests=False))
c['schedulers'].append(triggerable.Triggerable('away', ['away']))
"""
OPEN = "select id, buildsetid, builderid from buildrequests where not complete order by id"
NUMBERS = """select name, id, (select max(number) from builds where builderid = b.id)
    from builders b where name != 'job' order by id"""


def peak_mib(host: Host) -> int:
    status = Path(f"/proc/{host.process.pid}/status").read_text()
    return int(re.search(r"VmHWM:\s*(\d+)", status)[1]) >> 10


@pytest.mark.parametrize("case", SITES)
def test_build_costs_at_most_twice_as_much_as_on_stock(site, cluster, tmp_path_factory, case):
    ours, stock = (Rig(site, tmp_path_factory.mktemp("old"), cluster) for _ in range(2))
    with ours, stock:
        (a, b), plain = ours.hosts, stock.hosts[0]
        for host in (a, plain):
            with contextlib.closing(sqlite3.connect(host.path / "state.sqlite")) as db, db:
                add_pushes(db.execute, *SITES[case])
        start_s = a.set(CONFIG).run_as("active").ask(CPU)
        b.set(CONFIG).run_as("standby")
        stock_start_s = plain.set(CONFIG, is_stock=True).start().wait_running().ask(CPU)
        rounds = [[cost_of_builds(rig, nth) for rig in (ours, stock)] for nth in range(ROUNDS)]
        build_s, stock_s = (sum(its) / ROUNDS / BUILDS for its in zip(*rounds))
        report(
            f"an old site, {case}",
            f"a build {build_s:.2f} s (stock {stock_s:.2f}), the start {start_s:.1f} s "
            f"({stock_start_s:.1f}), at most {peak_mib(a)} MiB ({peak_mib(plain)})",
        )
        ours.hold("job")
        assert a.push("job", "last-1", "last-2") == 200
        ours.wait_begun("job", "last-1")
        a.kill()
        ours.wait(lambda: b.status.get("role") == "active", "b takes over", NEVER)
        ours.release(), ours.wait(lambda: ours.reports("last-2"), "the accepted work is built")
        assert ours.reports("last-1")
        assert (b.sql(OPEN), b.sql(NUMBERS)) == (plain.sql(OPEN), a.sql(NUMBERS))
        assert [one.name for one in (a, b) if re.search(r"lease \d+ is over", one.log())] == []
        ours.check_logs()
        report(f"an old site, {case}, adopted in", re.search(r"work of a in (\S+ s)", b.log())[1])
    assert build_s <= 2 * stock_s
