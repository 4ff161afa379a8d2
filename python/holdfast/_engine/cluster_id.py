"""Whether the endpoints that a client was given belong to one cluster.

The first answer decides which cluster a client uses. Before that answer is handed out, the other
configured endpoints are asked once whose they are; if another cluster lives there, the call fails
and names both. Otherwise it would depend on chance which of them a program uses.

Endpoints that do not answer about as soon as the first one did hold nobody up: they are passed
over. A slow first answer may have waited for an election, so then its node is asked as well, to
learn how soon a node can answer.
"""

from __future__ import annotations

import threading
import time
from concurrent.futures import Future
from typing import TYPE_CHECKING

from google.protobuf.message import DecodeError

from holdfast._engine import rpc, task
from holdfast._engine.endpoint import ConnectError
from holdfast._engine.task import wait
from holdfast._wire import calls
from holdfast._wire.cluster_pb2 import StatusRequest, StatusResponse
from holdfast.errors import Refused

if TYPE_CHECKING:
    from holdfast._engine.endpoint import Endpoint
    from holdfast._engine.pool import Pool

_WAIT_MIN = 0.25
"""Shortest time that the other endpoints have to answer, in seconds: what a busy machine takes,
connecting included."""
_WAIT_MAX = 1.0
"""Longest time."""
_AGAIN_AFTER = 1.0
"""How long the endpoints count as divided before they are asked again, in seconds."""


class EndpointCheck:
    """What is known about the endpoints of one pool."""

    def __init__(self, pool: Pool) -> None:
        self._pool = pool
        self.is_certain = False
        """The endpoints that answered belong to one cluster, or there is only one."""
        # Held to read or replace a reference.
        self._lock = threading.Lock()
        self._checking: Future[None] | None = None
        # When two clusters answered last, and which ones where.
        self._divided: tuple[float, tuple[Endpoint, str, Endpoint, str]] | None = None

    async def check(self, first_took: float) -> None:
        """Makes sure of it, once a first answer has come, which took so many seconds.

        Raises:
            Refused: as ``TWO_CLUSTERS``.
        """
        if self.is_certain:
            return
        with self._lock:
            checking = self._checking
            is_mine = checking is None
            if checking is None:
                checking = self._checking = Future()
        if is_mine:
            seconds = _wait_after(first_took)
            task.start(self._check(seconds)).add_done_callback(lambda done: self._end(done))
        await wait(task.follow(checking))

    def _end(self, done: Future[None]) -> None:
        with self._lock:
            checking, self._checking = self._checking, None
        if checking is not None:
            task.pass_on(done, checking)

    async def _check(self, seconds: float) -> None:
        if self._divided is not None and time.monotonic() - self._divided[0] < _AGAIN_AFTER:
            raise _two_clusters(*self._divided[1])
        first = self._pool.answered()
        if first is None:
            return
        others = [endpoint for endpoint in self._pool.configured() if endpoint is not first]
        unconnected = [other for other in others if other.link is None]
        asked = [(other, task.start(_cluster_of(other, seconds))) for other in others]
        began = time.monotonic()
        if others and seconds > _WAIT_MIN:
            await _cluster_of(first, seconds)
            # The others also have to connect, which takes as long again.
            seconds = min(seconds, _wait_after(2 * (time.monotonic() - began)))
        for other, asking in asked:
            await task.first_or_cancel(max(0.0, began + seconds - time.monotonic()), asking)
            cluster = None if asking.cancelled() else asking.result()
            link = other.link
            if link is not None and other in unconnected and other is not self._pool.best():
                # Most clients never need it again.
                link.connection.retire()
            if cluster and cluster != first.cluster:
                found = first, first.cluster, other, cluster
                self._divided = time.monotonic(), found
                # Whichever answers next is the first again.
                self._pool.forget_cluster()
                raise _two_clusters(*found)
            # So that a cluster that is restored there is recognised, even if the first stays dead.
            other.own_cluster = cluster or other.own_cluster
        self.is_certain = True


def _wait_after(took: float) -> float:
    """How long the other endpoints have to answer, if one took so many seconds."""
    return min(max(2 * took, _WAIT_MIN), _WAIT_MAX)


async def _cluster_of(endpoint: Endpoint, seconds: float) -> str | None:
    """The cluster that an endpoint belongs to, if it says so in time."""
    try:
        return await task.within(seconds, task.start(_ask(endpoint, seconds)))
    except (ConnectError, DecodeError, TimeoutError, rpc.Status):
        return None


async def _ask(endpoint: Endpoint, seconds: float) -> str:
    link = await endpoint.connect()
    headers = link.headers.block(calls.STATUS.path, seconds)
    request = StatusRequest().SerializeToString()
    answer = await wait(rpc.unary(link.connection, headers, request))
    return StatusResponse.FromString(answer).header.cluster_id


def _two_clusters(
    endpoint: Endpoint, cluster: str, other_endpoint: Endpoint, other_cluster: str
) -> Refused:
    message = (
        f"the endpoints belong to two clusters: {endpoint.address} to cluster {cluster}, and "
        f"{other_endpoint.address} to cluster {other_cluster}; use endpoints of one cluster only"
    )
    fields = {
        "endpoint": endpoint.address,
        "cluster": cluster,
        "other_endpoint": other_endpoint.address,
        "other_cluster": other_cluster,
    }
    return Refused("TWO_CLUSTERS", message, fields)
