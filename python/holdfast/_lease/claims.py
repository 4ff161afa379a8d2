"""Takes and gives back the claims of one lease. On the loop's thread only.

Invariants:
- A token is handed out or given back, never both (see ``ledger``).
- The clean-up of a cancelled call waits while another call asks for the change source or its group,
  and spares what any call has got.
- A clean-up or a release goes on until it is answered or the lease ends.
- A handle counts as lost before the release of its grant is sent.
"""

from __future__ import annotations

import contextlib
import logging
from collections import deque
from concurrent.futures import CancelledError, Future
from functools import partial
from typing import TYPE_CHECKING, Any, Callable, TypeVar

from holdfast._engine import loop, task
from holdfast._engine.life import pause
from holdfast._lease.claim_watch import ClaimWatch
from holdfast._lease.groups import Groups
from holdfast._lease.ledger import Ledger
from holdfast._wire import calls
from holdfast._wire import changesources_pb2 as wire
from holdfast.changesources import Answer, ChangeSources, Fence, enrol
from holdfast.errors import (
    BadRequest,
    HoldfastError,
    NotApplied,
    NotFound,
    OutcomeUnknown,
    Refused,
    SessionExpired,
    Unavailable,
)
from holdfast.held_claim import HeldClaim

if TYPE_CHECKING:
    from collections.abc import Awaitable, Coroutine, Iterator

    from holdfast._engine.context import Context
    from holdfast._wire.call import Call, Req
    from holdfast.lease import LeaseHolder

log = logging.getLogger("holdfast")

T = TypeVar("T")

_NO_SOURCE = (NotFound, BadRequest)
"""The refusals of an id that names no change source."""
_BACKGROUND_CALLS_MAX = 128
"""Most concurrent calls of clean-ups: half of a connection's pipeline. A call that finds the
pipeline full needs a separate stream, which costs several times as much."""


