"""Looks at queues and clean-ups, which the client does not show."""

from __future__ import annotations

from typing import Any

from holdfast._engine import task
from holdfast._wire import calls, changesources_pb2
from tests.support.cluster import wait_until
from tests.support.scale import HANG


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
