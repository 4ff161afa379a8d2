"""Connections to mock peers, and suites that run both in plain text and over TLS.

Over TLS the fixtures are secured clusters, and ``HOLDFAST_CREDENTIAL`` names the admin's file.
"""

from __future__ import annotations

from collections.abc import Iterator
from types import SimpleNamespace

import pytest

from tests.support.cluster import QUICK_ELECTIONS, run_cluster
from tests.support.hidden import HiddenCluster
from tests.support.internals import change
from tests.support.peer import Pair, connected
from tests.support.scale import scale
from tests.support.secured import SecuredCluster

BOTH = ["aio", "engine", "http2", "rpc", "twisted", *scale(["leases", "locks", "pipeline"], [])]


def pytest_generate_tests(metafunc):
    suite = metafunc.module.__name__.rpartition(".test_")[2]
    if suite in BOTH and "is_secured" in metafunc.fixturenames:
        metafunc.parametrize("is_secured", [False, True], ids=["plain", "tls"])


@pytest.fixture
def is_secured() -> bool:
    return False


@pytest.fixture
def object_id(client) -> int:
    """A new object without values."""
    return client.state.get_object_id("a", "A")


@pytest.fixture
def pair(is_secured: bool, monkeypatch: pytest.MonkeyPatch) -> Iterator[Pair]:
    """A connection whose peer is the test. Probes are off, so nothing unexpected arrives."""
    change(monkeypatch, "probe interval", 3600.0)
    pair = connected(is_secured=is_secured)
    yield pair
    pair.close()


@pytest.fixture
def hidden_cluster(is_secured, request, monkeypatch):
    shared = "_shared_secured_cluster" if is_secured else "_shared_hidden_cluster"
    hidden = request.getfixturevalue(shared)
    hidden.mend()
    if is_secured:
        use_credential_of(hidden, monkeypatch)
    return hidden


@pytest.fixture
def electing_cluster(is_secured, monkeypatch):
    kind = SecuredCluster if is_secured else HiddenCluster
    with run_cluster(3, QUICK_ELECTIONS, kind) as electing:
        if is_secured:
            use_credential_of(electing, monkeypatch)
        yield electing


def use_credential_of(secured, monkeypatch):
    monkeypatch.setenv("HOLDFAST_CREDENTIAL", str(secured.credential))
    monkeypatch.setattr("tests.support.scale.variant", ", over TLS")


@pytest.fixture
def cluster(cluster, is_secured, request):
    if not is_secured:
        return cluster
    hidden = request.getfixturevalue("hidden_cluster")
    text = ",".join(hidden.direct)
    return SimpleNamespace(endpoints=hidden.direct, text=text, client=hidden.direct_client)
