"""Addresses at which, as clients see it, one cluster is replaced by another.

The tests of a file share both clusters, so nothing is restarted: proxies lead first to one cluster,
then to the other. ``tests/system/base/test_purged_cluster.py`` does the same with real ports.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from typing import Callable

import pytest

from holdfast import Client
from tests.support.cluster import Cluster, wait_until
from tests.support.hidden import HiddenCluster
from tests.support.proxy import Proxies, Proxy


class Place:
    """Three addresses, and the two clusters."""

    def __init__(self, old: HiddenCluster, new: Cluster, namespace: str) -> None:
        self.namespace = namespace
        self.proxies = Proxies(Proxy(address) for address in old.direct)
        self.old = old.direct_client(namespace=namespace)
        """A client of the old cluster that bypasses the proxies."""
        self.new = new.client(namespace=namespace)
        """A client of the new cluster, likewise."""
        self._new = new
        self._clients: list[Client] = []

    @property
    def endpoints(self) -> list[str]:
        """The addresses."""
        return [proxy.address for proxy in self.proxies]

    def client(self, **options: object) -> Client:
        """A client of whichever cluster is at the addresses."""
        self._clients.append(Client(self.endpoints, namespace=self.namespace, **options))
        return self._clients[-1]

    def replace(self, nodes: int = 3) -> None:
        """Points the given number of addresses at the new cluster, and none at the old one.

        Returns when the clients have noticed that their connections broke. A write on one of those
        connections would correctly end as unknown.
        """
        pools = [client.engine.runtime.pool for client in self._clients]
        links = [(one, one.link) for pool in pools for one in pool.in_order() if one.link]
        for proxy in self.proxies[nodes:]:
            proxy.refuse()
        for proxy, address in zip(self.proxies[:nodes], self._new.endpoints):
            proxy.lead_to(address)
            proxy.listen()
        wait_until(lambda: all(one.link is not link for one, link in links), "the links are gone")

    def close(self) -> None:
        """Ends the proxies and the clients."""
        for client in (self.old, self.new):
            client.close()
        for proxy in self.proxies:
            proxy.close()


def give_out(make: Callable[[str], int], id_: int) -> None:
    """Calls ``make`` until the new cluster has assigned an old cluster's id to something else.

    The new cluster's ids may already be past that id.
    """
    names = (f"other {nth}" for nth in itertools.count())
    while make(next(names)) < id_:
        pass


@pytest.fixture
def place(hidden_cluster: HiddenCluster, three_nodes: Cluster, namespace: str) -> Iterator[Place]:
    """The addresses of a cluster that is going to be replaced."""
    place = Place(hidden_cluster, three_nodes, namespace)
    yield place
    place.close()
