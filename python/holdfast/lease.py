"""A lease that renews itself, and reports its loss in time.

When a master's lease expires by the cluster's clock, its change sources go to another master. The
holder must have stopped by then, even if it was partitioned, suspended or stopped by a signal. So
it times the lease itself, with an earlier deadline:
- It counts on CLOCK_BOOTTIME, from *before the first transmission* of the last successful renewal.
- It subtracts a margin of 1 % plus 10 ms for clock drift.
- With a grace, it also counts from the last answer on its connection (``attach``).

Invariants:
- Once the clock reaches that deadline, the lease is lost for good. Callers, renewals and reply
  handlers all check the clock first, so a late reply cannot revive it.
- No renewal is sent for a lease that was reported lost.
- :attr:`LeaseHolder.is_live` is exact. Callbacks rely on a timer that checks the clock at least
  every 100 ms, but stops during suspend and may be late on a busy machine. So check the lease
  before any action that needs it.
- A lease belongs to one process. In a forked child it counts as lost.
- A lease belongs to one cluster. It is lost when the client switches to another.
- A lease is marked lost before the cluster is asked to end it. That request then continues even if
  a caller is interrupted or cancelled.
"""

from __future__ import annotations

import logging
import math
import os
import threading
from concurrent.futures import CancelledError
from dataclasses import replace
from typing import TYPE_CHECKING, TypeVar

from holdfast._engine import arguments, boottime, task
from holdfast._engine.deadline import TICK, Deadline
from holdfast._engine.life import RENEWAL_MIN, Life, Loss, counted, pause
from holdfast._engine.task import wait
from holdfast._lease import attach
from holdfast._lease import keeper as _keeper
from holdfast._lease.attach import Renewals, Span
from holdfast._lease.claims import Claims
from holdfast._lease.holding import Holding
from holdfast._wire import calls, common_pb2, masters_pb2
from holdfast.changesources import ChangeSources, Fence, LockFence
from holdfast.errors import (
    Applied,
    HoldfastError,
    LeaseLost,
    OtherCluster,
    OutcomeUnknown,
    Reason,
    Refused,
    SessionExpired,
    StaleFence,
)
from holdfast.masters import Lease, Masters
from holdfast.state import State, Written

if TYPE_CHECKING:
    from collections.abc import Coroutine
    from concurrent.futures import Future
    from typing import Any, Callable

    from holdfast._engine.context import Context
    from holdfast.held_claim import HeldClaim
    from holdfast.instance import Instance

__all__ = ["LeaseHolder", "Loss"]

log = logging.getLogger("holdfast")

_TTL_MIN = 0.5
"""Shortest ttl that the cluster grants, in seconds. A request for a shorter one gets this long to
be refused."""
T = TypeVar("T")
Self = TypeVar("Self", bound="LeaseHolder")


