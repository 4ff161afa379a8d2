"""A slow or failing name server keeps no client from its node."""

from __future__ import annotations

import socket
import threading
import uuid
from collections.abc import Iterator
from typing import Any
from unittest.mock import Mock

import pytest

from holdfast import Client, Unavailable
from holdfast._engine import endpoint, names, task
from holdfast._wire import calls
from holdfast._wire.cluster_pb2 import ListMembersRequest
from tests.support.cluster import Cluster, wait_until
from tests.support.scale import HANG


class Resolver:
    """Resolves a new name for a node, while ``answers`` is set."""

    def __init__(self, node: str) -> None:
        self.host = f"{uuid.uuid4().hex}.localhost"
        self.address, _, port = node.rpartition(":")
        self.endpoint = f"{self.host}:{port}"
        self.answers = threading.Event()
        self.lookups = 0
        self._real = socket.getaddrinfo

    def __call__(self, host: str, *args: Any, **options: Any) -> Any:
        if host != self.host or options["flags"]:
            return self._real(host, *args, **options)
        self.lookups += 1
        assert self.answers.wait(4 * HANG)
        return self._real(self.address, *args, **{**options, "flags": socket.AI_NUMERICHOST})

    def connect(self, seconds: float = HANG) -> None:
        with Client(self.endpoint, deadline=seconds) as client:
            client.masters.list_masters()


@pytest.fixture
def resolver(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> Iterator[Resolver]:
    resolver = Resolver(cluster.direct[0])
    monkeypatch.setattr(socket, "getaddrinfo", resolver)
    yield resolver
    resolver.answers.set()


def test_callers_share_a_lookup(resolver: Resolver) -> None:
    for _ in range(2):
        with pytest.raises(Unavailable):
            resolver.connect(0.05)
    wait_until(lambda: resolver.lookups, "a lookup runs")
    assert resolver.lookups == 1


def test_calls_that_give_up_early_wait_for_the_first_lookup(resolver: Resolver) -> None:
    threading.Timer(1.5 * endpoint.CONNECT_SECONDS, resolver.answers.set).start()
    with Client(resolver.endpoint) as client:
        call = calls.LIST_MEMBERS, ListMembersRequest()
        once = client.engine.ask(resolver.endpoint, *call)
        hurried = client.engine.read(*call, reach_within=0.1)
        assert once.result(HANG).members
        assert hurried.result(HANG).members


@pytest.mark.parametrize("fault", ["slow", "failing", "no thread"])
def test_last_good_address_serves(
    resolver: Resolver, fault: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    resolver.answers.set()
    resolver.connect()
    if fault == "slow":
        resolver.answers.clear()
    elif fault == "failing":
        resolver.address = "none"
    else:
        monkeypatch.setattr("_thread.start_new_thread", Mock(side_effect=RuntimeError))
    resolver.connect()


def test_changed_address_is_followed(resolver: Resolver) -> None:
    def found() -> str:
        return task.start(names.of(resolver.host).look_up(1, HANG)).result(HANG)[0][1][0]

    resolver.answers.set()
    assert found() == resolver.address
    resolver.address = "127.0.0.9"
    wait_until(lambda: found() == "127.0.0.9", "the new address serves")
