"""What a healthy pair costs beside one stock master; see docs/reference/benchmarks.md."""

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
SECONDS_MAX = 1.25
PROCESSOR_MAX = 1.35
"""Above that of the time, because the active master also runs the fence's statements."""
STATEMENTS_MAX = 1.55
"""Stock commits after every third statement, and each commit needs one statement of the fence."""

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
    with new_rig(a={**busy, "plugin": None}) as alone, new_rig(a=busy, b=busy) as pair:
        alone.start(alone.hosts[0])
        pair.start()
        sites = [(alone, alone.hosts[0]), (pair, pair.wait(pair.active, "a master is active"))]
        for one in sites:
            serve(*one)
        rounds = [[measure(*one, nth) for one in sites] for nth in range(ROUNDS)]
        for rig in (alone, pair):
            assert rig.column("SELECT results FROM builds") == [SUCCESS] * HOOKS * ROUNDS

    ratios = []
    for nth, what in enumerate(("seconds", "processor seconds of the active master", "statements")):
        stock, ours = (statistics.median(one[nth] for one in side) for side in zip(*rounds))
        ratios.append(statistics.median(both[nth] / one[nth] for one, both in rounds))
        figure = f"{ours:.5g} beside {stock:.5g}; ratio {ratios[-1]:.2f}"
        report(f"standby, {HOOKS} short builds: {what}", figure)
    assert ratios[2] <= STATEMENTS_MAX
    assert ratios[0] <= SECONDS_MAX
    assert ratios[1] <= PROCESSOR_MAX
