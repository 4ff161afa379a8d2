"""The grant of a lock, a claim or a turn that this program has got.

It is in the net (``lapses``) from the start, and in a ``scope`` once a block or a turn has begun.
A task or a forked child that starts there keeps it. A block's grant is dropped once it is released,
unless the block has ended with an exception: what it has started may then be unfinished. A turn's
grant is never dropped.
"""

from __future__ import annotations

import contextlib
import mmap
import os
import sys
import weakref
from typing import TYPE_CHECKING, Any

from holdfast._engine import boottime, grants, lapses, scope
from holdfast._engine.life import counted
from holdfast.errors import HoldfastError

if TYPE_CHECKING:
    from holdfast._engine.engine import Engine
    from holdfast._lease.holding import Holding
    from holdfast.changesources import AnyFence
    from holdfast.errors import Refused
    from holdfast.lease import LeaseHolder


class HeldGrant(grants.Held):
    """What a block and a turn have in common. Make it on the package's thread."""

    def __init__(
        self, holding: Holding[Any], lease: LeaseHolder, fence: AnyFence, origin: str
    ) -> None:
        renewer = lease.renewer
        super().__init__(renewer.cluster or "", renewer.namespace, fence.to_wire(), origin)
        self.life = holding.life
        self._holding = holding
        self._lease = lease
        self._pid = os.getpid()
        lapses.here().add(self)

    @property
    def endpoints(self) -> list[str]:
        return [one.address for one in self._lease.renewer.engine.runtime.pool.in_order()]

    @property
    def has_ended(self) -> bool:
        # A forked child counts every lease of its parent as lost, so only a refusal tells it.
        return self.was_refused or not (self._is_forked or self._holding.is_live)

    @property
    def is_open(self) -> bool:
        lease = self._lease
        is_let_go = self._holding.is_let_go or lease.is_let_go or lease.is_ended_by_exit
        return not (self.is_left or is_let_go)

    @property
    def lasts_until(self) -> float:
        # The countdown of a grace may begin at any moment.
        until, grace = self._lease.life.until, self._lease.grace
        return min(until, boottime.now() + counted(grace)) if grace else until

    @property
    def _is_forked(self) -> bool:
        return self._pid != os.getpid()


class TurnGrant(HeldGrant):
    """The grant of a master's turn."""

    @property
    def advice(self) -> str:
        return f"this code has outlived that turn; {grants.WAY_OUT}" if self.is_left else ""

    @property
    def open_until(self) -> str:
        return "the work of that turn ends"


class BlockGrant(HeldGrant):
    """The grant of a lock or a claim, which may get a ``with`` block.

    It is open only while the program has its ``handle``. The traceback of a refused write may keep
    the grant itself for much longer.
    """

    _failure = ""
    """The exception that has ended its block."""
    _has_failed: mmap.mmap | None = None
    """One byte that forked children can see. The cluster tells them only of the release."""

    def __init__(
        self, handle: object, holding: Holding[Any], lease: LeaseHolder, fence: AnyFence
    ) -> None:
        self._handle = weakref.ref(handle)
        super().__init__(holding, lease, fence, holding.subject)

    def leave(self, error: type[BaseException] | None) -> None:
        """Ends its block, with this exception if any. Call it before the release."""
        # GeneratorExit is how a `break` in the caller's loop reaches a generator.
        if error is not None and error is not GeneratorExit and not self.is_left:
            self._failure = error.__name__
            if self._has_failed is not None and not self._is_forked:
                self._has_failed[0] = 1
        scope.leave(self)

    def share(self) -> None:
        """Lets the children that are forked from now on learn how its block ends."""
        if self._has_failed is None and not self.is_left:
            vars(self).setdefault("_has_failed", mmap.mmap(-1, 1))

    @property
    def failure(self) -> str:
        """The exception with which its block has ended; empty if there is none."""
        shared = self._has_failed
        return self._failure or ("an exception" if shared is not None and shared[0] else "")

    @property
    def is_open(self) -> bool:
        return self._handle() is not None and super().is_open

    @property
    def is_dropped(self) -> bool:
        return (self._is_dropped or self._holding.is_freed) and not self.failure

    @property
    def is_permanent(self) -> bool:
        is_lost = not self._is_forked and self.has_ended and not self._holding.is_given_up
        return self.is_left and (is_lost or bool(self.failure))

    async def drop_if_released(self, refusal: Refused) -> None:
        holding = self._holding
        if grants.is_released(refusal):
            # Closing the client also releases, but the block counts that as a loss.
            self._is_dropped |= holding.is_given_up or self._is_forked
        elif holding.is_given_up and not self._is_forked:
            # The refusal may have overtaken the answer to the release.
            with contextlib.suppress(HoldfastError):
                await holding.freed()

    def note_close(self, engine: Engine, namespace: str | None) -> None:
        # A program may leave the release to its client. A block is still at work, though.
        context = self._lease.context
        if self.block is None and context.engine is engine:
            self._holding.is_let_go |= namespace in (None, context.namespace)

    @property
    def advice(self) -> str:
        how = f", which ended with {self.failure}" if self.failure else ""
        is_over = self.is_left or self.failure
        return f"this code has outlived that block{how}; {grants.WAY_OUT}" if is_over else ""

    @property
    def open_until(self) -> str:
        return "the program releases it" if self.block is None else "its block ends"


def _share_blocks() -> None:
    for grant in scope.current().grants:
        if isinstance(grant, BlockGrant):
            grant.share()


if sys.platform != "win32":
    os.register_at_fork(before=_share_blocks)
