"""Real clusters for tests: processes on free loopback ports, removed when the test ends.

``cluster`` is one healthy cluster that all tests of a process share, each with its own
``namespace``. It has one node, or three in a timed run; ``three_nodes`` always has three. Neither
holds an election, however loaded the machine is. A test that stops a leader or restarts all nodes
uses ``faulty_cluster``, which has short election timeouts, so an election can happen at any
time. Other tests start a cluster with :func:`run_cluster`.
"""

from __future__ import annotations

import contextlib
import http.client
import os
import shutil
import signal
import subprocess
import tempfile
import time
import uuid
from collections.abc import Callable, Collection, Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest

from holdfast import Client
from holdfast.cluster import Member
from holdfast.errors import HoldfastError
from tests.support.checkout import binary
from tests.support.ports import reserved
from tests.support.scale import HANG, STALL, is_timed

_ACCESS = ("HOLDFAST_ENDPOINTS", "HOLDFAST_CREDENTIAL")
_MEMORY = Path("/dev/shm")
_MEMORY_FREE_BYTES_MIN = 4 << 30
"""Several times what the clusters of a whole run store."""


def elections_after(seconds: float) -> dict[str, str]:
    """Returns node settings with the given election timeout."""
    return {
        # Infrequent, because heartbeats are most of an idle node's cost.
        "HOLDFAST_HEARTBEAT_MS": f"{seconds * 100:.0f}",
        "HOLDFAST_ELECTION_MIN_MS": f"{seconds * 1000:.0f}",
        "HOLDFAST_ELECTION_MAX_MS": f"{seconds * 1000 + 1000:.0f}",
    }


NO_ELECTIONS = elections_after(20)
"""Load alone causes no election."""
LATE_ELECTIONS = elections_after(2 * STALL)
"""For a test that stops the leader and must know which node that is."""
QUICK_ELECTIONS = {} if is_timed() else elections_after(0.75 * STALL)
"""As in production for a timed run. With those timeouts, starved debug builds can replace their
leader faster than they commit a write, so other runs use longer ones."""


