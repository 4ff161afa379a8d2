"""The private names of the package that the shared fixtures need. No other of them imports one.

``scripts/dev/test-previous-release`` gives the old tests today's version of this file. So a private
name may change freely, but the names that this file offers must outlast one release.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Callable

import pytest

from holdfast._engine import attempts, cluster_id, endpoint, hedge, http2, lapses, loop, scope, task
from holdfast._engine.credential import Credential
from holdfast._engine.http2 import Connection
from holdfast._engine.tls import Tls
from holdfast._facade.flavour import ClientFacade
from holdfast._lease import lock_request
from holdfast._wire import calls, changesources_pb2, moves_pb2
from holdfast.stm import Store

__all__ = [
    "Connection",
    "Credential",
    "Tls",
    "calls",
    "change",
    "changesources_pb2",
    "loop",
    "moves_pb2",
    "own_grants",
    "task",
]

_LIMITS = {
    "deadline": (ClientFacade.__init__.__kwdefaults__, "deadline"),
    "budget": (Store.__init__.__kwdefaults__, "budget"),
    "lock allowance": (vars(lock_request), "ALLOWANCE"),
    "early attempt": (vars(hedge), "_EARLY_MIN"),
    "next attempt": (vars(hedge), "ATTEMPT_SECONDS"),
    "share of the last attempt": (vars(attempts), "_CLOSING_SHARE"),
    "longest last attempt": (vars(attempts), "_CLOSING_MAX"),
    "probe interval": (vars(http2), "PROBE_SECONDS"),
    "probe timeout": (vars(http2), "PROBE_TIMEOUT_SECONDS"),
    "connect": (vars(endpoint), "CONNECT_SECONDS"),
    "shortest wait for an id": (vars(cluster_id), "_WAIT_MIN"),
    "longest wait for an id": (vars(cluster_id), "_WAIT_MAX"),
}


def change(patch: pytest.MonkeyPatch, limit: str, to: float | Callable[[float], float]) -> None:
    """Sets one of the package's time limits to a number, or to a function of its present value."""
    names, name = _LIMITS[limit]
    present = names[name]
    patch.setitem(names, name, to(present) if callable(to) else to)


@contextlib.contextmanager
def own_grants() -> Iterator[None]:
    """Forgets the blocks and the lost grants that the code inside leaves open."""
    with scope.within(scope.OUTSIDE):
        yield
    lapses.here().__init__()
