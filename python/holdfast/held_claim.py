"""A claim on a change source that reports its loss."""

from __future__ import annotations

import logging
import math
from typing import TYPE_CHECKING, Any

from holdfast._engine import task
from holdfast._engine.life import Life, Loss
from holdfast._lease.holding import Holding
from holdfast.errors import Applied, ClaimEnded, LeaseLost, Reason

if TYPE_CHECKING:
    from collections.abc import Coroutine
    from concurrent.futures import Future

    from holdfast.changesources import Fence
    from holdfast.lease import LeaseHolder

__all__ = ["HeldClaim"]

log = logging.getLogger("holdfast")


class HeldClaim(Holding[None]):
    """A change source that this program owns.

    It is lost with its lease, before the cluster can give the change source to another master. If
    an operator moves or releases the change source, it is lost by the lease's next renewal, and at
    once when a write of this client is refused for its fence. Until then only the fence protects.
    A loss is final. It raises ``ClaimEnded``, or a plain ``LeaseLost`` if the lease was lost first.

    The operations are coroutines. A claim that is not released is kept until its lease ends.
    """

    _NOTHING = None

    def __init__(self, fence: Fence, lease: LeaseHolder) -> None:
        super().__init__(Life(math.inf), f"the claim on change source {fence.changesource_id}")
        self.fence = fence
        """Proof of ownership, for writes: ``fence=claim.fence``."""
        self.lease = lease
        self.spares_bare = True
        """Whether its release keeps a grant that the program also has as a bare fence."""
        self._is_taken = False
        self._freeing: Future[bool] | None = None
        self.life.lost.waiter().add_done_callback(lambda told: self._note_end(told.result()))

    @property
    def is_live(self) -> bool:
        """Whether it is still held, as far as this client knows. Never waits."""
        self.follow_lease()
        return self.life.loss() is None

    def check_unseen(self) -> None:
        """As :meth:`check`, unless the program has ended it or its lease, or has seen the loss."""
        if self._is_taken or not self.lease.is_end_known:
            super().check_unseen()

    def release(self) -> Coroutine[Any, Any, None]:
        """Gives the change source up. Stop everything that depends on it first.

        The lease keeps the change source while it has another handle of it or of its group, or a
        fence from ``claim`` or ``await_claim`` that is not released.

        Raises:
            LeaseLost: it was already lost.
            OutcomeUnknown: no node answered; the release goes on until the lease ends.
        """
        return self.closing()()

    async def freed(self) -> None:
        """Waits for the cluster's answer after :meth:`give_up`. Raises as :meth:`release`."""

        async def answer() -> bool:
            return await task.wait(task.follow(self._start_freeing()))

        if not await self.lease.guard(answer()):
            self._is_taken = True
            raise self._lost(Applied.NO)

    def follow_lease(self) -> None:
        """Ends it if its lease is lost."""
        loss = self.lease.loss()
        if loss is not None and self.life.loss() is None:
            if self.lease.is_ended_by_exit:
                self._note_exit()
            self.life.end(loss)

    def note_ended(self) -> None:
        """Records that the cluster no longer holds the grant."""
        if self.is_live:
            self._is_taken = True
            self.life.end(Loss.ENDED)

    def _note_end(self, loss: Loss) -> None:
        if loss == Loss.CLOSED and self.lease.is_live:
            self._start_freeing()
        elif self.lease.claims.watch.remove(self) and self._is_taken:
            log.warning("%s", self._ending())

    def _start_freeing(self) -> Future[bool]:
        async def free() -> bool:
            self.is_freed = await task.wait(self.lease.claims.let_go(self))
            return self.is_freed

        if self._freeing is None:
            # Defer this: the garbage collector may end a block in the middle of other work.
            self._freeing = task.hand_over(free)
        return self._freeing

    def _lost(self, applied: Applied) -> LeaseLost:
        self.is_loss_seen = True
        fields = {"lease": str(self.lease.lease.id)}
        if self._is_taken or self.is_given_up:
            fields.update(
                changesource_id=str(self.fence.changesource_id), token=str(self.fence.token)
            )
            return ClaimEnded(Reason.STALE_FENCE, self._ending(), fields, applied=applied)
        return LeaseLost(Reason.LEASE_LOST, self._ending(), fields, applied=applied)

    def _ending(self) -> str:
        if self._is_taken:
            why = "it was moved or released, or the cluster has ended its lease"
        elif self.is_given_up:
            why = "this program has released it, and must ask for it again"
        else:
            why = self.lease.ending()
        return f"{self.subject} is lost: {why}"
