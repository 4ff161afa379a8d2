"""Looks at queues and clean-ups, which the client does not show, and moves change sources."""

from __future__ import annotations

from typing import Any

from holdfast.instance import Instance
from tests.support.cluster import wait_until
from tests.support.internals import calls, changesources_pb2, moves_pb2, task
from tests.support.scale import HANG, NEVER


class Source:
    """The change source ``s``, as an operator and a rival master see it."""

    def __init__(self, client: Any) -> None:
        self._client = client
        self.id = client.changesources.find_id("s")

    @property
    def token(self) -> int | None:
        return token_of(self._client, self.id)

    @property
    def queue(self) -> list[int]:
        return queue_of(self._client, self.id)

    def add_rival(self) -> int:
        """Returns the lease of a master that owns the source or waits for it."""
        lease: int = self._client.masters.open_lease("rival", Instance.random(), NEVER).id
        self._client.changesources.await_claim(lease, self.id)
        return lease

    def move(self, seconds: float) -> None:
        """Begins a move to a rival that gives up, so the source comes back. Nobody forces it."""
        request = moves_pb2.BeginMoveRequest(
            namespace=self._client.namespace,
            changesource_id=self.id,
            lease_id=self.add_rival(),
            wait_ms=round(seconds * 1000),
        )
        assert self._client.engine.write(calls.BEGIN_MOVE, request).result().token
        self._client.masters.close_lease(request.lease_id)

    def take(self) -> None:
        self._client.changesources.set_master(self.id, None)


def queue_of(client: Any, source: int) -> list[int]:
    """The leases that wait for a change source."""
    request = changesources_pb2.GetChangeSourceRequest(
        namespace=client.namespace, changesource_id=source, with_line=True
    )
    return list(client.engine.read(calls.GET_CHANGE_SOURCE, request).result().line.lease_ids)


def token_of(client: Any, source: int) -> int | None:
    """The token under which a change source is owned."""
    owner = client.changesources.get(source).claimant
    return None if owner is None else owner.token


def wait_until_tidy(lease: Any) -> None:
    """Waits until a lease has finished its clean-ups and releases."""

    async def is_tidy() -> bool:
        await task.sleep(0)  # A handle's release begins in the loop's next round.
        return not lease._core.claims._running

    wait_until(lambda: task.start(is_tidy()).result(HANG), "the clean-ups have ended")
