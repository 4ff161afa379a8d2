"""A healthy pair beside one stock master and beside 0.5.0; see docs/buildbot/performance.md."""

from __future__ import annotations

import statistics
import sys
import time

import pytest

from tests.support.scale import HANG, report

from .shared.farm import SUCCESS
from .standby.docker import WORKERS
from .standby.rig import Rig

HOOKS, ROUNDS = 40, 3
NAMES = ["w0", "w1", "w2", "w3"]
STATEMENTS_MAX = 1.55
"""Stock commits after every third statement, and each commit needs one statement of the fence."""
RELEASE, SLOWDOWN_MAX = "0.5.0", 1.15
"""Bounds the times. Beside stock they depend on the machine: a slow one shows every statement."""

METER = """
import sqlalchemy as sa
master.statements = []
count = lambda conn, cursor, statement, *_: master.statements.append(None)
sa.event.listen(sa.Engine, "before_cursor_execute", count)
"""


def reading(rig, master):
    cpu, statements = master.ask("import time; return time.process_time(), len(master.statements)")
    # SQLAlchemy does not see the fence's statement, but the fence rows count it.
    fences = rig.rows("fences").items()
    return cpu, statements + sum(
        count for name, count in fences if name.startswith(f"{master.id}/")
    )


def measure(rig, master, name):
    """Returns the seconds, the processor seconds and the statements of one round."""
    before, began = reading(rig, master), time.monotonic()
    for nth in range(HOOKS):
        master.hook(f"{name}-{nth}", "busy")
    last = f"{name}-{HOOKS - 1}"
    rig.wait(lambda: rig.results(last) == [SUCCESS] or time.sleep(0.1), "it is built", 5 * HANG)
    rig.settle()
    seconds = time.monotonic() - began
    return seconds, *(after - one for one, after in zip(before, reading(rig, master)))


def serve(rig, master):
    rig.front.spawn([sys.executable, "-c", WORKERS, str(master.ports[0]), rig.path, *NAMES])
    rig.wait_workers(master, NAMES)
    master.ask(METER)


@pytest.mark.timeout(30 * HANG)
@pytest.mark.full
def test_pair_under_a_burst_of_short_builds(site, postgresql, cluster, tmp_path_factory):
    def new_rig(**hosts):
        return Rig(site, tmp_path_factory.mktemp("rig"), postgresql, cluster, **hosts)

    busy = {"busy": NAMES}
    with (
        new_rig(a={**busy, "plugin": None}) as alone,
        new_rig(a=busy, b=busy) as pair,
        new_rig(a=busy, b=busy) as released,
    ):
        alone.start()
        pair.start()
        for host in released.hosts:
            host.start_released(RELEASE)
        sites = [(alone, alone.hosts[0])]
        sites += [(rig, rig.wait(rig.active, "a master is active")) for rig in (pair, released)]
        for one in sites:
            serve(*one)
        rounds = [[measure(*one, nth) for one in sites] for nth in range(ROUNDS)]
        for rig, _ in sites:
            assert rig.column("SELECT results FROM builds") == [SUCCESS] * HOOKS * ROUNDS

    stock, ours, earlier = zip(*rounds)
    *_, statements = compare(f"standby, {HOOKS} short builds", ours, stock)
    seconds, processor, _ = compare(f"standby beside {RELEASE}", ours, earlier)
    assert statements <= STATEMENTS_MAX
    assert max(seconds, processor) <= SLOWDOWN_MAX


def compare(name, ours, theirs):
    """Reports and returns the median ratio of each figure of ``measure``."""
    ratios = []
    for nth, what in enumerate(("seconds", "processor seconds of the active master", "statements")):
        own, other = (statistics.median(one[nth] for one in side) for side in (ours, theirs))
        ratios.append(statistics.median(a[nth] / b[nth] for a, b in zip(ours, theirs)))
        report(f"{name}: {what}", f"{own:.5g} beside {other:.5g}; ratio {ratios[-1]:.2f}")
    return ratios
