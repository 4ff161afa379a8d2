"""Keeps a lease with a grace attached to a node, and tracks how long the holder may rely on it.

When the connection breaks, the node shrinks the attached lease to its grace. The holder must stop
relying on the lease before that ends. So it sends several messages per grace period, and the node
answers each one. An answer proves that the message was sent before the node saw a break. The holder
counts the grace, less the margin, from just before it sent that message.

A node can shrink only the latest renewal, and only if it was told about that renewal. So after a
broken connection the holder first renews. No node knows the new renewal, so the grace countdown
stops. It restarts when the holder reports the renewal to another node.

Until then, no node would notice if the holder died. So the holder renews for just the grace, as
often as needed, until another node answers. Then it renews for the full ttl again.

Invariants:
- A lease has its full ttl only before it is first attached, or while a node that can shrink it is
  answering. The exception is a renewal that was in flight when the connection broke.
- A renewal is reported to one node only, and never again after that stream has ended.
- The grace countdown starts before a renewal is reported. Only an answer on the same stream, or an
  unreported renewal, extends it.
- A stopping node says so and does not shrink the lease. That also stops the countdown.
"""

from __future__ import annotations

import enum
import logging
from collections import deque
from typing import TYPE_CHECKING

from holdfast._engine import boottime, rpc, task
from holdfast._engine.endpoint import ConnectError, Endpoint
from holdfast._engine.life import counted, pause
from holdfast._engine.stream import Exchange
from holdfast._wire import calls
from holdfast._wire.masters_pb2 import AttachLeaseRequest, AttachLeaseResponse
from holdfast.errors import HoldfastError, Reason

if TYPE_CHECKING:
    from holdfast.lease import LeaseHolder

log = logging.getLogger("holdfast")

_MESSAGES_PER_GRACE = 8
"""Messages sent per grace period. A hiccup may cost one and a half of them before the holder
switches nodes, which leaves more than half of the grace for the switch."""
_SILENCE_SHARE = 4
"""The holder leaves a node that is silent for the grace divided by this."""


class Span(enum.Enum):
    """The duration of a renewal."""

    FULL = enum.auto()
    """Its ttl."""
    GRACE = enum.auto()
    """Only its grace, because no node would yet notice if the holder died."""


class Renewals:
    """Tracks the numbers of a lease's successful renewals."""

    def __init__(self) -> None:
        self.newest = 0
        """0 until the first renewal."""
        self._changed: task.Signal[bool] = task.Signal()

    def note(self, number: int) -> None:
        """Records a successful renewal."""
        if number > self.newest:
            self.newest = number
            changed, self._changed = self._changed, task.Signal()
            changed.tell(True)

    async def beyond(self, number: int | None) -> None:
        """Waits for a renewal newer than ``number``. Returns at once for None."""
        while number is not None and self.newest <= number:
            changed = self._changed
            if self.newest <= number:
                await changed.wait()

    @property
    def changed(self) -> task.Signal[bool]:
        """Fires at the next renewal."""
        return self._changed


class _Ended(enum.Enum):
    """How a stream ended."""

    UNUSED = enum.auto()
    """Nothing was sent to the node."""
    STOPPING = enum.auto()
    """The node is stopping and will not shrink the lease."""
    BROKEN = enum.auto()
    """The stream broke, and the node may have noticed."""


async def keep(holder: LeaseHolder) -> None:
    """Keeps a lease attached until it is lost."""
    attaching = task.spawn(_Attachment(holder).run())
    await holder.lost()
    attaching.cancel()


_Exchange = Exchange[AttachLeaseRequest, AttachLeaseResponse]