class Claims:
    """The claims, waits and clean-ups of a master's lease."""

    def __init__(self, holder: LeaseHolder, context: Context) -> None:
        self.holder = holder
        self.ledger = Ledger()
        self.watch = ClaimWatch(holder, context)
        self._groups = Groups()
        # The change sources with a clean-up, and whether it needs another round.
        self._leaving: dict[int, bool] = {}
        self._running: set[Future[None]] = set()
        self._background_calls = 0
        self._turns: deque[Future[None]] = deque()
        self._forget = enrol(context, self)
        holder.life.lost.waiter().add_done_callback(lambda _: self._end())

    async def await_fence(self, source: int) -> Fence:
        """Waits in the queue, and returns a bare fence."""

        def keep(fence: Fence) -> Fence:
            self.ledger.keep(source, fence.token)
            return fence

        return await self._wait(source, keep, None)

    async def hold(self, source: int, queued: Callable[[], object] | None = None) -> HeldClaim:
        """Waits in the queue, and returns a handle. Calls ``queued`` whenever told to wait."""

        def keep(fence: Fence) -> HeldClaim:
            held = HeldClaim(fence, self.holder)
            self.watch.add(held)
            return held

        return await self._wait(source, keep, queued)

    async def forgo(self, granted: Fence | HeldClaim) -> None:
        """Undoes a call whose result did not reach its caller."""
        if isinstance(granted, HeldClaim):
            self.watch.remove(granted)
            self.leave(granted.fence.changesource_id)
        else:
            self.ledger.forgo(granted.changesource_id, granted.token)
            self.leave(granted.changesource_id)

    def leave(self, source: int) -> None:
        """Starts the clean-up: gives up the place and the grant, unless another call needs them."""
        is_running = source in self._leaving
        self._leaving[source] = True
        if not is_running:
            self._spawn(self._clean_up(source))

    def refuse_unasked(self) -> None:
        """From now on, also gives back what other programs claim in the name of this lease."""
        self.watch.report_unasked(self.leave)

    async def release(self, fence: Fence) -> bool:
        """Ends a grant with all its handles; returns whether it was held."""
        handles = self.watch.held_under(fence.token)
        for held in handles:
            self.watch.remove(held)
            held.give_up()
        try:
            attempt = partial(self._send_release, fence)
            return await task.wait(self._give_back(fence, attempt, (Refused, NotApplied)))
        finally:
            # They are lost even if the release has failed.
            for held in handles:
                self.leave(held.fence.changesource_id)

    def let_go(self, held: HeldClaim) -> Future[bool]:
        """Ends a handle, and its grant unless that has other users. False: it was not held."""
        fence = held.fence
        if not self.watch.remove(held) or self.watch.held_under(fence.token):
            return task.done(True)
        if held.spares_bare and self.ledger.is_kept(fence.token):
            return task.done(True)

        async def attempt() -> bool:
            if held.spares_bare and self.ledger.queued:
                _, group = await self._look(fence.changesource_id)
                if group & self.ledger.queued.keys():
                    return True
            try:
                return await self._send_release(fence)
            except NotFound:
                return False

        return self._give_back(fence, attempt, ())

    async def ask_directly(
        self, context: Context, source: int, call: Call[Req, Answer], request: Req
    ) -> Answer:
        """Makes a low-level request, and records that the program has the token or the place."""
        # Programs repeat a waiter's request to learn its position. The place stays the waiter's.
        is_repeated = self.watch.is_awaited(source)
        with self.ledger.calling(source):
            answer = await self.ledger.ask(context, source, call, request)
            if answer.token:
                self.ledger.keep(source, answer.token)
            elif isinstance(answer, wire.AwaitClaimResponse) and not is_repeated:
                self.ledger.queued[source] = answer.header.revision
            return answer

    @contextlib.contextmanager
    def released_directly(self, fence: Fence) -> Iterator[None]:
        """Surrounds a low-level release, which is not repeated."""
        with self.ledger.undoing(("token", fence.token)):
            for held in self.watch.held_under(fence.token):
                held.is_loss_seen = True
                held.note_ended()
                # The handle is lost even if the release fails.
                self.leave(held.fence.changesource_id)
            yield

    @contextlib.contextmanager
    def stopped_directly(self, source: int) -> Iterator[None]:
        """Surrounds a low-level request to leave a queue, in which other calls may still wait."""
        try:
            yield
            self.ledger.queued.pop(source, None)
        finally:
            self.watch.wake_all()

    async def _wait(
        self, source: int, keep: Callable[[Fence], T], queued: Callable[[], object] | None
    ) -> T:
        holder = self.holder
        request = wire.AwaitClaimRequest(
            namespace=holder.context.namespace, changesource_id=source, lease_id=holder.lease.id
        )
        try:
            with self.ledger.calling(source), self.watch.waiter(source) as waiter:
                while True:
                    waiter.news = task.Signal()
                    token = await self._ask(request)
                    if not token:
                        if queued is not None:
                            queued()
                        self.watch.start()
                        await waiter.news.wait()
                    elif token >= waiter.ended_below:
                        return keep(Fence(source, token))
        except (CancelledError, HoldfastError):
            self.leave(source)
            raise

    async def _ask(self, request: wire.AwaitClaimRequest) -> int:
        """Returns the token, or 0 if the lease waits. A repeated request keeps its place."""
        while True:
            context, source = self.holder.context, request.changesource_id
            try:
                if self.ledger.queued:
                    await self._forget_ended_wait(source)
                return (await self.ledger.ask(context, source, calls.AWAIT_CLAIM, request)).token
            except (Unavailable, NotApplied, OutcomeUnknown, SessionExpired) as error:
                await self._pause_after(error)

    async def _forget_ended_wait(self, source: int) -> None:
        """Keeps a low-level wait whose grant has come and gone from pinning the next grant."""
        context, lease = self.holder.context, self.holder.lease.id
        _, group = await self._look(source)
        request = wire.GetChangeSourceRequest(
            namespace=context.namespace, changesource_id=source, with_line=True
        )
        got = await context.read(calls.GET_CHANGE_SOURCE, request)
        users = [got.changesource.claimant.lease_id, *got.line.lease_ids]
        if lease not in users:
            for one in group & self.ledger.queued.keys():
                if self.ledger.queued[one] <= got.header.revision:
                    del self.ledger.queued[one]

    async def _clean_up(self, source: int) -> None:
        try:
            while self._leaving[source]:
                _, group = await self._insist(lambda: self._look(source))
                if not group:
                    return
                if self.ledger.is_calling(group):
                    while self.ledger.is_calling(group):
                        await self.ledger.changed()
                    continue  # The group may have changed meanwhile.
                self._leaving[source] = False
                if not group & self.ledger.queued.keys():
                    # This write also makes the cluster refuse a late copy of the cancelled request.
                    with self.ledger.undoing(*(("place", one) for one in group)):
                        await self._insist(lambda: self._send_stop(source))
                    await self._release_unused(source)
        except _NO_SOURCE:
            pass  # A change source can be removed only while no lease owns or awaits it.
        finally:
            del self._leaving[source]

    async def _release_unused(self, source: int) -> None:
        token, group = await self._insist(lambda: self._look(source))
        if token is None:
            return
        while self.ledger.is_calling(group) or self.ledger.is_undoing(("token", token)):
            await self.ledger.changed()
        is_used = self.ledger.is_kept(token) or self.watch.held_under(token)
        if not is_used and not group & self.ledger.queued.keys():
            with self.ledger.undoing(("token", token)):
                await self._insist(lambda: self._send_release(Fence(source, token)))

    def _give_back(
        self,
        fence: Fence,
        attempt: Callable[[], Awaitable[bool]],
        final: tuple[type[HoldfastError], ...],
    ) -> Future[bool]:
        """Returns the outcome of the first attempt, and goes on unless its error is ``final``."""
        first: Future[bool] = Future()

        async def give_back() -> None:
            with self.ledger.undoing(("token", fence.token)):
                try:
                    task.settle(first, await attempt())
                except CancelledError:
                    raise
                except Exception as error:
                    if isinstance(error, final) or not isinstance(error, HoldfastError):
                        task.fail(first, error)
                        return
                    summary = f"the release has failed so far, and goes on: {error}"
                    task.fail(first, OutcomeUnknown(summary, header=error.header))
                    with contextlib.suppress(*_NO_SOURCE):
                        await self._insist(attempt)

        self._spawn(give_back())
        return first

    async def _look(self, source: int) -> tuple[int | None, set[int]]:
        """Reads this lease's token for a change source, and the change sources of its grant."""
        sources = ChangeSources(self.holder.context)
        found = await sources.get(source)
        if found is None:
            return None, set()
        return self.watch.token_in(found), await self._groups.members(sources, found)

    async def _send_release(self, fence: Fence) -> bool:
        context, source = self.holder.context, fence.changesource_id
        request = wire.ReleaseRequest(
            namespace=context.namespace, changesource_id=source, token=fence.token
        )
        return (await context.write(calls.RELEASE, request)).released

    async def _send_stop(self, source: int) -> None:
        context = self.holder.context
        request = wire.StopAwaitingRequest(
            namespace=context.namespace, changesource_id=source, lease_id=self.holder.lease.id
        )
        await context.write(calls.STOP_AWAITING, request)

    async def _insist(self, attempt: Callable[[], Awaitable[T]]) -> T:
        """Repeats a call until it is answered. Refusals, as of a credential, may pass too."""
        while True:
            try:
                return await self._in_turn(attempt)
            except _NO_SOURCE:
                raise
            except HoldfastError as error:
                await self._pause_after(error)

    async def _in_turn(self, attempt: Callable[[], Awaitable[T]]) -> T:
        # No turn is lost to a cancelled waiter: the end of the lease cancels them all.
        while self._background_calls >= _BACKGROUND_CALLS_MAX:
            self._turns.append(Future())
            await task.wait(self._turns[-1])
        self._background_calls += 1
        try:
            return await attempt()
        finally:
            self._background_calls -= 1
            if self._turns:
                loop.here().call_soon(partial(task.settle, self._turns.popleft(), None))

    async def _pause_after(self, error: HoldfastError) -> None:
        log.debug("%s asks again: %s", self.holder.subject, error)
        await task.sleep(pause(self.holder.lease.ttl))

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Runs a coroutine for as long as the lease is live."""
        if not self.holder.is_live:
            work.close()
            return
        running = task.spawn(work)
        self._running.add(running)
        running.add_done_callback(self._running.discard)
        if not self.holder.is_live:
            running.cancel()

    def _end(self) -> None:
        self._forget()
        self.watch.end()
        for running in list(self._running):
            running.cancel()
