"""Real clusters for tests: processes on loopback, on free ports, gone when the test is.

``cluster`` is one healthy cluster that all tests of a process share, each in a ``namespace`` of its
own. It has one node, or three in a timed run; ``three_nodes`` always has three. Neither holds an
election, however loaded the machine is. A test that ends a leader or restarts all nodes uses
``faulty_cluster``, which has the election timeouts of production: there an election can come at any
time. Other tests start a cluster with :func:`run_cluster`.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import shutil
import subprocess
import tempfile
import time
import uuid
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest

from holdfast import Client
from tests.support.checkout import binary
from tests.support.ports import reserved
from tests.support.scale import HANG, STALL, is_timed

_PORTS_APART = 10
"""From a node's first port to that of the next one."""
_MEMORY = Path("/dev/shm")
_MEMORY_FREE_BYTES_MIN = 4 << 30
"""Several times what the clusters of a whole run store."""
_numbers = itertools.count(1)


def elections_after(seconds: float) -> dict[str, str]:
    """The settings of nodes that elect another leader after so long a silence."""
    return {
        # Seldom, because heartbeats are most of what an idle node costs.
        "HOLDFAST_HEARTBEAT_MS": f"{seconds * 100:.0f}",
        "HOLDFAST_ELECTION_MIN_MS": f"{seconds * 1000:.0f}",
        "HOLDFAST_ELECTION_MAX_MS": f"{seconds * 1000 + 1000:.0f}",
    }


NO_ELECTIONS = elections_after(20)
"""Load alone causes no election."""
LATE_ELECTIONS = elections_after(2 * STALL)
"""For a test that ends the leader, and has to know which node that is."""
QUICK_ELECTIONS: dict[str, str] = {}
"""As in production."""


class Cluster:
    """A local cluster, as ``holdfast up`` starts it; its nodes are connected directly."""

    def __init__(
        self, directory: Path, nodes: int, base_port: int, elections: Mapping[str, str]
    ) -> None:
        self.name = f"t{os.getpid()}-{next(_numbers)}"
        # Programs of a test that name no endpoints must not meet a cluster of the user's.
        self.environment = {
            **os.environ,
            **elections,
            "HOLDFAST_NAME": self.name,
            "HOLDFAST_TIMEOUT": f"{HANG:.0f}s",
            "XDG_STATE_HOME": str(directory / "state"),
            "XDG_DATA_HOME": str(directory / "data"),
        }
        self.environment.pop("HOLDFAST_ENDPOINTS", None)
        self.base_port = base_port
        self.endpoints = [f"127.0.0.1:{base_port + _PORTS_APART * nth}" for nth in range(nodes)]
        """Where clients reach the nodes, in their order."""
        self.nodes: dict[str, dict[str, Any]] = {}

    def up(self) -> None:
        """Starts it, or its stopped nodes."""
        forming = ["--nodes", str(len(self.endpoints)), "--base-port", str(self.base_port)]
        arguments = [] if self.nodes else [*forming, "--direct"]
        printed = self.run("up", *arguments, "--timeout", f"{HANG:.0f}s", "--output", "json")
        self.nodes = {node["node"]: node for node in json.loads(printed)["nodes"]}

    def down(self) -> None:
        """Stops all nodes; their data stays."""
        self.run("down")

    def replace(self) -> None:
        """Kills all nodes, deletes their data, and forms another cluster at the same ports."""
        for node in self.nodes:
            self.local("kill", node)
        self.run("down", "--purge")
        self.nodes = {}
        self.up()

    @property
    def text(self) -> str:
        """The endpoints as ``HOLDFAST_ENDPOINTS`` has them."""
        return ",".join(self.endpoints)

    def leader(self) -> str:
        """The leader's name, such as ``n2``; waits until there is one."""

        def found() -> str | None:
            # Also of a cluster that is not healthy, which the exit code then says.
            status = json.loads(self._run("status", "--output", "json").stdout)
            leader: str | None = status["leader"]
            return leader

        return wait_until(found, "there is one leader")

    def followers(self) -> list[str]:
        """The names of the other nodes."""
        leader = self.leader()
        return [node for node in sorted(self.nodes) if node != leader]

    def local(self, verb: str, *arguments: str) -> None:
        """Breaks or mends something: kill, stop, start, pause, resume."""
        self.run("local", verb, *arguments)

    def mend(self) -> None:
        """All nodes run."""
        self.local("resume")
        nodes = json.loads(self.run("ps", "--output", "json"))["nodes"]
        if any(node["state"] == "stopped" for node in nodes):
            self.up()

    def client(self, **options: Any) -> Client:
        """A client of all nodes."""
        return Client(self.endpoints, **options)

    def run(self, *arguments: str) -> str:
        """What a command of the program says; it must succeed."""
        done = self._run(*arguments)
        assert done.returncode == 0, f"{arguments}: {done.stdout}{done.stderr}"
        return done.stdout

    def _run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [binary(), *arguments],
            env=self.environment,
            capture_output=True,
            text=True,
            timeout=HANG,
            check=False,
        )


