"""Opens a lease that ends soon after its process dies, but lasts in full while it is only silent.

A node shortens an attached lease to its grace when the connection breaks. The client's own leases
with a grace also give up after a short silence, because their holders rely on them. This lease
guards nothing, so its holder need not know at once when it has ended.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING

from holdfast._engine import rpc, task
from holdfast._engine.endpoint import ConnectError
from holdfast._engine.stream import Exchange
from holdfast._wire import calls
from holdfast._wire.masters_pb2 import AttachLeaseRequest
from holdfast.errors import HoldfastError
from holdfast.lease import LeaseHolder
from holdfast.masters import Masters

if TYPE_CHECKING:
    from holdfast._engine.context import Context
    from holdfast._engine.endpoint import Endpoint
    from holdfast.instance import Instance

GRACE_S = 2.0
"""How long a master has to connect again, in seconds."""
PERIOD_S = 0.5
"""How often the connection is checked, in seconds."""


async def open_lease(context: Context, name: str, instance: Instance, ttl: float) -> LeaseHolder:
    """As ``LeaseHolder.open``. The ttl must be longer than :data:`GRACE_S`."""
    holder = await LeaseHolder.open_with(
        context, lambda own: Masters(own).open_lease(name, instance, ttl, grace=GRACE_S), ttl
    )
    holder.instance = instance
    task.spawn(_keep_attached(holder))
    return holder


async def _keep_attached(holder: LeaseHolder) -> None:
    pool = holder.renewer.engine.runtime.pool
    while holder.is_live:
        for endpoint in pool.in_order():
            # The renewals report a cluster that does not answer.
            with contextlib.suppress(ConnectError, HoldfastError, TimeoutError, rpc.Status):
                await _attach(holder, endpoint)
            if not holder.is_live:
                return
            # A newer renewal undoes what the node does about the broken connection.
            holder.renew_every(holder.lease.ttl)
            await task.any_of(holder.renewals.changed, seconds=GRACE_S)
        await task.sleep(PERIOD_S)


async def _attach(holder: LeaseHolder, endpoint: Endpoint) -> None:
    """Reports each renewal to one node, until the lease or the stream ends."""
    renewer = holder.renewer
    link = await task.within(GRACE_S, task.start(endpoint.connect()))
    exchange = Exchange(calls.ATTACH_LEASE, link, renewer.engine.runtime, renewer.cluster)
    request = AttachLeaseRequest(namespace=renewer.namespace, lease_id=holder.lease.id)
    try:
        while holder.is_live:
            renewed, request.renewal = holder.renewals.changed, holder.renewals.newest
            exchange.send(request)
            if await task.wait(exchange.receive(silence=GRACE_S)) is None:
                return
            await task.any_of(renewed, holder.life.lost, seconds=PERIOD_S)
    finally:
        exchange.cancel()
