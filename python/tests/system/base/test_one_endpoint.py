"""A client that was given one endpoint outlives that node."""
# guarantee: one-endpoint-is-enough

from __future__ import annotations

import pytest

from holdfast import Client
from tests.support.cluster import QUICK_ELECTIONS, Cluster, run_cluster, wait_until
from tests.support.scale import HANG


def known(client: Client) -> set[str]:
    return {endpoint.address for endpoint in client.engine.runtime.pool.in_order()}


def test_lock_outlives_the_leader(namespace: str) -> None:
    with run_cluster(3, QUICK_ELECTIONS) as cluster:
        leader = cluster.leader()
        with Client(cluster.direct[leader], namespace=namespace) as client:
            object_id = client.state.get_object_id("a", "A")
            with client.locks.hold("job", ttl=HANG) as held:
                wait_until(lambda: known(client) == set(cluster.direct), "it knows all nodes")
                cluster.kill(leader)
                assert client.state.add(object_id, "runs", fence=held.fence) == 1


class Relay(Cluster):
    """A cluster of one node at a time."""

    def form(self) -> None:
        self._spawn(0, ["serve", "--form"])
        self._wait_until_ready(0)

    def join(self, node: int) -> None:
        self._spawn(node, ["serve", "--join", self.direct[node - 1]])
        wait_until(lambda: sum(one.voter for one in self._members()) == 2, "it votes")


def test_watch_outlives_all_nodes(namespace: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("holdfast._engine.discovery.REFRESH_SECONDS", 0.2)
    with (
        run_cluster(kind=Relay) as cluster,
        Client(cluster.direct[0], namespace=namespace) as client,
        client.watch() as watch,
    ):
        for node in (1, 2):
            cluster.join(node)
            wait_until(lambda node=node: cluster.direct[node] in known(client), "it is learned")
            cluster.run("members", "remove", f"n{node}")
            cluster.kill(node - 1)
        with cluster.client(namespace=namespace) as writer:
            writer.state.get_object_id("new", "A")
        assert next(iter(watch)).event.name == "new"
        wait_until(lambda: cluster.direct[1] not in known(client), "a removed node is forgotten")
