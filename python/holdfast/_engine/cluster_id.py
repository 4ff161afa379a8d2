"""Checks that a client's configured endpoints all belong to one cluster.

The first answer decides which cluster the client uses. Before that answer is returned, each other
configured endpoint is asked once for its cluster id. If one differs, the call fails and names both
clusters. Without this check, a program would pick one of them by chance.

Endpoints that are much slower than the first one are skipped. A slow first answer may have waited
for an election, so in that case its node is asked again to measure the normal latency.

A call that gets no answer fails in the same way if nodes of two clusters have replied to its
attempts, as when the first cluster has no leader.
"""

from __future__ import annotations

import threading
from concurrent.futures import Future
from typing import TYPE_CHECKING

from google.protobuf.message import DecodeError

from holdfast._engine import clock, rpc, task
from holdfast._engine.endpoint import ConnectError
from holdfast._engine.task import wait
from holdfast._wire import calls
from holdfast._wire.cluster_pb2 import ListMembersRequest, ListMembersResponse
from holdfast._wire.common_pb2 import ReadOptions
from holdfast.errors import Reason, Refused

if TYPE_CHECKING:
    from holdfast._engine.endpoint import Endpoint
    from holdfast._engine.pool import Pool

_WAIT_MIN = 0.25
"""Shortest wait for the other endpoints, in seconds: enough for a busy machine to connect and
answer."""
_WAIT_MAX = 1.0
"""Longest wait for the other endpoints, in seconds."""
_AGAIN_AFTER = 1.0
"""How long a mismatch is remembered before the endpoints are asked again, in seconds."""


class EndpointCheck:
    """What is known about the endpoints of one pool."""

    def __init__(self, pool: Pool) -> None:
        self._pool = pool
        self.is_certain = False
        """The endpoints that answered belong to one cluster, or there is only one."""
        # Held to read or replace a reference.
        self._lock = threading.Lock()
        self._checking: Future[None] | None = None
        # When a mismatch was last found, with both endpoints and their clusters.
        self._divided: tuple[float, tuple[Endpoint, str, Endpoint, str]] | None = None
        # The same for a mismatch that no call has reported yet.
        self._noted: tuple[Endpoint, str, Endpoint, str] | None = None

    def note(self, endpoint: Endpoint, other: Endpoint) -> None:
        """Records that two endpoints have replied for different clusters."""
        self._noted = endpoint, endpoint.cluster, other, other.cluster

    def refuse_if_noted(self) -> None:
        """Raises ``TWO_CLUSTERS`` if a mismatch was noted."""
        found, self._noted = self._noted, None
        if found is not None:
            self._divided = clock.monotonic(), found
            # The next answer chooses the cluster again.
            self._pool.forget_cluster()
            raise _two_clusters(*found) from None

    async def check(self, first_took: float) -> None:
        """Checks the endpoints after the first answer, which took ``first_took`` seconds.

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
        if self._divided is not None and clock.monotonic() - self._divided[0] < _AGAIN_AFTER:
            raise _two_clusters(*self._divided[1])
        first = self._pool.answered()
        if first is None:
            return
        others = [endpoint for endpoint in self._pool.configured() if endpoint is not first]
        unconnected = [other for other in others if other.link is None]
        asked = [(other, task.start(_cluster_of(other, seconds))) for other in others]
        began = clock.monotonic()
        if others and seconds > _WAIT_MIN:
            await _cluster_of(first, seconds)
            # The others must also connect, which doubles the time.
            seconds = min(seconds, _wait_after(2 * (clock.monotonic() - began)))
        for other, asking in asked:
            await task.first_or_cancel(max(0.0, began + seconds - clock.monotonic()), asking)
            cluster = None if asking.cancelled() else asking.result()
            link = other.link
            if link is not None and other in unconnected and other is not self._pool.best():
                # Most clients never need this connection again.
                link.connection.retire()
            if cluster and cluster != first.cluster:
                self._noted = first, first.cluster, other, cluster
                break
            # Lets the client recognise a cluster restored there, even if the first node stays down.
            other.own_cluster = cluster or other.own_cluster
        self.refuse_if_noted()
        self.is_certain = True


def _wait_after(took: float) -> float:
    """How long to wait for the other endpoints if one answered in ``took`` seconds."""
    return min(max(2 * took, _WAIT_MIN), _WAIT_MAX)


async def _cluster_of(endpoint: Endpoint, seconds: float) -> str | None:
    """The endpoint's cluster id, or None if it does not answer in time."""
    listed = await ask_for_members(endpoint, seconds)
    return None if listed is None else listed.header.cluster_id


async def ask_for_members(endpoint: Endpoint, seconds: float) -> ListMembersResponse | None:
    """The members as one node knows them, or None if it does not answer in time."""
    try:
        return await task.within(seconds, task.start(_ask(endpoint, seconds)))
    except (ConnectError, DecodeError, TimeoutError, rpc.Status):
        return None


async def _ask(endpoint: Endpoint, seconds: float) -> ListMembersResponse:
    link = await endpoint.connect()
    # Every release answers this call for any credential, without a quorum or a scan.
    headers = link.headers.block(calls.LIST_MEMBERS.path, seconds)
    request = ListMembersRequest(read=ReadOptions(local=True)).SerializeToString()
    answer = await wait(rpc.unary(link.connection, headers, request))
    return ListMembersResponse.FromString(answer)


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
    return Refused(Reason.TWO_CLUSTERS, message, fields)
