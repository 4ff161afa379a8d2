"""A cluster whose nodes clients can reach only where a test wants them to: through its proxies.

``hidden_cluster`` is one that the tests of a file share, mended before each test; it holds no
elections. The addresses that nodes advertise lead nowhere, so a client cannot go around a proxy.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

from tests.support.cluster import Cluster, run_cluster
from tests.support.proxy import Flow, Proxy


class HiddenCluster(Cluster):
    """A cluster with a proxy before each node."""

    def __init__(self, directory: Path, ports: list[int], elections: Mapping[str, str]) -> None:
        super().__init__(directory, ports, elections)
        self.proxies = [Proxy(address, seed=i) for i, address in enumerate(self.direct)]

    @property
    def endpoints(self) -> list[str]:
        """The proxies' addresses, node by node."""
        return [proxy.address for proxy in self.proxies]

    def mend(self) -> None:
        """The proxies pass everything on, and all nodes run."""
        for proxy in self.proxies:
            proxy.up = proxy.down = Flow.PASS
            proxy.loss = proxy.delay = 0.0
            proxy.listen()
            proxy.cut()
        self.up()

    def close(self) -> None:
        """Ends the proxies and the nodes."""
        for proxy in self.proxies:
            proxy.close()
        super().close()

    def _advertised(self, node: int) -> str:
        return f"127.0.0.1:{self._ports[3 * node + 2]}"


@pytest.fixture(scope="module")
def _shared_hidden_cluster() -> Iterator[HiddenCluster]:
    with run_cluster(kind=HiddenCluster) as cluster:
        yield cluster


@pytest.fixture
def hidden_cluster(_shared_hidden_cluster: HiddenCluster) -> HiddenCluster:
    """A cluster behind proxies that pass everything on when the test begins."""
    _shared_hidden_cluster.mend()
    return _shared_hidden_cluster
