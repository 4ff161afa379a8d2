"""What this master owns in the cluster: its lease, its claims and its places in queues.

The lease is opened under the master's name and renewed by a thread of the client library. When it
is lost, all its claims are lost with it, and the master opens a new lease. Under a lease, the
master queues for each change source that it wants, and the cluster notifies it when its turn comes.
There is no polling.

Invariants:

- When a claim is lost, it is revoked before anything else happens.
- A claim that is no longer wanted is released at once.
- When the cluster is replaced, the lease is lost, and the master starts over in the new cluster.
- A watch event may be older than the response to a call, so it counts only if its revision is
  higher than the token held.

Everything runs on the reactor's thread and does not block.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Any, Callable, Protocol

from twisted.internet import defer, task

from holdfast.buildbot.core.claim import Claim
from holdfast.buildbot.core.cluster import RETRY_S
from holdfast.buildbot.core.notes import note, note_failure
from holdfast.buildbot.core.timers import steady
from holdfast.errors import (
    AccessDenied,
    HoldfastError,
    LeaseHeld,
    LeaseLost,
    NotFound,
    OtherCluster,
    Refused,
)

if TYPE_CHECKING:
    from collections.abc import Coroutine

    from holdfast.buildbot.core.cluster import Cluster, SourceChange
    from holdfast.changesources import Fence
    from holdfast.lease import LeaseHolder, Loss

REFUSED_S = 5.0
"""Pause after a refused call, in seconds. The refusal lasts until an operator intervenes."""


class Owner(Protocol):
    """Is notified when this master gains or loses a change source."""

    def granted(self, source: str) -> None:
        """This master now owns a change source."""

    def lost(self, source: str) -> None:
        """This master no longer owns a change source."""


class _Wish:
    """A change source that this master wants, with its claim if there is one."""

    def __init__(self, source: str) -> None:
        self.source = source
        self.source_id: int | None = None
        self.claim: Claim | None = None
        self.answered: defer.Deferred[None] | None = None
        """Fires with the cluster's first answer, if a caller waits for it."""

    def answer(self) -> None:
        if self.answered is not None and not self.answered.called:
            self.answered.callback(None)
        self.answered = None