class _Attachment:
    def __init__(self, holder: LeaseHolder) -> None:
        self._holder = holder
        # The last renewal reported to any node.
        self._told: int | None = None
        # The endpoint of the last stream. Others are tried first.
        self._last: str | None = None

    async def run(self) -> None:
        while True:
            for endpoint in self._in_order():
                ended = await self._attach(endpoint)
                if ended == _Ended.UNUSED:
                    continue
                if ended == _Ended.STOPPING:
                    self._holder.life.detach()
                self._last = endpoint.address
                await self._renew_untold()
                break
            await task.sleep(pause(self._holder.grace))

    def _in_order(self) -> list[Endpoint]:
        """All endpoints. Recently failed ones sort late, and the last one used sorts last."""
        endpoints = self._holder.renewer.engine.runtime.pool.in_order()
        return sorted(endpoints, key=lambda one: (one.address == self._last, one.is_avoided))

    async def _renew_untold(self) -> None:
        """Requests a renewal for the grace, and waits for a renewal that no node knows about."""
        self._holder.renew_for(Span.GRACE)
        await self._holder.renewals.beyond(self._told)
        self._holder.life.detach()

    async def _attach(self, endpoint: Endpoint) -> _Ended:
        """Attaches the lease to one node and keeps it there as long as possible."""
        silence = self._holder.grace / _SILENCE_SHARE
        try:
            link = await task.within(silence, task.start(endpoint.connect()))
            runtime = self._holder.renewer.engine.runtime
            cluster = self._holder.renewer.cluster
            exchange = Exchange(calls.ATTACH_LEASE, link, runtime, cluster)
        except (ConnectError, rpc.Status, TimeoutError):
            endpoint.mark_bad()
            return _Ended.UNUSED
        try:
            is_stopping = await _Link(self, exchange).stay()
        finally:
            exchange.cancel()
        if is_stopping:
            return _Ended.STOPPING
        endpoint.mark_bad()
        return _Ended.BROKEN

    def tell(self, exchange: _Exchange, sent: float) -> None:
        """Reports the latest renewal to the node. ``sent`` is the time now, on CLOCK_BOOTTIME."""
        holder = self._holder
        self._told = holder.renewals.newest
        holder.life.attach(sent + counted(holder.grace))
        exchange.send(
            AttachLeaseRequest(
                namespace=holder.context.namespace,
                lease_id=holder.lease.id,
                renewal=self._told,
                silence_ms=round(holder.grace * 1000),
            )
        )

    @property
    def holder(self) -> LeaseHolder:
        return self._holder


class _Link:
    """A stream to a node, with the send times of its unanswered messages."""

    def __init__(self, attachment: _Attachment, exchange: _Exchange) -> None:
        self._attachment = attachment
        self._exchange = exchange
        self._unanswered: deque[float] = deque()

    async def stay(self) -> bool:
        """Keeps reporting renewals until the stream ends or the node is silent for too long.

        Returns whether the node said that it is stopping.
        """
        holder = self._attachment.holder
        receiving = task.start(self._take_in())
        over: task.Signal[bool] = task.Signal()
        receiving.add_done_callback(lambda _: over.tell(True))
        try:
            while True:
                changed = holder.renewals.changed
                sent = boottime.now()
                # Record it first: the answer may arrive before `tell` returns.
                self._unanswered.append(sent)
                self._attachment.tell(self._exchange, sent)
                await task.any_of(over, changed, seconds=holder.grace / _MESSAGES_PER_GRACE)
                if receiving.done():
                    return receiving.result()
                silent = boottime.now() - self._unanswered[0] if self._unanswered else 0.0
                if silent > holder.grace / _SILENCE_SHARE:
                    return False
        finally:
            receiving.cancel()

    async def _take_in(self) -> bool:
        """Reads answers until they end. Returns whether the node said that it is stopping."""
        holder = self._attachment.holder
        while True:
            try:
                answered = await task.within(
                    holder.grace, self._exchange.receive(silence=2 * holder.grace)
                )
            except TimeoutError:
                return False
            except HoldfastError as error:
                log.debug("lease %d is no longer attached: %s", holder.lease.id, error)
                return any(attempt.reason == Reason.STOPPING for attempt in error.attempts)
            if answered is None or not self._unanswered:
                return False
            holder.life.prove(self._unanswered.popleft() + counted(holder.grace))
            holder.renew_for(Span.FULL)