@contextlib.contextmanager
def data_directory() -> Iterator[Path]:
    """A directory for the data of nodes, deleted in the end; fails if a node has panicked.

    It is in memory if there is room, because a busy disk holds up every write. No test here is
    about durability. A timed run uses the disk, as its bounds do.
    """
    has_room = _MEMORY.is_dir() and shutil.disk_usage(_MEMORY).free >= _MEMORY_FREE_BYTES_MIN
    parent = _MEMORY if has_room and os.access(_MEMORY, os.W_OK) and not is_timed() else None
    directory = Path(tempfile.mkdtemp(prefix="holdfast-test-", dir=parent))
    try:
        yield directory
    finally:
        logs = [path.read_text(errors="replace") for path in directory.rglob("*.log")]
        shutil.rmtree(directory, ignore_errors=True)
    # The other nodes would hide it.
    panics = [log[max(at - 200, 0) : at + 800] for log in logs if (at := log.find("panicked")) >= 0]
    assert not panics, "a node has panicked:\n" + "\n".join(panics)


@contextlib.contextmanager
def planned_cluster(
    nodes: int = 3, elections: Mapping[str, str] = NO_ELECTIONS
) -> Iterator[Cluster]:
    """The ports and directories of a cluster that is not started yet; in the end it is stopped."""
    offsets = [_PORTS_APART * node + peer for node in range(nodes) for peer in (0, 1)]
    with reserved(offsets) as ports, data_directory() as directory:
        cluster = Cluster(directory, nodes, ports[0], elections)
        try:
            yield cluster
        finally:
            # Both fail if it never was up, and what kept it from starting is the error to show.
            cluster._run("local", "resume")
            stopped = cluster._run("down")
        assert stopped.returncode == 0, stopped.stderr


@contextlib.contextmanager
def run_cluster(nodes: int = 3, elections: Mapping[str, str] = NO_ELECTIONS) -> Iterator[Cluster]:
    """A cluster of one's own, stopped and deleted in the end, also when a test fails."""
    with planned_cluster(nodes, elections) as cluster:
        cluster.up()
        yield cluster


def wait_until(
    condition: Callable[[], Any], what: str | Callable[[], str], seconds: float = HANG
) -> Any:
    """Waits until a condition gives something true, and returns that.

    ``what`` is for the failure; a function is called only then.
    """
    began = time.monotonic()
    while True:
        found = condition()
        if found:
            return found
        waited = time.monotonic() - began
        assert waited < seconds, f"not within {seconds} s: {what() if callable(what) else what}"
        # A long wait looks less often, and leaves the processor to other tests.
        time.sleep(0.01 if is_timed() else min(0.005 + waited / 10, 0.1))


def wait_until_disconnected(client: Client) -> None:
    """Waits until a client knows that its connections broke; before that, it would lose a write."""
    endpoints = client.engine.runtime.pool.in_order
    wait_until(lambda: all(one.link is None for one in endpoints()), "the connections are gone")


@pytest.fixture(scope="session")
def cluster() -> Iterator[Cluster]:
    """A healthy cluster that all tests share; they leave it healthy."""
    # A write takes a fraction of the processor time that it takes on three nodes.
    with run_cluster(3 if is_timed() else 1) as shared:
        yield shared


@pytest.fixture(scope="module")
def three_nodes() -> Iterator[Cluster]:
    """A healthy cluster for the tests of a file that need followers or several endpoints."""
    with run_cluster() as shared:
        yield shared


@pytest.fixture
def pausable_cluster(three_nodes: Cluster) -> Iterator[Cluster]:
    """For a test that pauses followers; they go on when it ends."""
    yield three_nodes
    three_nodes.mend()


@pytest.fixture(scope="module")
def _shared_faulty_cluster() -> Iterator[Cluster]:
    with run_cluster(elections=QUICK_ELECTIONS) as shared:
        yield shared


@pytest.fixture
def faulty_cluster(_shared_faulty_cluster: Cluster) -> Cluster:
    """A cluster to break, with quick elections; whole when the test begins."""
    _shared_faulty_cluster.mend()
    return _shared_faulty_cluster


@pytest.fixture
def namespace() -> str:
    """A namespace of the test's own (G10)."""
    return f"test-{uuid.uuid4().hex}"


@pytest.fixture
def client(cluster: Cluster, namespace: str) -> Iterator[Client]:
    """A client of the shared cluster, in the test's namespace."""
    client = cluster.client(namespace=namespace)
    yield client
    client.close()
