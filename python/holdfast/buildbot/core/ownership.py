"""What this master owns in the cluster: its lease, its claims and its places in queues.

The lease is opened under the master's name and renewed by a thread of the client library. When it
is lost, all its claims are lost with it, and the master opens a new lease. Under a lease, the
master queues for each change source that it wants. The client library reports each grant and loss.

Invariants:

- A lost claim is dead before its owner is notified.
- A claim that is no longer wanted is released at once.
- When the cluster is replaced, the lease is lost, and the master starts over in the new cluster.

Everything runs on the reactor's thread and does not block.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Any, Protocol

from twisted.internet import defer, task

from holdfast.buildbot.core.claim import Claim
from holdfast.buildbot.core.cluster import RETRY_S
from holdfast.buildbot.core.loops import spawn
from holdfast.buildbot.core.notes import note, note_failure
from holdfast.buildbot.core.outage import is_outage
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
    from holdfast.buildbot.core.cluster import Cluster
    from holdfast.held_claim import HeldClaim
    from holdfast.lease import LeaseHolder, Loss

REFUSED_S = 5.0
"""Pause after a refused call, in seconds. The refusal lasts until an operator intervenes."""


class Owner(Protocol):
    """Is notified when this master gains or loses a change source."""

    def granted(self, source: str) -> None:
        """This master now owns a change source."""

    def lost(self, source: str) -> None:
        """This master no longer owns a change source."""


class Names(Protocol):
    """Says under which name a change source is claimed. An outage causes a retry."""

    async def choose(self, source: str) -> str:
        """Returns the name for which to queue."""

    async def confirm(self, source: str) -> bool:
        """Prepares the use of a granted claim; returns False if it is no longer the right one."""


class _Wish:
    """A change source that this master wants, with its claim if there is one."""

    def __init__(self, source: str) -> None:
        self.source = source
        self.waiting: defer.Deferred[None] | None = None
        """The wait for the claim. Cancelling the wait leaves the queue."""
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
        names: chooses the claims. None: each change source is claimed under its own name.
    """

    def __init__(self, cluster: Cluster, owner: Owner, names: Names | None = None) -> None:
        self._names = names
        self._cluster = cluster
        self._name = cluster.master_name
        self._owner = owner
        self._wishes: dict[str, _Wish] = {}
        self._lease: LeaseHolder | None = None
        self._running: defer.Deferred[None] | None = None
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
        """Starts the loop that holds a lease, from :meth:`resume` on."""
        self._running = spawn(self._hold_for_ever(), "holding a lease")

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
        if self._running is not None:
            self._running.cancel()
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
            if seconds > 0 and self.lease is not None:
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
        if wish is None:
            return
        if wish.claim is None:
            if wish.waiting is not None and not self._is_leaving:
                wish.waiting.cancel()
            return
        try:
            await self._cluster.release(wish.claim.held)
        except LeaseLost:
            pass  # It has already ended.
        except (HoldfastError, defer.TimeoutError):
            note(f"{source!r} is not released yet, retrying")

    async def _hold_for_ever(self) -> None:
        """Restarts the loop after an unexpected error."""
        while True:
            try:
                await self._hold()
            except defer.CancelledError:
                raise
            except Exception as error:
                note_failure(defer.fail(error), "holding a lease")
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
        """Logs each reason only once until the master has a lease again."""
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
        spawn(self._introduce(), "telling who this is")
        self._denials.clear()
        for wish in list(self._wishes.values()):
            if wish.claim is None:
                self._join(wish)
        self._answer_first()

    async def _introduce(self) -> None:
        try:
            await self._cluster.introduce()
        except HoldfastError as error:
            # As when the master stops right after its start.
            note(f"this master's host and directory are not stored: {error}")

    def _lost(self, lease: LeaseHolder, loss: Loss | None) -> None:
        if self._lease is lease:
            self._lease = None
        note(f"lease {lease.lease.id} is over: {loss.value if loss else 'unknown'}")
        if lease.failure is not None and not isinstance(lease.failure, Refused):
            self._note_trouble(f"the cluster cannot be reached, retrying: {lease.failure}")

    def _answer_first(self) -> None:
        first, self._first_answer = self._first_answer, None
        if first is not None:
            first.callback(None)

    def _join(self, wish: _Wish) -> None:
        if (lease := self.lease) is not None:
            wish.waiting = spawn(self._own(wish, lease), f"waiting for {wish.source!r}")

    def _is_wanted(self, wish: _Wish) -> bool:
        return self._wishes.get(wish.source) is wish

    async def _own(self, wish: _Wish, lease: LeaseHolder) -> None:
        """Reports one grant and its loss. Buildbot claims again when the source has stopped."""
        held = await self._wait_in_queue(wish, lease)
        if held is None:
            return
        if not self._is_wanted(wish):
            held.give_up()
            return
        wish.claim = Claim(wish.source, held)
        note(f"{wish.source!r} is owned by this master, fence {held.fence.token}")
        if wish.answered is not None:
            wish.answer()
        else:
            self._owner.granted(wish.source)
        await self._cluster.lost(held)
        if self._is_wanted(wish):
            del self._wishes[wish.source]
            note(f"{wish.source!r} is not owned by this master any more")
            self._owner.lost(wish.source)

    async def _wait_in_queue(self, wish: _Wish, lease: LeaseHolder) -> HeldClaim | None:
        while self._is_wanted(wish) and lease.is_live:
            pause = RETRY_S
            try:
                held = await self._hold_claim(wish, lease)
                # It may have been lost while it waited for the reactor.
                if held.is_live:
                    return held
            except LeaseLost:
                break
            except (NotFound, OtherCluster):
                pass  # The change source was removed, or its cluster has been replaced.
            except Refused as error:
                note(f"no place in the queue for {wish.source!r}: {error}")
                pause = REFUSED_S
            except Exception as error:
                if not (isinstance(error, HoldfastError) or is_outage(error)):
                    raise
                note(f"not in the queue for {wish.source!r} yet, retrying: {error}")
            await task.deferLater(steady(self._cluster.reactor), pause)
        return None

    async def _hold_claim(self, wish: _Wish, lease: LeaseHolder) -> HeldClaim:
        names = self._names
        name = wish.source if names is None else await names.choose(wish.source)
        source_id = await self._cluster.find_source_id(name)
        held = await self._cluster.hold_claim(lease, source_id, wish.answer)
        is_right = False
        try:
            is_right = names is None or await names.confirm(wish.source)
        finally:
            if not is_right:
                held.give_up()
                wish.answer()
        return held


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
