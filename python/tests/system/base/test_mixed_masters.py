"""Masters of all kinds share a change source: no two steps overlap, and one always works again."""

# guarantee: work-stops-first, http-masters

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import time
from collections import defaultdict

import pytest

from tests.support.checkout import binary
from tests.support.cluster import QUICK_ELECTIONS, run_cluster
from tests.support.hidden import HiddenCluster
from tests.support.proxy import Flow
from tests.support.scale import HANG, STALL, bound, is_timed, report, scale, summary
from tests.support.secured import SecuredCluster
from tests.system.base.mixed_masters import KINDS, SOURCE, MixedMasters, hand_overs, http_example

TTL, STEP = scale((10.0, 1.5), (5.0, 0.3))

pytestmark = pytest.mark.skipif(not shutil.which("node"), reason="Node.js is not installed")


class Events:
    """Each event begins and ends with one master at work, and the others in the queue."""

    def __init__(self, masters):
        self.masters, self.cluster = masters, masters.cluster
        self.delays = defaultdict(list)
        self.moved = set()
        """The tokens of the turns that a move has ended."""
        self.terminated = set()

    def start_without_a_cluster(self, names):
        self.cluster.kill()
        for name in names:
            self.masters.start(name)
        for name in {"blocking", "asyncio", "twisted", "http"}.intersection(names):
            self.masters.until(lambda n=name: self.masters.output(n), "it logs the outage")
        self._bring_cluster_back(0)

    def move_to(self, name):
        """Repeats the move while it meets the place of a lease that its holder has lost."""
        environment = {**self.cluster.environment, "HOLDFAST_ENDPOINTS": self.cluster.text}
        if self.cluster.credential:
            environment["HOLDFAST_CREDENTIAL"] = str(self.cluster.credential)

        def is_owner():
            self.masters.wait_until_settled()
            old = self.masters.newest()
            if old.name != name:
                move = [binary(), "changesource", "move", SOURCE, name]
                self.moved.add(old.token)
                if subprocess.run(move, env=environment, timeout=2 * HANG).returncode == 0:
                    self.masters.turn_after(old.token)
            return old.name == name

        self.masters.until(is_owner, f"{name} works")

    def cut_off(self, owner):
        proxies = self.masters.proxies[owner.name]
        proxies.flow(up=Flow.DROP, down=Flow.DROP)
        self._expect_turn("a cut-off", owner.token, TTL + 1)
        for proxy, address in zip(proxies, self.cluster.direct):
            proxy.lead_to(address)

    def kill(self, owner):
        self.masters.processes[owner.name].kill()
        self.masters.start(owner.name)
        self._expect_turn("kill -9", owner.token, TTL + 1)

    def terminate(self, owner):
        process = self.masters.processes.pop(owner.name)
        process.terminate()
        self.terminated.add(owner.token)
        self._expect_turn("SIGTERM", owner.token, STEP + 1)
        assert process.wait(HANG) == 0, self.masters.output(owner.name)
        self.masters.start(owner.name)

    def outage(self, _):
        self.cluster.kill()
        time.sleep(scale(1.5, 1.0) * TTL)
        self._bring_cluster_back(self.masters.newest().token)

    def kill_leader(self, _):
        self.cluster.kill(self.cluster.leader())
        self.masters.wait_until_settled()
        self.cluster.up()

    def _bring_cluster_back(self, token):
        self.cluster.up()
        self._expect_turn("the cluster's return", token, 2.0)

    def _expect_turn(self, event, token, seconds):
        began = time.time()
        delay = self.masters.turn_after(token).time - began
        self.delays[event].append(delay)
        assert delay < bound(seconds), event


@pytest.mark.parametrize(
    ("kind", "rounds"),
    [
        pytest.param(HiddenCluster, scale(10, 1), id="plain"),
        pytest.param(SecuredCluster, 1, id="secured", marks=pytest.mark.full),
    ],
)
def test_masters_share_a_source_through_all_events(kind, rounds, tmp_path, request):
    names = list(KINDS)
    with run_cluster(3, QUICK_ELECTIONS, kind) as cluster:  # noqa: SIM117 - for Python 3.9
        with MixedMasters(cluster, tmp_path, TTL, STEP) as masters:
            events = Events(masters)
            events.start_without_a_cluster(names)
            faults = [
                events.cut_off,
                events.kill,
                events.terminate,
                events.kill_leader,
                events.outage,
            ]
            for nth in range(rounds):
                for name in names:
                    events.move_to(name)
                # In six rounds, each fault hits each kind of owner.
                for place, fault in enumerate(faults, nth):
                    events.move_to(names[place % len(names)])
                    fault(masters.newest())
            # The first round has no fault for the HTTP master.
            for fault in faults if kind is SecuredCluster else [events.cut_off]:
                events.move_to("http")
                fault(masters.newest())
            masters.wait_until_settled()
            counted = masters.client.state.object(SOURCE, "Poller").get("steps")
            assert masters.client.state.object(SOURCE, "cli").get("last") == "http"
            lines = masters.lines()

    counting = [line for line in lines if line.name not in ("shell", "http")]
    assert 0 < counted <= sum(line.word == "begin" for line in counting)
    for last, gap in hand_overs(lines):
        if last.token in events.moved | events.terminated:
            assert (last.word, gap > 0) == ("end", True), (last, gap)
            events.delays["the last step of a planned stop"].append(gap)
        else:
            # Only a clock ends this turn, and a loaded machine may stall its master.
            assert gap > (0 if is_timed() else -STALL), (last, gap)
            events.delays["the last step before a fault"].append(gap)
    for event, delays in events.delays.items():
        report(
            f"mixed masters, {request.node.callspec.id}: next turn after {event}", summary(delays)
        )


def test_the_http_example_outlasts_connections_that_close_at_once(tmp_path):
    """Fails on Node.js 20, where the first such `fetch` never ends and the process exits."""
    program = tmp_path / "master.mjs"
    program.write_text(http_example())
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(HANG)
        url = f"http://127.0.0.1:{server.getsockname()[1]}"
        command, environment = ["node", program, SOURCE, "http"], {**os.environ, "URLS": url}
        with subprocess.Popen(command, env=environment, stderr=subprocess.PIPE) as master:
            try:
                for _ in range(3):
                    server.accept()[0].close()
                master.terminate()
                assert url.encode() in master.communicate(timeout=HANG)[1]
                assert master.returncode == 0
            finally:
                master.kill()
