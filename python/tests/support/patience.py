"""Time limits of the package, set so that a loaded machine does not decide a test."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any

import pytest

from holdfast._engine import attempts, cluster_id, endpoint, hedge, http2
from holdfast._flavour import ClientFacade
from holdfast.stm import Store
from tests.support.cluster import wait_until
from tests.support.scale import NEVER, STALL, bound, is_timed


@pytest.fixture(autouse=True)
def _default_limits(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """The default deadline of clients and the default budget of stores are time bounds, too.

    So is the wait before an early copy, which adds entries to the log that some tests count.
    """
    if request.node.get_closest_marker("default_limits"):
        return
    for kind, name in ((ClientFacade, "deadline"), (Store, "budget")):
        defaults = kind.__init__.__kwdefaults__
        monkeypatch.setitem(defaults, name, bound(defaults[name]))
    monkeypatch.setattr(hedge, "_EARLY_MIN", bound(hedge._EARLY_MIN))


@pytest.fixture
def no_copies(monkeypatch: pytest.MonkeyPatch) -> None:
    """A node that is only late causes no further copy in the first quarter of the deadline."""
    for name in ("_EARLY_MIN", "ATTEMPT_SECONDS"):
        monkeypatch.setattr(hedge, name, NEVER)


@pytest.fixture
def no_probes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Clients keep a connection however long it is silent."""
    monkeypatch.setattr(http2, "PROBE_TIMEOUT_SECONDS", NEVER)


@pytest.fixture
def slow_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Clients wait for a node's connection, and for its answer on which cluster it belongs to."""
    monkeypatch.setattr(endpoint, "CONNECT_SECONDS", bound(endpoint.CONNECT_SECONDS))
    for name in ("_WAIT_MIN", "_WAIT_MAX"):
        monkeypatch.setattr(cluster_id, name, bound(getattr(cluster_id, name)))


@pytest.fixture
def early_last_copy(monkeypatch: pytest.MonkeyPatch) -> None:
    """The refusal of a call's last copy has half of the deadline to come back, not 100 ms."""
    if not is_timed():
        monkeypatch.setattr(attempts, "_CLOSING_SHARE", 0.5)
        monkeypatch.setattr(attempts, "_CLOSING_MAX", STALL)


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
    """Waits until a node has answered for a lease with a grace, and so would see its holder go."""
    # The count of the grace begins before a node is told. Only an answer moves its end.
    first = wait_until(lambda: life._ends[1], "a node is told of the lease")
    wait_until(lambda: (life._ends[1] or 0.0) > first, "a node watches the lease")