class Ownership:
    """The lease of one master, and the claims under it.

    Args:
        cluster: the cluster that holds them.
        owner: is notified when a claim is granted or lost.
    """

    def __init__(self, cluster: Cluster, owner: Owner) -> None:
        self._cluster = cluster
        self._name = cluster.master_name
        self._owner = owner
        self._wishes: dict[str, _Wish] = {}
        self._lease: LeaseHolder | None = None
        self._is_watching = False
        self._running: list[defer.Deferred[None]] = []
        self._first_answer: defer.Deferred[None] | None = defer.Deferred()
        self._held_by: str | None = None
        self._is_in_trouble = False
        self._denials: set[str] = set()
        self._described: object = None
        self._is_leaving = False
        self._may_hold: defer.Deferred[None] | None = defer.Deferred()
        """Fires when the suspension ends; None if not suspended."""

    @property
    def lease(self) -> LeaseHolder | None:
        """The lease, if it is live."""
        lease = self._lease
        return lease if lease is not None and lease.is_live else None

    @property
    def is_away(self) -> bool:
        """Whether the cluster is failing to answer lease requests."""
        is_unanswered = self._first_answer is not None or self._is_in_trouble
        return self._may_hold is None and self.lease is None and is_unanswered

    def start(self) -> None:
        """Starts watching the cluster. Holds a lease only after :meth:`resume`."""
        for run in (self._hold, self._watch):
            running = defer.Deferred.fromCoroutine(self._for_ever(run))
            note_failure(running, "holding a lease and watching")
            self._running.append(running)

    async def settled(self, seconds: float) -> None:
        """Waits up to ``seconds`` for the first response to a lease request."""
        first = self._first_answer
        if first is not None:
            await _at_most(seconds, _shared(first), self._cluster.reactor)

    def leave(self) -> None:
        """Prepares to end the lease, so that queues are not left one by one."""
        self._is_leaving = True

    def resume(self) -> None:
        """Lets the master hold a lease."""
        self._is_leaving = False
        may_hold, self._may_hold = self._may_hold, None
        if may_hold is not None:
            may_hold.callback(None)

    async def suspend(self) -> None:
        """Ends the lease and all claims, and opens no new lease until :meth:`resume`."""
        if self._may_hold is None:
            self._may_hold = defer.Deferred()
        await self._end_lease(self._lease)

    async def stop(self) -> None:
        """Releases everything. Call it after all change sources have stopped."""
        lease, self._lease = self._lease, None
        for running in self._running:
            running.cancel()
        self._wishes.clear()
        await self._end_lease(lease)

    async def _end_lease(self, lease: LeaseHolder | None) -> None:
        if lease is not None and lease.is_live:
            try:
                await self._cluster.close_lease(lease)
            except (HoldfastError, defer.TimeoutError) as error:
                note(f"the lease was not closed, and will expire: {error}")

    def abandon_lease(self) -> None:
        """Ends the lease and all claims. Blocks; may be called from any thread."""
        lease = self._lease
        if lease is not None and lease.is_live:
            # The lease ends locally in any case. If this call fails, it expires in the cluster.
            with contextlib.suppress(HoldfastError):
                self._cluster.abandon(lease)

    async def describe(self, status: dict[str, Any]) -> None:
        """Stores this master's status for operators, if it or the lease has changed."""
        lease = self.lease
        if lease is not None and (lease, status) != self._described:
            try:
                await self._cluster.describe(status)
                self._described = (lease, status)
            except HoldfastError as error:
                note(f"this master's status is not stored yet: {error}")

    def claim_of(self, source: str) -> Claim | None:
        """The claim on a change source, if it is live."""
        wish = self._wishes.get(source)
        claim = wish.claim if wish is not None else None
        return claim if claim is not None and claim.is_live() else None

    def claims(self) -> list[Claim]:
        """All live claims."""
        found = (self.claim_of(source) for source in list(self._wishes))
        return [claim for claim in found if claim is not None]

    async def claim(self, source: str, seconds: float) -> bool:
        """Claims a change source; returns whether this master owns it.

        If not, or if the cluster does not answer within ``seconds``, the master queues for it, and
        :meth:`Owner.granted` reports the claim later.
        """
        wish = self._wishes.get(source)
        if wish is None or (wish.claim is not None and not wish.claim.is_live()):
            wish = self._wishes[source] = _Wish(source)
            if seconds > 0 and self.lease is not None and self._is_watching:
                wish.answered = defer.Deferred()
                answered = wish.answered
                self._join(wish)
                await _at_most(seconds, answered, self._cluster.reactor)
                wish.answered = None
            else:
                self._join(wish)
        return self.claim_of(source) is not None

    async def withdraw(self, source: str) -> None:
        """Releases a change source, or leaves its queue."""
        wish = self._wishes.pop(source, None)
        lease = self.lease
        if wish is not None and wish.claim is not None:
            wish.claim.revoke()
        if wish is None or wish.source_id is None or lease is None:
            return
        try:
            if wish.claim is not None:
                await self._cluster.release(wish.claim.fence)
            elif not self._is_leaving:
                await self._cluster.stop_awaiting(lease, wish.source_id)
        except HoldfastError as error:
            note(f"{source!r} is not released yet: {error}")
            if wish.claim is not None:
                self._give_back(source, wish.claim.fence, lease)

    async def _for_ever(self, run: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Restarts a loop after an unexpected error."""
        while True:
            try:
                await run()
            except defer.CancelledError:
                raise
            except Exception as error:
                note_failure(defer.fail(error), "holding a lease and watching")
            await task.deferLater(steady(self._cluster.reactor), REFUSED_S)

    async def _hold(self) -> None:
        while True:
            if self._may_hold is not None:
                await _shared(self._may_hold)
            pause = RETRY_S
            try:
                lease = await self._cluster.open_lease()
            except LeaseHeld as error:
                # The cluster answers, so state is not taken from the copies.
                self._is_in_trouble = False
                await self._report_rival(error)
                pause += error.held_by.remaining
            except AccessDenied as error:
                self._note_denial(error)
                pause = REFUSED_S
            except Refused as error:
                note(f"no lease for {self._name!r}: {error}")
                pause = REFUSED_S
            except HoldfastError as error:
                self._note_trouble(f"the cluster cannot be reached, retrying: {error}")
            else:
                self._held_by = None
                self._is_in_trouble = False
                if self._may_hold is not None:
                    await self._end_lease(lease)
                    continue
                self._granted(lease)
                self._lost(lease, await self._cluster.lost(lease))
                continue
            self._answer_first()
            await task.deferLater(steady(self._cluster.reactor), pause)

    def _note_trouble(self, text: str) -> None:
        """Logs a problem only once until the master has a lease again."""
        if not self._is_in_trouble:
            self._is_in_trouble = True
            note(text)

    def _note_denial(self, error: AccessDenied) -> None:
        """Logs each reason only once until the master has a lease and a watch again."""
        self._is_in_trouble = True
        if error.reason not in self._denials:
            self._denials.add(error.reason)
            note(f"no access to the cluster ({error.reason}), retrying: {error}")

    async def _report_rival(self, error: LeaseHeld) -> None:
        """Logs once which other installation uses the master's name."""
        try:
            rival = await self._cluster.who_is_it()
        except HoldfastError:
            rival = "not known"
        if self._held_by != rival:
            self._held_by = rival
            note(
                f"refused: a second master under the name {self._name!r}. The first one "
                f"is {rival} (lease {error.held_by.lease_id}). This one owns no change source "
                "while the first one runs; set a different master_name"
            )

    def _granted(self, lease: LeaseHolder) -> None:
        self._lease = lease
        note(f"lease {lease.lease.id} as master {self._name!r}")
        introducing = defer.Deferred.fromCoroutine(self._cluster.introduce())
        note_failure(introducing, "telling who this is")
        self._ready()

    def _lost(self, lease: LeaseHolder, loss: Loss | None) -> None:
        if self._lease is lease:
            self._lease = None
        note(f"lease {lease.lease.id} is over: {loss.value if loss else 'unknown'}")
        for wish in list(self._wishes.values()):
            if wish.claim is None:
                # The next lease may be in another cluster.
                wish.source_id = None
            elif wish.claim.lease is lease:
                self._drop(wish)

    def _drop(self, wish: _Wish) -> None:
        """Ends a claim. Buildbot claims again when it has stopped the change source."""
        if wish.claim is not None:
            wish.claim.revoke()
        if self._wishes.get(wish.source) is wish:
            del self._wishes[wish.source]
        note(f"{wish.source!r} is not owned by this master any more")
        self._owner.lost(wish.source)

    def _answer_first(self) -> None:
        first, self._first_answer = self._first_answer, None
        if first is not None:
            first.callback(None)

    def _ready(self) -> None:
        """Queues for all change sources, once the master has a lease and a watch."""
        if self.lease is None or not self._is_watching:
            return
        self._answer_first()
        self._denials.clear()
        for wish in list(self._wishes.values()):
            if wish.claim is None:
                self._join(wish)

    def _join(self, wish: _Wish) -> None:
        lease = self.lease
        # Without a watch the master would not learn of the claim.
        if lease is not None and self._is_watching:
            joining = defer.Deferred.fromCoroutine(self._wait_in_queue(wish, lease))
            note_failure(joining, f"waiting for {wish.source!r}")

    async def _wait_in_queue(self, wish: _Wish, lease: LeaseHolder) -> None:
        while self._wishes.get(wish.source) is wish and wish.claim is None and lease.is_live:
            pause = RETRY_S
            try:
                if wish.source_id is None:
                    wish.source_id = await self._cluster.find_source_id(wish.source)
                fence = await self._cluster.await_claim(lease, wish.source_id)
            except LeaseLost:
                return
            except (NotFound, OtherCluster):
                # The change source was removed, or its cluster has been replaced.
                wish.source_id = None
            except Refused as error:
                note(f"no place in the queue for {wish.source!r}: {error}")
                pause = REFUSED_S
            except HoldfastError as error:
                note(f"not in the queue for {wish.source!r} yet, retrying: {error}")
            else:
                if fence is not None:
                    self._owns(wish.source, fence, lease)
                wish.answer()
                return
            await task.deferLater(steady(self._cluster.reactor), pause)

    def _owns(self, source: str, fence: Fence, lease: LeaseHolder) -> None:
        """Handles a change source that was granted to this lease."""
        wish = self._wishes.get(source)
        if wish is None:
            self._give_back(source, fence, lease)
            return
        if wish.claim is not None and wish.claim.fence.token >= fence.token:
            return
        wish.source_id = fence.changesource_id
        wish.claim = Claim(source, fence, lease)
        note(f"{source!r} is owned by this master, fence {fence.token}")
        if wish.answered is not None:
            wish.answer()
        else:
            self._owner.granted(source)

    def _give_back(self, source: str, fence: Fence, lease: LeaseHolder) -> None:
        """Releases a claim in the background. Retries until the claim ends or is wanted again."""

        async def give_back() -> None:
            while source not in self._wishes and self.lease is lease:
                try:
                    await self._cluster.release(fence)
                except HoldfastError as error:
                    pause = REFUSED_S if isinstance(error, Refused) else RETRY_S
                    note(f"{source!r} is not released yet, retrying: {error}")
                    await task.deferLater(steady(self._cluster.reactor), pause)
                else:
                    return

        note_failure(defer.Deferred.fromCoroutine(give_back()), f"giving back {source!r}")

    async def _watch(self) -> None:
        """Watches change sources for as long as the plug-in runs."""
        while True:
            pause = RETRY_S
            try:
                async for event in self._cluster.source_changes(self._now_watching):
                    self._seen(event)
            except AccessDenied as error:
                self._note_denial(error)
                pause = REFUSED_S
            except HoldfastError as error:
                self._note_trouble(f"the watch has ended, opening another one: {error}")
            finally:
                self._is_watching = False
            await task.deferLater(steady(self._cluster.reactor), pause)

    def _now_watching(self) -> None:
        self._is_watching = True
        self._ready()

    def _seen(self, change: SourceChange) -> None:
        lease = self.lease
        wish = self._wishes.get(change.source)
        if wish is not None and wish.claim is not None:
            # Ignore events that are older than the claim.
            held = wish.claim.fence.token
            if change.revision > held and change.fence.token != held:
                self._drop(wish)
        elif (
            lease is not None
            and change.master_id == lease.lease.master_id
            # A claim that is newer than the lease belongs to the lease.
            and change.fence.token > lease.lease.id
        ):
            self._owns(change.source, change.fence, lease)


async def _at_most(seconds: float, deferred: defer.Deferred[None], reactor: Any) -> None:
    """Waits up to ``seconds`` for a Deferred."""
    deferred.addTimeout(seconds, steady(reactor))
    try:
        await deferred
    except defer.TimeoutError:
        return


def _shared(deferred: defer.Deferred[None]) -> defer.Deferred[None]:
    """Returns a Deferred that fires with the given one but can be cancelled separately."""
    other: defer.Deferred[None] = defer.Deferred()

    def fire(_result: None) -> None:
        if not other.called:
            other.callback(None)

    deferred.addCallback(fire)
    return other
