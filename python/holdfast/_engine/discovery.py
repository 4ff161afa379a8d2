"""Finds the other nodes of a client's cluster, in the background.

A *refresh* asks one node for the members. A *probe* asks a new address for its cluster id. A node
may advertise an address that this client cannot reach, as behind a proxy or NAT, or one that leads
to another cluster. So the pool gets an address only after a probe has confirmed it.

Invariants:
- No call waits for a refresh or a probe.
- Neither changes the client's cluster, or leaves a new connection open.
- Only a node that knows a leader of the newest term can make the client forget a member.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from holdfast._engine import jitter, task
from holdfast._engine.cluster_id import ask_for_members
from holdfast.errors import Header

if TYPE_CHECKING:
    from concurrent.futures import Future

    from holdfast._engine.endpoint import Endpoint
    from holdfast._engine.pool import Pool
    from holdfast._wire.cluster_pb2 import ListMembersResponse

REFRESH_SECONDS = 5.0
"""Longest time between refreshes. A new leader or a broken watch starts one at once."""
_ANSWER_SECONDS = 3.0
"""How long a node may take to connect and answer."""
_RETRY_FIRST = 0.25
"""Pause after a failed refresh or probe, in seconds. Short, because a new node is soon ready."""
_RETRY_MAX = 30.0
"""The pause doubles up to this many seconds, so that an unreachable address costs little."""


async def start_at(pool: Pool, address: str) -> None:
    """Starts discovery from a node that holds the client's first call, as a cut-off node does."""
    endpoint = pool.at(address)
    listed = await ask_for_members(endpoint, _ANSWER_SECONDS) if endpoint.link else None
    if listed is not None and not pool.is_other_cluster(listed.header.cluster_id):
        pool.observe(endpoint, Header.of(listed.header), has_answered=False)


class Discovery:
    """The refreshes and probes for the pool's current cluster. Loop thread only."""

    def __init__(self, pool: Pool) -> None:
        self._pool = pool
        self._cluster = pool.cluster
        self._due: task.Signal[bool] = task.Signal()
        self._probes: dict[str, Future[None]] = {}
        self._refreshing: Future[None] | None = None

    def refresh(self) -> None:
        """Refreshes now, and from then on regularly."""
        if self._refreshing is None or self._refreshing.done():
            self._refreshing = task.spawn(self._keep_refreshing())
        else:
            self._due.tell(True)

    def probe(self, addresses: set[str], urgent: str | None = None) -> None:
        """Probes exactly these addresses. ``urgent`` skips the pause after its last failure."""
        for address in list(self._probes):
            if address not in addresses or address == urgent or self._probes[address].done():
                self._probes.pop(address).cancel()
        for address in addresses - self._probes.keys():
            self._probes[address] = task.spawn(self._confirm(address))

    def stop(self) -> None:
        """Ends all refreshes and probes."""
        self.probe(set())
        if self._refreshing is not None:
            self._refreshing.cancel()

    async def _keep_refreshing(self) -> None:
        retry = _RETRY_FIRST
        while True:
            self._due = task.Signal()
            if await self._refresh():
                pause, retry = REFRESH_SECONDS, _RETRY_FIRST
            else:
                pause, retry = retry, min(2 * retry, _RETRY_MAX)
            await self._due.wait(pause * jitter.uniform(0.8, 1.0))

    async def _refresh(self) -> bool:
        """Asks nodes until one is up to date. Returns whether any has answered."""
        has_answer = False
        for endpoint in sorted(self._pool.in_order(), key=lambda one: one.link is None):
            listed = await self._ask(endpoint)
            has_answer |= listed is not None
            if listed is not None and self._pool.note_members(listed):
                break
        return has_answer

    async def _confirm(self, address: str) -> None:
        retry = _RETRY_FIRST
        while await self._ask(self._pool.at(address)) is None:
            await task.sleep(retry * jitter.uniform(0.8, 1.0))
            retry = min(2 * retry, _RETRY_MAX)
        self._pool.note_confirmed(address)

    async def _ask(self, endpoint: Endpoint) -> ListMembersResponse | None:
        """The members, if a node of the client's cluster answers at this endpoint."""
        asked = endpoint if endpoint.link else self._pool.temporary(endpoint.address)
        try:
            listed = await ask_for_members(asked, _ANSWER_SECONDS)
        finally:
            if asked is not endpoint:
                asked.close()
        return listed if listed is not None and listed.header.cluster_id == self._cluster else None
