"""A cluster whose nodes clients can reach only where a test wants them to: through its proxies.

``hidden_cluster`` is one that the tests of a file share, mended before each test; it holds no
elections. A test that ends or pauses nodes uses ``electing_cluster``, or starts a cluster with
:func:`run_hidden_cluster`.
What nodes say of the leader's address leads nowhere, so that a client cannot go around a proxy.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

from holdfast import Client
from holdfast.cluster import Member
from holdfast.errors import HoldfastError
from tests.support.checkout import binary
from tests.support.cluster import NO_ELECTIONS, QUICK_ELECTIONS, data_directory, wait_until
from tests.support.ports import reserved
from tests.support.proxy import Flow, Proxy
from tests.support.scale import HANG


class HiddenCluster:
    """Nodes that each run as a process of the test's own, with a proxy before each."""

    credential: Path | None = None

    def __init__(self, directory: Path, ports: list[int], elections: Mapping[str, str]) -> None:
        """Each node has three ports: for clients, for peers, and the one that it advertises."""
        self.directory = directory
        self._processes: dict[int, subprocess.Popen[bytes]] = {}
        self._ports = ports
        self._environment = {**os.environ, **elections}
        # Where the nodes are reached without the proxies.
        self.direct = [f"127.0.0.1:{port}" for port in ports[::3]]
        self.proxies = [Proxy(address, seed=i) for i, address in enumerate(self.direct)]

    @property
    def endpoints(self) -> list[str]:
        """The proxies' addresses, node by node."""
        return [proxy.address for proxy in self.proxies]

    def client(self, **options: object) -> Client:
        """A client that goes through the proxies."""
        return Client(self.endpoints, credential=self.credential, **options)

    def direct_client(self, **options: object) -> Client:
        """A client that goes around the proxies."""
        return Client(self.direct, credential=self.credential, **options)

    def start(self) -> None:
        """Starts the nodes; returns when all have a vote."""
        for node in range(len(self.direct)):
            self.start_node(node)
            self._wait_for_voters(node + 1)

    def start_node(self, node: int) -> None:
        """Starts a node, or starts it again with its data."""
        client, peer = self._ports[3 * node : 3 * node + 2]
        command = [
            *(binary(), *self._verb(node), "--data-dir", str(self.directory / f"n{node}")),
            *("--client-addr", f"127.0.0.1:{client}", "--peer-addr", f"127.0.0.1:{peer}"),
            *("--advertise-client", self._advertised(node), "--node-id", str(node + 1)),
        ]
        with open(self.directory / f"n{node}.log", "ab") as log:
            self._processes[node] = subprocess.Popen(
                command, env=self._environment, stdout=log, stderr=log
            )

    def wait_until_serving(self, node: int) -> None:
        """Waits until a node answers a linearizable read, so that it is part of a quorum."""
        address = self.direct[node]
        with Client(address, credential=self.credential, deadline=HANG) as client:
            client.masters.list_masters()

    def signal(self, node: int, number: signal.Signals) -> None:
        """Sends a node a signal; after SIGKILL or SIGTERM returns when it is gone."""
        self._processes[node].send_signal(number)
        if number in (signal.SIGKILL, signal.SIGTERM):
            self._processes[node].wait(HANG)

    def leader(self) -> int:
        """Which node leads; waits until one does."""

        def found() -> int | None:
            return next((member.node_id for member in self._members() if member.leader), None)

        return wait_until(found, "there is a leader") - 1

    def mend(self) -> None:
        """The proxies pass everything on, and nodes that have ended are started again."""
        for proxy in self.proxies:
            proxy.up = proxy.down = Flow.PASS
            proxy.loss = proxy.delay = 0.0
            proxy.listen()
            proxy.cut()
        ended = [node for node, process in self._processes.items() if process.poll() is not None]
        for node in ended:
            self.start_node(node)
        for node in ended:
            self.wait_until_serving(node)

    def stop(self) -> None:
        """Ends all of it."""
        for proxy in self.proxies:
            proxy.close()
        for process in self._processes.values():
            process.kill()
            process.wait(HANG)

    def _verb(self, node: int) -> list[str]:
        return ["serve", "--form"] if node == 0 else ["serve", "--join", self.direct[0]]

    def _advertised(self, node: int) -> str:
        return f"127.0.0.1:{self._ports[3 * node + 2]}"

    def _wait_for_voters(self, voters: int) -> None:
        def are_there() -> bool:
            for node, process in self._processes.items():
                assert process.poll() is None, (self.directory / f"n{node}.log").read_text()
            return sum(member.voter for member in self._members()) == voters

        wait_until(are_there, f"there are {voters} voters")

    def _members(self) -> list[Member]:
        """None while there is no leader."""
        with contextlib.suppress(HoldfastError), self.direct_client(deadline=1.0) as client:
            return client.cluster.members().members
        return []


@contextlib.contextmanager
def run_hidden_cluster(
    nodes: int = 3,
    kind: type[HiddenCluster] = HiddenCluster,
    elections: Mapping[str, str] = NO_ELECTIONS,
) -> Iterator[HiddenCluster]:
    """A hidden cluster, ended in the end."""
    with reserved(range(3 * nodes)) as ports, data_directory() as directory:
        cluster = kind(directory, ports, elections)
        try:
            cluster.start()
            yield cluster
        finally:
            cluster.stop()


@pytest.fixture(scope="module")
def _shared_hidden_cluster() -> Iterator[HiddenCluster]:
    with run_hidden_cluster() as cluster:
        yield cluster


@pytest.fixture
def hidden_cluster(_shared_hidden_cluster: HiddenCluster) -> HiddenCluster:
    """A cluster behind proxies that pass everything on when the test begins."""
    _shared_hidden_cluster.mend()
    return _shared_hidden_cluster


@pytest.fixture
def electing_cluster() -> Iterator[HiddenCluster]:
    """A cluster behind proxies for this test alone; an election can come at any time."""
    with run_hidden_cluster(elections=QUICK_ELECTIONS) as cluster:
        yield cluster
