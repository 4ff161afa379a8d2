"""A client learns the other nodes, and uses only those that it has reached."""
# guarantee: one-endpoint-is-enough

from __future__ import annotations

from collections.abc import Iterator
from unittest.mock import Mock

import pytest

from holdfast import Client
from holdfast._engine import loop, task
from holdfast._engine.discovery import Discovery
from holdfast._engine.pool import Pool
from holdfast._wire.cluster_pb2 import ListMembersResponse, Member
from holdfast._wire.common_pb2 import ResponseHeader
from holdfast.errors import Header
from tests.support.cluster import Cluster, wait_until
from tests.support.fork import in_child
from tests.support.proxy import Flow, Proxy
from tests.support.scale import HANG


def order(pool: Pool) -> list[str]:
    return [endpoint.address for endpoint in pool.in_order()]


@pytest.fixture
def pool(monkeypatch: pytest.MonkeyPatch) -> Pool:
    """A pool that never connects. It was given a and b, and has confirmed c and the leader d."""
    monkeypatch.setattr("holdfast._engine.pool.Discovery", Mock(Discovery))
    pool = Pool(loop.here(), ["a", "b"])
    pool.observe(pool.at("c"), Header(cluster_id="ours"), has_answered=True)
    hear(pool, "abcd")
    assert order(pool) == [*"ab"]
    for address in "cd":
        pool.note_confirmed(address)
    return pool


def hear(pool: Pool, members: str, *, term: int = 5, leader: str = "d") -> bool:
    header = ResponseHeader(
        cluster_id="ours", term=term, leader_id=len(leader), leader_endpoint=leader
    )
    listed = [Member(client_endpoint=address) for address in members]
    return pool.note_members(ListMembersResponse(header=header, members=listed))


def test_order_is_leader_given_learned_removed(pool: Pool) -> None:
    assert order(pool) == [*"dabc"]
    assert hear(pool, "bcd")
    assert order(pool) == [*"dbca"]
    assert hear(pool, "abd")
    assert order(pool) == [*"dab"]


def test_outdated_node_removes_no_member(pool: Pool) -> None:
    assert not hear(pool, "a", term=4, leader="a")
    assert not hear(pool, "a", leader="")
    assert order(pool) == [*"dabc"]


@pytest.fixture
def advertised(hidden_cluster: Cluster) -> Iterator[list[Proxy]]:
    """Proxies at the addresses that the nodes advertise. The first leads to the leader."""
    ports = hidden_cluster._ports[2::3]
    proxies = [Proxy(address, port=port) for address, port in zip(hidden_cluster.direct, ports)]
    yield proxies
    for proxy in proxies:
        proxy.close()


def test_silent_and_foreign_addresses_get_no_calls(
    advertised: list[Proxy], hidden_cluster: Cluster, cluster: Cluster
) -> None:
    silent, foreign, sound = advertised
    silent.up = Flow.HOLD
    foreign.lead_to(cluster.direct[0])
    with Client(hidden_cluster.direct[1]) as client:
        client.masters.list_masters()
        pool = client.engine.runtime.pool
        wait_until(lambda: foreign.connections > 1 and sound.address in order(pool), "it probes")
        assert order(pool) == [hidden_cluster.direct[1], sound.address]
        silent.up = Flow.PASS
        wait_until(lambda: order(pool)[0] == silent.address, "the leader is confirmed")
        running = [pool._discovery._refreshing, *pool._discovery._probes.values()]
    task.start(task.sleep(0)).result(HANG)
    assert all(one.done() for one in running), "a closed client makes no more calls"


def test_forked_child_inherits_the_learned_nodes(advertised: list[Proxy]) -> None:
    with Client(advertised[0].address) as client:
        client.masters.list_masters()
        wait_until(lambda: len(order(client.engine.runtime.pool)) == 3, "it knows all nodes")
        advertised[0].refuse()

        def read() -> None:
            client.masters.list_masters()

        assert in_child(read) == 0


@pytest.mark.parametrize(
    ("argument", "given", "learned", "expected"),
    [
        (None, "b", "a,b,c", "bac"),
        ("b", "b", "a,b,c", "bac"),
        (None, "b", "", "b"),
        ("a", "b", "a,b,c", "a"),
        (None, "x", "a,b,c", "x"),
    ],
)
def test_inherited_nodes_count_as_learned_unless_others_are_chosen(
    monkeypatch: pytest.MonkeyPatch, argument: str | None, given: str, learned: str, expected: str
) -> None:
    monkeypatch.setenv("HOLDFAST_ENDPOINTS", given)
    monkeypatch.setenv("HOLDFAST_LEARNED_ENDPOINTS", learned)
    pool = Client(argument).engine.runtime.pool
    assert order(pool) == [*expected]
    assert [endpoint.address for endpoint in pool.configured()] == [expected[0]]


def test_first_call_falls_back_to_an_inherited_node(
    monkeypatch: pytest.MonkeyPatch, advertised: list[Proxy]
) -> None:
    monkeypatch.setenv("HOLDFAST_ENDPOINTS", advertised[0].address)
    monkeypatch.setenv("HOLDFAST_LEARNED_ENDPOINTS", ",".join(one.address for one in advertised))
    advertised[0].refuse()
    with Client(namespace="inherited") as client:
        assert not client.masters.list_masters()
