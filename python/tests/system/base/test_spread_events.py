"""``spread --watch`` keeps real masters even through restarts and deaths, and no works overlap."""

# guarantee: work-stops-first

from __future__ import annotations

import contextlib
import re
import shutil
import subprocess
import time
from collections import Counter

import pytest

from tests.support.checkout import ROOT, binary
from tests.support.claims import queue_of
from tests.support.cluster import run_cluster, wait_until
from tests.support.scale import HANG, STALL, bound, is_timed, report, scale
from tests.system.base.mixed_masters import command_of, hand_overs, lines_of

MACHINES = ("one", "two", "three")
KINDS = ("shell", "blocking", "http")
TTL, STEP = scale((10.0, 0.5), (5.0, 0.3))
ACTS = "keeps the machines even"

pytestmark = pytest.mark.skipif(not shutil.which("node"), reason="Node.js is not installed")


class Site(contextlib.ExitStack):
    """Each machine runs a master of every source, and a copy of ``spread --watch``."""

    def __init__(self, cluster, directory, sources, settle):
        super().__init__()
        self.client = self.enter_context(cluster.client())
        self.directory, self.settle = directory, settle
        self.sources = [f"job-{number}" for number in range(sources)]
        self.masters, self.copies = {}, {}
        self.starts = {}
        """Where the lines of each machine's current copy begin in its log."""
        self.environment = {
            **cluster.environment,
            "HOLDFAST_ENDPOINTS": cluster.text,
            "URLS": ",".join(f"http://{endpoint}" for endpoint in cluster.endpoints),
            "PYTHONPATH": str(ROOT / "python"),
        }

    def start(self, machine):
        self.masters[machine] = []
        for number, source in enumerate(self.sources, MACHINES.index(machine)):
            kind, name = KINDS[number % len(KINDS)], f"{source}@{machine}"
            command = command_of(kind, source, name, TTL, STEP, self.directory / source)
            # Dozens of starting masters would starve the node.
            self.masters[machine].append(self._spawn([*scale(["nice"], []), *command], machine))
        command = [binary(), "changesource", "spread", "--watch", f"--settle={self.settle}"]
        (self.directory / f"spread-{machine}.log").touch()
        self.starts[machine] = len(self.said([machine]))
        self.copies[machine] = self._spawn(command, f"spread-{machine}")

    def end(self, machine, how):
        processes = [*self.masters.pop(machine), self.copies.pop(machine)]
        for process in processes:
            how(process)
        for process in processes:
            process.wait(HANG)

    def wait_until_all_stand_by(self):
        """Waits until the cluster knows the masters of just the machines that run."""
        sources = self.client.changesources
        for source in map(sources.find_id, self.sources):
            wait_until(
                lambda it=source: (
                    sources.get(it).claimant
                    and len(queue_of(self.client, it)) == len(self.masters) - 1
                ),
                "all masters stand by",
            )

    def wait_until_even(self, machines=MACHINES):
        """Returns the seconds that it took."""
        began = time.monotonic()
        even = dict.fromkeys(machines, len(self.sources) // len(machines))
        wait_until(lambda: self.loads() == even, lambda: f"{self.loads()}\n{self.said()}")
        return time.monotonic() - began

    def loads(self):
        listed = self.client.changesources.list_changesources(active=True)
        owners = [source.claimant.master_name for source in listed]
        return Counter(name.partition("@")[2] for name in owners if "@" in name)

    def said(self, machines=MACHINES):
        return "".join((self.directory / f"spread-{it}.log").read_text() for it in machines)

    def acting(self):
        """The machine whose copy acts, if any."""
        for machine in self.copies:
            said = self.said([machine])[self.starts[machine] :]
            if re.findall("this copy of spread (.*)", said)[-1:] == [ACTS]:
                return machine
        return None

    def _spawn(self, command, name):
        with open(self.directory / f"{name}.log", "a") as log:
            process = subprocess.Popen(command, env=self.environment, stdout=log, stderr=log)
        self.callback(process.wait, HANG)
        self.callback(process.kill)
        return process


def test_the_loads_return_to_even(tmp_path):
    sources, settle = scale((30, 5), (3, 1))
    took = {}
    with run_cluster(1) as cluster, Site(cluster, tmp_path, sources, settle) as site:

        def expect_even(event):
            took[event] = seconds = site.wait_until_even()
            report(f"spread, {sources} sources: even after {event}", f"{seconds:.1f} s")

        for machine in MACHINES:
            site.start(machine)
            site.wait_until_all_stand_by()
        expect_even("the start")

        for machine in MACHINES:
            site.end(machine, subprocess.Popen.terminate)
            site.start(machine)
            site.wait_until_all_stand_by()
        expect_even("a rolling restart")

        died = time.time()
        site.end("three", subprocess.Popen.kill)
        site.wait_until_all_stand_by()
        site.start("three")
        returned = time.time()
        site.wait_until_all_stand_by()
        site.copies.pop(wait_until(site.acting, site.said)).kill()
        expect_even("a machine's return, and a kill of the acting copy")
        assert not re.search("killed|has not released|left alone", site.said()), site.said()

    for source in site.sources:
        for last, gap in hand_overs(lines_of(tmp_path / source)):
            # Only a clock ends the turns of the dead machine, and a loaded one may stall them.
            may_be_late = died - 2 * STALL < last.time < returned and not is_timed()
            assert gap > (-STALL if may_be_late else 0), (source, last, gap)
    assert max(took.values()) < bound(settle + 15), took


@pytest.mark.full
def test_a_machine_that_crashes_every_ten_seconds_gets_no_source(tmp_path):
    with run_cluster(1) as cluster, Site(cluster, tmp_path, 6, settle=30) as site:
        for machine in MACHINES[:2]:
            site.start(machine)
            site.wait_until_all_stand_by()
        for _ in range(7):
            site.start("three")
            time.sleep(10)
            site.end("three", subprocess.Popen.kill)
        site.wait_until_even(MACHINES[:2])
        assert "@three" not in site.said()
