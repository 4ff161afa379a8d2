"""A cluster whose nodes clients can reach only through proxies that the test controls.

The tests of a file share ``hidden_cluster``, which is repaired before each test and holds no
elections. Nodes advertise dead addresses, so a client cannot bypass a proxy.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

from tests.support.cluster import Cluster, run_cluster
from tests.support.proxy import Flow, Proxies, Proxy


class HiddenCluster(Cluster):
    """A cluster with a proxy in front of each node."""

    def __init__(self, directory: Path, ports: list[int], elections: Mapping[str, str]) -> None:
        super().__init__(directory, ports, elections)
        self.proxies = Proxies(Proxy(address, seed=i) for i, address in enumerate(self.direct))

    @property
    def endpoints(self) -> list[str]:
        """The proxies' addresses, node by node."""
        return [proxy.address for proxy in self.proxies]

    def mend(self) -> None:
        """Makes the proxies forward everything, and brings all nodes up."""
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
    """A cluster behind proxies, which forward everything when the test begins."""
    _shared_hidden_cluster.mend()
    return _shared_hidden_cluster
