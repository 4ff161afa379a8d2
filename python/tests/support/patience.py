"""Sets the package's time limits so that machine load does not decide a test's result."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.cluster import wait_until
from tests.support.internals import change
from tests.support.scale import NEVER, STALL, bound, is_timed


@pytest.fixture(autouse=True)
def _default_limits(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """The default deadline of clients and the default budget of stores are time bounds, too.

    So is the delay before an early attempt, which adds log entries that some tests count.
    """
    if request.node.get_closest_marker("default_limits"):
        return
    for limit in ("deadline", "budget", "early attempt", "lock allowance"):
        change(monkeypatch, limit, bound)


@pytest.fixture
def no_copies(monkeypatch: pytest.MonkeyPatch) -> None:
    """A node that is merely slow causes no further attempt in the deadline's first quarter."""
    for limit in ("early attempt", "next attempt"):
        change(monkeypatch, limit, NEVER)


@pytest.fixture
def no_probes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Clients keep a connection however long it is silent."""
    change(monkeypatch, "probe timeout", NEVER)


@pytest.fixture
def slow_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Clients wait for a slow node to connect and to report which cluster it belongs to."""
    for limit in ("connect", "shortest wait for an id", "longest wait for an id"):
        change(monkeypatch, limit, bound)


@pytest.fixture
def early_last_copy(monkeypatch: pytest.MonkeyPatch) -> None:
    """Gives the refusal of a call's last attempt half the deadline to arrive, not 100 ms."""
    if not is_timed():
        change(monkeypatch, "share of the last attempt", 0.5)
        change(monkeypatch, "longest last attempt", STALL)


@contextlib.contextmanager
def hurried(seconds: float, *clients: Any) -> Iterator[None]:
    """Gives clients a short deadline, for the calls that are expected to exceed it."""
    before = [client.engine.deadline for client in clients]
    for client in clients:
        client.engine.deadline = seconds
    try:
        yield
    finally:
        for client, deadline in zip(clients, before):
            client.engine.deadline = deadline


def wait_until_attached(life: Any) -> None:
    """Waits until a node has attached a lease with a grace, and so would see its holder leave."""
    # The grace countdown starts before a node is told. Only a response extends it.
    first = wait_until(lambda: life._ends[1], "a node is told of the lease")
    wait_until(lambda: (life._ends[1] or 0.0) > first, "a node watches the lease")
