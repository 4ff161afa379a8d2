"""Addresses at which one cluster is replaced by another one, as clients see it.

The tests of a file share both clusters, so nothing is stopped and started: proxies lead to the one
first, and then to the other. ``tests/base/test_purged_cluster.py`` does it with real ports.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from typing import Callable

import pytest

from holdfast import Client
from tests.support.cluster import Cluster
from tests.support.hidden import HiddenCluster
from tests.support.proxy import Proxy


class Place:
    """Three addresses, and the two clusters."""

    def __init__(self, old: HiddenCluster, new: Cluster, namespace: str) -> None:
        self.namespace = namespace
        self.proxies = [Proxy(address) for address in old.direct]
        self.old = old.direct_client(namespace=namespace)
        """A client of the old cluster, which goes around the proxies."""
        self.new = new.client(namespace=namespace)
        """A client of the new cluster, likewise."""
        self._new = new

    @property
    def endpoints(self) -> list[str]:
        """The addresses."""
        return [proxy.address for proxy in self.proxies]

    def client(self, **options: object) -> Client:
        """A client of whichever cluster is there."""
        return Client(self.endpoints, namespace=self.namespace, **options)

    def replace(self, nodes: int = 3) -> None:
        """The new cluster is there, at the first so many addresses, and the old one nowhere."""
        for proxy in self.proxies[nodes:]:
            proxy.refuse()
        for proxy, address in zip(self.proxies[:nodes], self._new.endpoints):
            proxy.lead_to(address)
            proxy.listen()

    def close(self) -> None:
        """Ends the proxies and the clients."""
        for client in (self.old, self.new):
            client.close()
        for proxy in self.proxies:
            proxy.close()


def give_out(make: Callable[[str], int], id_: int) -> None:
    """Has an id of the old cluster be something else in the new one, where ``make`` makes things.

    There are others if ids of the new cluster have come further already.
    """
    names = (f"other {nth}" for nth in itertools.count())
    while make(next(names)) < id_:
        pass


@pytest.fixture
def place(hidden_cluster: HiddenCluster, three_nodes: Cluster, namespace: str) -> Iterator[Place]:
    """Where there is a cluster that is going to be replaced."""
    place = Place(hidden_cluster, three_nodes, namespace)
    yield place
    place.close()
