"""The ``with`` blocks of a lease, a lock or a claim, in any flavour.

Invariants:
- A block begins only while the lease is live, and while no other block can end the lease or claim
  that it uses.
- A block whose lease was lost raises at its end, unless the program has seen the loss or another
  exception is in flight. A lease that the program ended itself is not lost.
- The block of a lock or a claim fences the writes in it; see ``_lease.held_grant``.
- Cancelling the end of a block stops only the wait for the cluster's answer.
"""

from __future__ import annotations

import logging
import threading
from typing import TYPE_CHECKING, Any, Optional

from holdfast._engine import scope, task
from holdfast._engine.task import wait
from holdfast._lease.held_grant import BlockGrant
from holdfast.errors import ClaimEnded, HoldfastError

if TYPE_CHECKING:
    from concurrent.futures import Future

    from holdfast._lease.holding import Holding
    from holdfast.held_claim import HeldClaim
    from holdfast.lease import LeaseHolder

log = logging.getLogger("holdfast")

Failure = Optional[type[BaseException]]
"""The exception with which a block ends, if any."""


class Blocks:
    """The blocks of one lease or claim. Thread-safe."""

    def __init__(self, lease: Holding[Any], grant: BlockGrant | None = None) -> None:
        self._lease = lease
        self._grant = grant
        # One entry at most: `setdefault` lets only one of several threads in.
        self._entered: dict[None, object] = {}

    def enter(self) -> None:
        """Begins the block that ends the lease when it exits.

        Raises:
            LeaseLost: the lease has ended.
            RuntimeError: another block has begun, and would end the lease while this one runs.
        """
        own = object()
        try:
            self._lease.check()
            if self._entered.setdefault(None, own) is not own:
                raise RuntimeError(
                    f"{self._lease.subject} is already in a `with` block, which frees it at its "
                    "end; to take turns, use client.locks.lock()"
                )
            self._lease.user = threading.get_ident()
            if self._grant is not None:
                scope.enter(self._grant, self._lease)
        except BaseException:
            # A signal handler may have raised. The block then never exits, so free the lease here.
            if self._entered.setdefault(None, own) is own:
                self.give_up(None)
            raise

    def leave(self, failure: Failure) -> Future[None]:
        """Ends the lease. The future is done when the cluster has answered.

        With a ``failure``, nothing is raised.

        Raises:
            LeaseLost: the lease was lost, and the program has not seen that.
        """
        was_live, is_failing = self.give_up(failure), failure is not None
        if not was_live and not is_failing:
            self._lease.check_unseen()
        return task.hand_over(lambda: self._left(was_live=was_live, is_failing=is_failing))

    def give_up(self, failure: Failure) -> bool:
        """Ends the block and the lease, without waiting. Returns whether that was still live."""
        if self._grant is not None:
            self._grant.leave(failure)
        return self._lease.give_up()

    async def _left(self, *, was_live: bool, is_failing: bool) -> None:
        try:
            if was_live:
                await self._lease.freed()
        except HoldfastError:
            # A lease has logged it, and the release of a claim goes on.
            if not is_failing:
                raise


class OwningBlocks:
    """The ``owning`` blocks of one lease. Only the loss of the lease makes their end raise."""

    def __init__(self, lease: LeaseHolder) -> None:
        self._lease = lease
        self._owned: set[int] = set()

    async def own(self, changesource_id: int) -> tuple[HeldClaim, BlockGrant]:
        """Begins an ``owning`` block: waits in the queue for a change source.

        Raises:
            RuntimeError: another block of this lease owns it and would release it too early.
        """
        if changesource_id in self._owned:
            raise RuntimeError(
                f"change source {changesource_id} is already in an `owning` block of "
                f"{self._lease.subject}, which releases it at its end"
            )
        self._owned.add(changesource_id)
        try:
            held = await self._lease.hold_claim(changesource_id)
        except BaseException:
            self._owned.remove(changesource_id)
            raise
        return held, BlockGrant(held, held, self._lease, held.fence)

    def forgo(self, owned: tuple[HeldClaim, BlockGrant]) -> None:
        """Undoes :meth:`own` for a block that never began."""
        held, grant = owned
        grant.leave(None)
        self._owned.discard(held.fence.changesource_id)
        self._lease.forgo(held)

    def disown(self, held: HeldClaim, grant: BlockGrant, failure: Failure) -> Future[None]:
        """Ends a block; raises as :meth:`Blocks.leave`, but through the future."""
        grant.leave(failure)
        is_failing = failure is not None

        async def shielded() -> None:
            await wait(task.follow(task.start(self._disown(held, is_failing=is_failing))))

        return task.hand_over(shielded)

    async def _disown(self, held: HeldClaim, *, is_failing: bool) -> None:
        lease, source = self._lease, held.fence.changesource_id
        self._owned.discard(source)
        # The block has promised to release, even if the program has repeated the claim in it.
        held.spares_bare = False
        try:
            if not lease.is_live:
                if not is_failing:
                    lease.check_unseen()
            elif not held.is_given_up:
                await held.release()
        except HoldfastError as error:
            if isinstance(error, ClaimEnded):
                log.warning("the claim on change source %d ended before its block did", source)
            elif is_failing:
                log.warning("cannot release change source %d: %s", source, error)
            else:
                raise
