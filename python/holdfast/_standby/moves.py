"""The owner's part in a planned move of a change source. On the loop's thread only.

One call, ``AnswerMoves``, both confirms a claim and returns the deadline of a move. The owner
repeats it whenever its watch has an event or fails, so it misses nothing.
"""

from __future__ import annotations

import contextlib
import logging
from typing import TYPE_CHECKING, Callable

from holdfast._engine import boottime, task
from holdfast._engine.life import pause
from holdfast._lease.queue import progress_for
from holdfast._wire import calls, moves_pb2, watch_pb2
from holdfast.changesources import Fence
from holdfast.errors import HoldfastError, StaleFence
from holdfast.watch import Watch

if TYPE_CHECKING:
    from holdfast.held_claim import HeldClaim
    from holdfast.lease import LeaseHolder

log = logging.getLogger("holdfast")


async def announce(lease: LeaseHolder, source: int) -> None:
    """Tells the cluster that a lease, which is about to wait, will confirm its claim."""
    await _answer(lease, Fence(source, 0), has_killed=False)


class MoveListener:
    """Calls ``moved`` with the time on CLOCK_BOOTTIME by which a move wants the claim back."""

    def __init__(self, claim: HeldClaim, moved: Callable[[float], None]) -> None:
        self._claim = claim
        self._moved = moved
        # The revision of the last answer.
        self._revision = 0
        self.is_moving = False

    async def confirm(self) -> None:
        """Makes moves wait for this owner, and asks whether one has begun."""
        began = boottime.now()
        answer = await _answer(self._claim.lease, self._claim.fence, has_killed=False)
        self._revision = answer.header.revision
        if answer.HasField("release_within_ms"):
            self.is_moving = True
            self._moved(began + answer.release_within_ms / 1000)

    async def listen(self) -> None:
        """Follows the moves of a confirmed claim until it is lost."""
        while self._claim.is_live:
            try:
                await self._news()
                await self.confirm()
            except StaleFence:
                self._claim.note_ended()
            except HoldfastError as error:
                log.debug("%s asks for its moves again: %s", self._claim.subject, error)
                await task.sleep(pause(self._claim.lease.lease.ttl))

    async def report_kill(self) -> None:
        """Tells the mover that the work did not stop in time."""
        await _answer(self._claim.lease, self._claim.fence, has_killed=True)

    async def _news(self) -> None:
        try:
            with contextlib.closing(_MoveWatch(self._claim, self._revision)) as watch:
                await task.unless(watch.changed, watch.arrived)
        except HoldfastError as error:
            log.debug("%s cannot watch its moves: %s", self._claim.subject, error)
            await task.sleep(pause(self._claim.lease.lease.ttl))


class _MoveWatch(Watch):
    """Signals the events of moves, for which programs have neither a filter nor a ``Change``."""

    def __init__(self, claim: HeldClaim, after: int) -> None:
        lease = claim.lease
        super().__init__(lease.context, [], after + 1, progress_for(lease.lease.ttl))
        self._filters = [watch_pb2.WatchFilter(moves=watch_pb2.MoveFilter(token=claim.fence.token))]
        self.changed: task.Signal[bool] = task.Signal()

    def _take_in(self, response: watch_pb2.WatchResponse) -> None:
        super()._take_in(response)
        if response.events:
            self.changed.tell(True)


async def _answer(
    lease: LeaseHolder, fence: Fence, *, has_killed: bool
) -> moves_pb2.AnswerMovesResponse:
    request = moves_pb2.AnswerMovesRequest(
        namespace=lease.context.namespace,
        changesource_id=fence.changesource_id,
        lease_id=lease.lease.id,
        token=fence.token,
        has_killed=has_killed,
    )
    # The session of the leases, so that the answer never queues behind the work's writes.
    context = lease.renewer.at_most(lease.life.remaining())
    return await lease.guard(context.write(calls.ANSWER_MOVES, request))
