"""The grant of a ``with`` block, whose fence the writes in the block inherit.

Code after the block is outside it. But a task or a forked child that was started in the block keeps
its grant. That grant is dropped after a release, and never after a loss.
"""

from __future__ import annotations

import contextlib
import os
from typing import TYPE_CHECKING, Any

from holdfast._engine import grants, scope
from holdfast.errors import HoldfastError
from holdfast.held_claim import HeldClaim

if TYPE_CHECKING:
    from holdfast._lease.holding import Holding
    from holdfast.errors import Refused
    from holdfast.locks import HeldLock


def enter(block: object, held: HeldLock | HeldClaim) -> None:
    """Fences the calling code until ``scope.leave(block)``."""
    scope.enter(_BlockGrant(block, held))


class _BlockGrant(grants.Held):
    def __init__(self, block: object, held: HeldLock | HeldClaim) -> None:
        self._holding: Holding[Any] = held if isinstance(held, HeldClaim) else held.lease
        super().__init__(held.lease.renewer, held.fence.to_wire(), self._holding.subject)
        self.block = block
        self._pid = os.getpid()

    @property
    def is_dropped(self) -> bool:
        return self._is_dropped or self._holding.is_freed

    async def drop_if_released(self, refusal: Refused) -> None:
        holding, is_forked = self._holding, self._pid != os.getpid()
        if grants.is_released(refusal):
            # Closing the client also releases, but the block counts that as a loss.
            self._is_dropped |= holding.is_given_up or is_forked
        elif holding.is_given_up and not is_forked:
            # The refusal may have overtaken the answer to the release.
            with contextlib.suppress(HoldfastError):
                await holding.freed()