class Cluster:
    """Nodes that run as children of the test. A node is named by its index."""

    credential: Path | None = None
    program: Path | None = None
    """What nodes are started with, if not the program under test."""

    def __init__(self, directory: Path, ports: list[int], elections: Mapping[str, str]) -> None:
        """Each node has three ports: one for clients, one for peers, and a dead one."""
        self.directory = directory
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.direct = [f"127.0.0.1:{port}" for port in ports[::3]]
        """Where the nodes listen for clients."""
        self.nodes = range(len(self.direct))
        self.environment = isolated(directory, elections)
        self._ports = ports

    @property
    def endpoints(self) -> list[str]:
        """The client addresses of the nodes, in node order."""
        return self.direct

    @property
    def text(self) -> str:
        """The endpoints in the format of ``HOLDFAST_ENDPOINTS``."""
        return ",".join(self.endpoints)

    def client(self, **options: Any) -> Client:
        """A client of all nodes."""
        return Client(self.endpoints, **{"credential": self.credential, **options})

    def direct_client(self, **options: Any) -> Client:
        """A client that bypasses any proxies."""
        return Client(self.direct, credential=self.credential, **options)

    def data_dir(self, node: int) -> Path:
        """A node's data directory."""
        return self.directory / f"n{node + 1}"

    def form(self) -> None:
        """Starts the nodes on empty directories; returns when all are voters."""
        for node in self.nodes:
            self._spawn(node, [*self._first_verb(node), "--node-id", str(node + 1)])
            self._wait_until_ready(node)
        wait_until(lambda: sum(one.voter for one in self._members()) == len(self.nodes), "all vote")

    def start(self, node: int) -> None:
        """Starts a stopped node with its data; does not wait."""
        self._spawn(node, ["serve"])

    def up(self) -> None:
        """Resumes paused nodes, starts stopped ones, and waits until all are ready."""
        self.resume()
        for node in self.nodes:
            if self.processes[node].poll() is not None:
                self.start(node)
        for node in self.nodes:
            self._wait_until_ready(node)

    def stop(self, *nodes: int) -> None:
        """Stops nodes cleanly, by default all."""
        self._end(signal.SIGTERM, nodes or self.nodes)

    def kill(self, *nodes: int) -> None:
        """Kills nodes, by default all."""
        self._end(signal.SIGKILL, nodes or self.nodes)

    def pause(self, *nodes: int) -> None:
        """Freezes nodes."""
        for node in nodes:
            freeze(self.processes[node].pid)

    def resume(self) -> None:
        """Resumes all frozen nodes."""
        for process in self.processes.values():
            process.send_signal(signal.SIGCONT)

    def replace(self) -> None:
        """Kills all nodes, deletes their data, and forms another cluster at the same ports."""
        self.kill()
        for node in self.nodes:
            shutil.rmtree(self.data_dir(node))
        self.form()

    def restore(self, backup: Path) -> None:
        """Kills all nodes, deletes their data, and restores a backup at the same ports."""
        self.kill()
        for node in self.nodes:
            shutil.rmtree(self.data_dir(node))
        self.run("restore", str(backup), "--data-dir", str(self.data_dir(0)))
        self.up()

    def leader(self) -> int:
        """Returns the leader, waiting until there is one."""

        def found() -> int | None:
            return next((member.node_id for member in self._members() if member.leader), None)

        return int(wait_until(found, "there is a leader")) - 1

    def followers(self) -> list[int]:
        """The other nodes."""
        leader = self.leader()
        return [node for node in self.nodes if node != leader]

    def run(self, *arguments: str) -> str:
        """The output of a ``holdfast`` command, which must succeed."""
        environment = {**self.environment, "HOLDFAST_ENDPOINTS": ",".join(self.direct)}
        if self.credential:
            environment["HOLDFAST_CREDENTIAL"] = str(self.credential)
        return run_holdfast(environment, *arguments)

    def close(self) -> None:
        """Ends all processes."""
        self._end(signal.SIGKILL, self.processes)

    def _first_verb(self, node: int) -> list[str]:
        return ["serve", "--form"] if node == 0 else ["serve", "--join", self.direct[0]]

    def _advertised(self, node: int) -> str:
        return self.direct[node]

    def _spawn(self, node: int, verb: list[str]) -> None:
        command = [
            *(str(self.program or binary()), *verb, "--data-dir", str(self.data_dir(node))),
            *("--client-addr", self.direct[node], "--advertise-client", self._advertised(node)),
            *("--peer-addr", f"127.0.0.1:{self._ports[3 * node + 1]}"),
        ]
        with open(f"{self.data_dir(node)}.log", "ab") as log:
            self.processes[node] = subprocess.Popen(
                command, env=self.environment, stdout=log, stderr=log
            )

    def _end(self, number: signal.Signals, nodes: Collection[int]) -> None:
        for node in nodes:
            self.processes[node].send_signal(number)
        for node in nodes:
            self.processes[node].wait(HANG)

    def _wait_until_ready(self, node: int) -> None:
        def is_ready() -> bool:
            assert self.processes[node].poll() is None, self._log(node)
            probe = http.client.HTTPConnection(self.direct[node], timeout=HANG)
            with contextlib.suppress(OSError), contextlib.closing(probe):
                probe.request("GET", "/readyz")
                return probe.getresponse().status == 200
            return False

        wait_until(is_ready, lambda: f"n{node + 1} is ready:\n{self._log(node)}")

    def _log(self, node: int) -> str:
        return Path(f"{self.data_dir(node)}.log").read_text()

    def _members(self) -> list[Member]:
        """Empty while there is no leader."""
        with contextlib.suppress(HoldfastError), self.direct_client(deadline=1.0) as client:
            return client.cluster.members().members
        return []


def freeze(pid: int) -> None:
    """Sends SIGSTOP and waits for it: threads keep running until one of them gets the signal."""
    os.kill(pid, signal.SIGSTOP)
    status = Path(f"/proc/{pid}/status")
    wait_until(lambda: "(stopped)" in status.read_text(), "it is frozen")


def isolated(directory: Path, elections: Mapping[str, str]) -> dict[str, str]:
    """Returns an environment in which programs cannot reach the user's own cluster."""
    inherited = {name: value for name, value in os.environ.items() if name not in _ACCESS}
    inherited.pop("HOLDFAST_SEED", None)  # A node would take the random seed for its `--seed`.
    return {
        **inherited,
        **elections,
        "HOLDFAST_NAME": f"t{uuid.uuid4().hex[:12]}",
        "HOLDFAST_TIMEOUT": f"{HANG:.0f}s",
        "XDG_STATE_HOME": str(directory / "state"),
        "XDG_DATA_HOME": str(directory / "data"),
    }


