"""The ``with`` blocks of a lease, a lock or a claim, in any flavour.

Invariants:
- A block begins only while the lease is live, and while no other block can end the lease or claim
  that it uses.
- A block whose lease was lost raises at its end, unless the program has seen the loss or another
  exception is in flight. A lease that the program ended itself is not lost.
- The block of a lock or a claim fences the writes in it; see ``block_grant``.
- Cancelling the end of a block stops only the wait for the cluster's answer.
"""

from __future__ import annotations

import functools
import logging
import threading
import weakref
from itertools import chain
from operator import methodcaller
from typing import TYPE_CHECKING, Any, Callable, TypeVar, cast

from holdfast._engine import scope, task
from holdfast._engine.task import wait
from holdfast._facade import block_grant
from holdfast.errors import ClaimEnded, HoldfastError

if TYPE_CHECKING:
    from collections.abc import Iterator
    from concurrent.futures import Future

    from holdfast._lease.holding import Holding
    from holdfast.held_claim import HeldClaim
    from holdfast.lease import LeaseHolder
    from holdfast.locks import HeldLock

log = logging.getLogger("holdfast")

Method = TypeVar("Method", bound=Callable[..., Any])


class Blocks:
    """The blocks of one lease or claim. Thread-safe."""

    def __init__(self, lease: Holding[Any], held: HeldLock | HeldClaim | None = None) -> None:
        self._lease = lease
        self._held = held
        # One entry at most: `setdefault` lets only one of several threads in.
        self._entered: dict[None, object] = {}

    def enter(self) -> None:
        """Begins the block that ends the lease when it exits.

        Raises:
            LeaseLost: the lease has ended.
            RuntimeError: another block has begun, and would end the lease while this one runs.
        """
        next(self._waiting(None))

    def entrance(self, result: object) -> Callable[[], Any]:
        """Returns :meth:`enter` as a built-in function with this result; see ``uninterrupted``."""
        make = functools.partial(self._waiting, weakref.ref(result))
        # Each call takes a generator. The first one is ready, and the others are for mistakes.
        return map(next, chain([make()], iter(make, None))).__next__

    def _waiting(self, result: Callable[[], object] | None) -> Iterator[object]:
        steps = self._steps(result)
        next(steps)
        return steps

    def _steps(self, result: Callable[[], object] | None) -> Iterator[object]:
        """Waits inside its ``try``. The next step begins the block, and yields the result."""
        own = object()
        try:
            yield None
            self._lease.check()
            if self._entered.setdefault(None, own) is not own:
                raise RuntimeError(
                    f"{self._lease.subject} is already in a `with` block, which frees it at its "
                    "end; to take turns, use client.locks.lock()"
                )
            self._lease.user = threading.get_ident()
            if self._held is not None:
                block_grant.enter(self, self._held)
            entered = None if result is None else result()
        except GeneratorExit:
            raise  # The program uses no block.
        except BaseException:
            # A signal handler may have raised. The block then never exits, so free the lease here.
            if self._entered.setdefault(None, own) is own:
                self.give_up()
            raise
        yield entered

    def leave(self, *, is_failing: bool) -> Future[None]:
        """Ends the lease. The future is done when the cluster has answered.

        With ``is_failing``, nothing is raised.

        Raises:
            LeaseLost: the lease was lost, and the program has not seen that.
        """
        was_live = self.give_up()
        if not was_live and not is_failing:
            self._lease.check_unseen()
        return task.hand_over(lambda: self._left(was_live=was_live, is_failing=is_failing))

    def give_up(self) -> bool:
        """Ends the block and the lease, without waiting. Returns whether that was still live."""
        scope.leave(self)
        return self._lease.give_up()

    async def _left(self, *, was_live: bool, is_failing: bool) -> None:
        try:
            if was_live:
                await self._lease.freed()
        except HoldfastError:
            # A lease has logged it, and the release of a claim goes on.
            if not is_failing:
                raise


def uninterrupted(method: Method) -> Method:
    """Replaces an ``__enter__`` that only calls ``self._enter``, a :meth:`Blocks.entrance`.

    A signal handler can raise as any Python function starts, before its first ``try``, and a lock
    that is already held would stay so. The replacement runs no Python code until it has resumed a
    generator inside its ``try``.
    """
    # The wrapper caches nothing. It is there because it is built in, and binds as a method.
    built_in = functools.lru_cache(maxsize=0)(methodcaller("_enter"))
    return cast("Method", functools.update_wrapper(built_in, method))


class OwningBlocks:
    """The ``owning`` blocks of one lease. Only the loss of the lease makes their end raise."""

    def __init__(self, lease: LeaseHolder) -> None:
        self._lease = lease
        self._owned: set[int] = set()

    async def own(self, changesource_id: int) -> HeldClaim:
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
            return await self._lease.hold_claim(changesource_id)
        except BaseException:
            self._owned.remove(changesource_id)
            raise

    def forgo(self, held: HeldClaim) -> None:
        """Undoes :meth:`own` for a block that never began."""
        self._owned.discard(held.fence.changesource_id)
        self._lease.forgo(held)

    def disown(self, held: HeldClaim, *, is_failing: bool) -> Future[None]:
        """Ends a block; raises as :meth:`Blocks.leave`, but through the future."""
        scope.leave(held)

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