@arguments.explained
class LeaseHolder(Holding[int]):
    """A live lease, of a master or for a lock.

    A thread of this package renews it after every third of its ttl. The operations are coroutines.
    A lease of a client ends when that client is closed, and when the program exits.
    """

    _NOTHING = 0
    claims: Claims
    """Its change sources. Only the lease of a master has this."""

    def __init__(
        self,
        context: Context,
        renewer: Context,
        lease: Lease,
        grace: float,
        life: Life,
    ) -> None:
        super().__init__(life, f"lease {lease.id}")
        self._context = context
        self.renewer = renewer
        """The same cluster, with a separate session for leases, so that renewals never queue behind
        the program's writes."""
        self.lease = lease
        self.grace = grace
        """In seconds; 0.0 for no grace."""
        self.instance: Instance | None = None
        """The master's instance. It stays locked while the lease is held: another process with the
        secret could end this lease, and this holder would not notice until its next renewal."""
        self._span = Span.FULL
        self._asked: task.Signal[bool] = task.Signal()
        self.renewals = Renewals()
        """The renewals that succeeded."""
        self.failure: HoldfastError | None = None
        """Why the last renewal has failed, if it has."""
        self.failed_since: float | None = None
        """The last sign of work on CLOCK_BOOTTIME, if a master's work has failed."""
        self.fence: LockFence | None = None
        """The lock that is the only purpose of this lease. Each renewal asks if it still has it."""
        self._is_released = False
        self.is_released_here = False
        """Whether the holder's own client has asked to release :attr:`fence`."""
        self._pid = os.getpid()
        # Whether an abandoned renewal for the grace may still be applied.
        self._may_shrink = False
        self._period = math.inf
        # When the lease was asked for; None once its renewals have started.
        self._began: float | None = None
        self._freeing: Future[int] | None = None
        self._forget: Callable[[], None] = lambda: None

    @classmethod
    async def open(
        cls,
        context: Context,
        name: str,
        instance: Instance,
        ttl: float,
        grace: float,
        *,
        ends_with_client: bool = False,
    ) -> LeaseHolder:
        """Opens a lease and keeps it alive; see ``Masters.open_lease``.

        Retries within the timeout of a call if an answer arrives too late to be useful. With a
        grace, the lease ends early if this process dies or loses its connection: within the grace
        after a node has noticed it, instead of after the ttl. In return, a holder that reaches no
        node or no leader for almost as long as the grace treats its lease as lost. So choose a
        grace well above the length of an election and of short network failures.

        With ``ends_with_client``, closing the client and the exit of the program end the lease.

        Raises:
            LeaseHeld: another instance holds a live lease for that name.
            BadRequest: a number is out of range.
            NotApplied: no lease was granted in time.
            OutcomeUnknown: a lease may have been granted; it then expires.
        """

        def ask(context: Context) -> Coroutine[Any, Any, Lease]:
            return Masters(context).open_lease(name, instance, ttl, grace=grace)

        holder = await cls.open_with(context, ask, ttl, grace, ends_with_client=ends_with_client)
        holder.instance = instance
        return holder

    @classmethod
    async def open_with(
        cls: type[Self],
        context: Context,
        ask: Callable[[Context], Coroutine[Any, Any, Lease]],
        ttl: float,
        grace: float = 0.0,
        *,
        ends_with_client: bool = False,
        within: float = math.inf,
    ) -> Self:
        """As :meth:`open`, for the lease that ``ask`` opens, in at most ``within`` seconds."""
        own = replace(context, engine=context.engine.for_leases)
        deadline = context.at_most(within).deadline()
        unanswered: OutcomeUnknown | None = None
        while True:
            try:
                holder = await cls._try_to_open(context, own, deadline, ask, ttl, grace)
                if holder is not None:
                    if ends_with_client:
                        holder.end_with_client()
                    return holder
                error: HoldfastError = OutcomeUnknown("a lease was granted too late to be useful")
            except Refused as refused:
                if not isinstance(refused, (OtherCluster, SessionExpired)):
                    raise
                error = refused
            except HoldfastError as failure:
                error = failure
            if isinstance(error, OutcomeUnknown):
                unanswered = error
            if deadline.has_passed():
                raise unanswered or error
            await task.sleep(min(deadline.remaining(), pause(ttl)))

    @classmethod
    async def _try_to_open(
        cls: type[Self],
        context: Context,
        own: Context,
        deadline: Deadline,
        ask: Callable[[Context], Coroutine[Any, Any, Lease]],
        ttl: float,
        grace: float,
    ) -> Self | None:
        # Get the session first, so that opening it does not use up the ttl.
        session = await own.engine.runtime.sessions.current(deadline)
        context, own = context.of(session.cluster), own.of(session.cluster)
        began = boottime.now()
        # A later answer would be useless.
        lease = await ask(own.at_most(min(deadline.remaining(), max(ttl, _TTL_MIN))))
        life = Life(began + counted(min(lease.ttl, ttl)))
        if life.loss() is not None:
            return None
        holder = cls(context, own, lease, grace, life)
        holder._start(began)
        return holder

    @property
    def is_live(self) -> bool:
        """Whether the lease is still held. Only reads the clock and never waits."""
        renewer = self.renewer
        if self.life.loss() is None and renewer.engine.runtime.is_other_cluster(renewer.cluster):
            self.life.end(Loss.ENDED)
        return self.life.loss() is None

    @property
    def context(self) -> Context:
        """The client, with its timeout capped at the lease's remaining time."""
        return self._context.at_most(self.life.remaining())

    async def claim(self, changesource_id: int) -> Fence:
        """Claims a change source. Repeating the claim returns the same token.

        Cancelling undoes the call, as with :meth:`await_claim`. After ``OutcomeUnknown`` the lease
        may own the change source; claim it again to find out.

        Raises:
            AlreadyClaimed: another lease or master owns it.
            LeaseLost: the lease is lost before or during the call.
        """
        sources = ChangeSources(self.context)
        try:
            return await self.guard(sources.claim(self.lease.id, changesource_id))
        except CancelledError:
            self.claims.leave(changesource_id)
            raise

    async def await_claim(self, changesource_id: int) -> Fence:
        """Waits in the queue for a change source, first come, first served, and claims it.

        Waits as long as the lease is live, even while no node can be reached or the cluster has no
        leader. Cancelling leaves the queue, and releases the change source if it was granted at the
        same moment, unless another call of this client has it or waits for it under this lease.

        Nothing tells the caller when an operator moves the change source; see :meth:`hold_claim`.

        Raises:
            LeaseLost: the lease is lost before or during the call.
            NotFound: the change source does not exist.
            LimitReached: the queue is full, or the lease waits in too many queues.
        """
        return await self.guard(self.claims.await_fence(changesource_id))

    async def hold_claim(self, changesource_id: int) -> HeldClaim:
        """As :meth:`await_claim`, but returns a handle that reports the loss of the claim.

        Raises:
            LeaseLost: the lease is lost before or during the call.
            NotFound: the change source does not exist.
            LimitReached: the queue is full, or the lease waits in too many queues.
        """
        return await self.guard(self.claims.hold(changesource_id))

    def forgo(self, granted: Fence | HeldClaim) -> None:
        """Undoes a claim that did not reach its caller, in the background."""
        task.spawn(lambda: self.claims.forgo(granted))

    async def release(self, fence: Fence) -> bool:
        """Releases a claim if it is still held under this token; returns whether it was.

        This also ends the handles of the claim. Cancelling does not stop the release.

        Raises:
            LeaseLost: the lease is lost before or during the call.
            NotApplied: it reached no node; repeat it.
            OutcomeUnknown: no node answered; the release goes on until the lease ends.
        """
        return await self.guard(self.claims.release(fence))

    async def set_fenced(self, object_id: int, name: str, value: bytes, fence: Fence) -> Written:
        """Overwrites a value under a fence; see ``State.set``.

        Raises:
            StaleFence: the claim has ended.
            LeaseLost: the lease is lost before or during the call.
        """
        state = State(self.context)
        return await self.guard(state.set(object_id, name, value, fence=fence))

    def close(self) -> Coroutine[Any, Any, int]:
        """Ends the lease and releases all its claims at once; returns the number of claims.

        Stop everything that depends on them first: the lease counts as lost as soon as this is
        called.

        Raises:
            LeaseLost: it was already lost.
            OutcomeUnknown: no node answered; the lease then expires by itself.
        """
        return self.closing()()

    async def freed(self) -> int:
        """Waits for the cluster to free a closed lease. Returns and raises as :meth:`close`."""
        return await wait(task.follow(self._start_freeing()))

    def end_with_client(self) -> None:
        """Lets closing the client and the exit end the lease, after all that they end so far."""
        self._forget()
        self._forget = self._context.engine.at_close(self._end, self._context.namespace)

    def note_released(self) -> None:
        """Records that a program has released :attr:`fence`. The lease is left to expire."""
        self._is_released = True
        self.life.end(Loss.ENDED)

    def renew_every(self, seconds: float) -> None:
        """Renews now and then at least this often, so that more of the ttl always remains."""
        self._period = seconds
        self._asked.tell(True)

    def renew_for(self, span: Span) -> None:
        """Sets the span of future renewals, and renews at once if it changed."""
        if self._span != span:
            self._span = span
            self._asked.tell(True)

    def _start(self, began: float) -> None:
        self._began = began
        self.life.lost.waiter().add_done_callback(lambda told: self._note_end(told.result()))
        if self.lease.master_id:
            self.claims = Claims(self, self._context)
        _keeper.keep(self._look)
        self._look()
        if self.grace:
            task.spawn(attach.keep(self))

    def _look(self) -> float | None:
        """Checks the clock. Starts renewals lazily, because most locks never need one."""
        if not self.is_live:
            return None
        began = self._began
        if began is not None:
            is_due = boottime.now() + 2 * _keeper.LOOK >= began + self.lease.ttl / 3
            if is_due or self.grace or self._asked.told:
                self._began = None
                task.spawn(self._renew_on(began))
        return self.life.remaining()

    def _note_end(self, loss: Loss) -> None:
        if loss == Loss.CLOSED:
            self._start_freeing()
        else:
            log.warning("%s", self.ending())
            self._forget()

    async def _end(self, is_exit: bool) -> None:
        """Ends the lease because its client is closed, or the program exits."""
        if is_exit and self.is_live:
            daemons = set(threading.enumerate()) - {threading.main_thread()}
            if self.user is not None and self.user in (one.ident for one in daemons):
                return  # A daemon thread runs until the process ends, so let the lease expire.
            self._note_exit()
        self.life.end(Loss.CLOSED)
        if self.life.loss() == Loss.CLOSED:
            await task.first(self._start_freeing())

    def _start_freeing(self) -> Future[int]:
        if self._freeing is None:
            # Defer this: the garbage collector may end a block in the middle of other work.
            self._freeing = task.hand_over(self._free())
        return self._freeing

    async def _free(self) -> int:
        try:
            closed = await self._close(self.renewer.at_most(self.lease.ttl))
        except LeaseLost as error:
            message = f"{self.subject} is lost: the cluster ended it before its holder did"
            log.warning("%s", message)
            raise LeaseLost(error.reason, message, error.fields, error.header) from None
        except HoldfastError as error:
            log.warning("cannot free %s; it expires with its ttl: %s", self.subject, error)
            raise
        finally:
            self._forget()
        if closed.fence_released and not self.is_released_here:
            self.note_released()
            log.warning("%s", self.ending())
            raise self._lost(Applied.NO)
        self.is_freed |= self.is_given_up
        return closed.freed

    async def _close(self, context: Context) -> masters_pb2.CloseLeaseResponse:
        return await context.write(calls.CLOSE_LEASE, self.close_request())

    def close_request(self) -> masters_pb2.CloseLeaseRequest:
        """The request that ends the lease, and tells the cluster if its work has failed."""
        since = self.failed_since
        return masters_pb2.CloseLeaseRequest(
            namespace=self.renewer.namespace,
            lease_id=self.lease.id,
            fence=self._wire_fence(),
            idle_ms=None if since is None else max(0, int((boottime.now() - since) * 1000)),
        )

    def _wire_fence(self) -> common_pb2.Fence | None:
        fence = self.fence
        return None if fence is None else common_pb2.Fence(lock=fence.lock, token=fence.token)

    async def _renew_on(self, began: float) -> None:
        """Renews the lease until it is lost."""
        pausing = self.lease.ttl / 3
        while await self._pause_until(began + pausing):
            began = boottime.now()
            asked, span = self._begin_renewal()
            renewing = task.start(self._renew(span))
            told = asked.waiter()
            await task.first(renewing, told)
            asked.forget(told)
            if not renewing.done():
                # The renewal in flight is for the wrong span. The next answer supersedes it.
                renewing.cancel()
                pausing = 0.0
                continue
            try:
                ttl = renewing.result()
            except HoldfastError as error:
                self.failure = error
                log.warning("cannot renew lease %d; retrying: %s", self.lease.id, error)
                pausing = boottime.now() - began + pause(self._lasts(span))
                continue
            if ttl is None:
                return
            self.failure = None
            pausing = min(ttl / 3, self._period)

    def _begin_renewal(self) -> tuple[task.Signal[bool], Span]:
        # `renew_for` uses the opposite order, so its request is either seen here or fires the new
        # signal.
        if self._asked.told:
            self._asked = task.Signal()
        return self._asked, self._span

    async def _pause_until(self, moment: float) -> bool:
        """Waits until a moment on CLOCK_BOOTTIME, or until a renewal is requested.

        Returns whether the lease is live.
        """
        while self.is_live and not self._asked.told:
            left = moment - boottime.now()
            if left <= 0:
                break
            await task.any_of(self.life.lost, self._asked, seconds=min(left, TICK))
        return self.is_live

    async def _renew(self, span: Span) -> float | None:
        """Renews the lease, counting from before the request. Returns the ttl in seconds.

        Returns None if the lease was lost before the answer arrived.
        """
        began = boottime.now()
        lasts = self._lasts(span)
        if span == Span.GRACE and not self.life.shorten(began + counted(lasts)):
            return None
        renewer = self.renewer.at_most(self.life.remaining() - RENEWAL_MIN)
        request = masters_pb2.KeepAliveRequest(
            namespace=renewer.namespace,
            lease_id=self.lease.id,
            within_grace=span == Span.GRACE,
            fence=self._wire_fence(),
        )
        # A renewal waits for no other write, so an abandoned one for the grace may follow it.
        may_be_undercut = self._may_shrink and not renewer.engine.runtime.sessions.is_in_order
        self._may_shrink |= span == Span.GRACE
        try:
            kept = await renewer.write(calls.KEEP_ALIVE, request)
        except LeaseLost:
            # `end` checks the clock first, so a late reply is ignored.
            self.life.end(Loss.ENDED)
            return None
        except HoldfastError:
            if not self.is_live:
                return None
            raise
        if kept.fence_released:
            self.note_released()
        self._may_shrink = may_be_undercut
        ttl = min(kept.ttl_ms / 1000, self.grace if may_be_undercut else lasts)
        if not self.life.extend(began + counted(ttl)):
            return None
        self.renewals.note(kept.renewal)
        return ttl

    def _lasts(self, span: Span) -> float:
        """How long the lease lasts after a renewal of this kind, in seconds."""
        return self.lease.ttl if span == Span.FULL else self.grace

    async def guard(self, call: Coroutine[Any, Any, T]) -> T:
        """Makes a call that is useful only while the lease is live."""
        if not self.is_live:
            call.close()
            raise self._lost(Applied.NO)
        calling = task.start(call)
        lost = self.life.lost.waiter()
        try:
            await task.first(calling, lost)
        finally:
            self.life.lost.forget(lost)
            calling.cancel()
        if not calling.done() or calling.cancelled():
            raise self._lost(Applied.UNKNOWN)
        error = calling.exception()
        # A refused fence may be that of a block around the call, under another lease.
        if isinstance(error, LeaseLost) and not isinstance(error, StaleFence):
            self.life.end(Loss.ENDED)
        if not self.is_live:
            raise self._lost(error.applied if isinstance(error, HoldfastError) else Applied.UNKNOWN)
        return calling.result()

    def _lost(self, applied: Applied) -> LeaseLost:
        self.is_loss_seen = True
        fields = {"lease": str(self.lease.id)}
        return LeaseLost(Reason.LEASE_LOST, self.ending(), fields, applied=applied)

    def ending(self) -> str:
        """A message that says how the lease ended."""
        loss = self.life.loss()
        if self._pid != os.getpid():
            why = "it belongs to the parent of this process"
        elif self._is_released:
            why = "a program has released it by its fence"
        elif loss == Loss.EXPIRED:
            why = "it was not renewed in time; the process was held up, or reached no leader"
        elif loss == Loss.ENDED:
            why = "the cluster has ended it"
        elif self.is_given_up:
            why = "this program has released it, and must ask for it again"
        else:
            why = "its client was closed"
        return f"{self.subject} is lost: {why}"