def run_holdfast(environment: Mapping[str, str], *arguments: str) -> str:
    """The output of a ``holdfast`` command, which must succeed."""
    done = subprocess.run(
        [binary(), *arguments], env=environment, capture_output=True, text=True, timeout=HANG
    )
    assert done.returncode == 0, f"{arguments}: {done.stdout}{done.stderr}"
    return done.stdout


@contextlib.contextmanager
def data_directory() -> Iterator[Path]:
    """A directory for node data, deleted afterwards. Fails if a node has panicked.

    It is in memory if there is enough space, because a busy disk delays every write and no test
    here is about durability. A timed run uses the disk, because its bounds assume one.
    """
    has_room = _MEMORY.is_dir() and shutil.disk_usage(_MEMORY).free >= _MEMORY_FREE_BYTES_MIN
    parent = _MEMORY if has_room and os.access(_MEMORY, os.W_OK) and not is_timed() else None
    directory = Path(tempfile.mkdtemp(prefix="holdfast-test-", dir=parent))
    try:
        yield directory
    finally:
        logs = [path.read_text(errors="replace") for path in directory.rglob("*.log")]
        shutil.rmtree(directory, ignore_errors=True)
    # The other nodes would mask a panic.
    panics = [log[max(at - 200, 0) : at + 800] for log in logs if (at := log.find("panicked")) >= 0]
    assert not panics, "a node has panicked:\n" + "\n".join(panics)


@contextlib.contextmanager
def run_cluster(
    nodes: int = 3, elections: Mapping[str, str] = NO_ELECTIONS, kind: type[Cluster] = Cluster
) -> Iterator[Cluster]:
    """Runs a private cluster, and stops and deletes it afterwards, even if the test fails."""
    with reserved(range(3 * nodes)) as ports, data_directory() as directory:
        cluster = kind(directory, ports, elections)
        try:
            cluster.form()
            yield cluster
        finally:
            cluster.close()


def wait_until(
    condition: Callable[[], Any], what: str | Callable[[], str], seconds: float = HANG
) -> Any:
    """Waits until a condition returns a truthy value, and returns that value.

    ``what`` is the failure message. If it is a function, it is called only on failure.
    """
    began = time.monotonic()
    while True:
        found = condition()
        if found:
            return found
        waited = time.monotonic() - began
        assert waited < seconds, f"not within {seconds} s: {what() if callable(what) else what}"
        # A long wait polls less often, to leave the CPU to other tests.
        time.sleep(0.01 if is_timed() else min(0.005 + waited / 10, 0.1))


def wait_until_disconnected(client: Client) -> None:
    """Waits until a client notices its broken connections. An earlier write would be lost."""
    endpoints = client.engine.runtime.pool.in_order
    wait_until(lambda: all(one.link is None for one in endpoints()), "the connections are gone")


@pytest.fixture(scope="session")
def cluster() -> Iterator[Cluster]:
    """A healthy cluster that all tests share; they leave it healthy."""
    # A write on one node takes a fraction of the CPU time that it takes on three.
    with run_cluster(3 if is_timed() else 1) as shared:
        yield shared


@pytest.fixture(scope="module")
def three_nodes() -> Iterator[Cluster]:
    """A healthy cluster for the tests of a file that need followers or several endpoints."""
    with run_cluster() as shared:
        yield shared


@pytest.fixture
def pausable_cluster(three_nodes: Cluster) -> Iterator[Cluster]:
    """A cluster for a test that pauses followers. They resume when the test ends."""
    yield three_nodes
    three_nodes.up()


@pytest.fixture(scope="module")
def _shared_faulty_cluster() -> Iterator[Cluster]:
    with run_cluster(elections=QUICK_ELECTIONS) as shared:
        yield shared


@pytest.fixture
def faulty_cluster(_shared_faulty_cluster: Cluster) -> Cluster:
    """A cluster to break, with quick elections. It is healthy when the test begins."""
    _shared_faulty_cluster.up()
    return _shared_faulty_cluster


@pytest.fixture
def namespace() -> str:
    """A namespace for this test only."""
    # guarantee: separate-namespaces
    return f"test-{uuid.uuid4().hex}"


@pytest.fixture
def client(cluster: Cluster, namespace: str) -> Iterator[Client]:
    """A client of the shared cluster, in the test's namespace."""
    client = cluster.client(namespace=namespace)
    yield client
    client.close()
