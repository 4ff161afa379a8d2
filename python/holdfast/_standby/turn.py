"""A *turn*: one period in which a standby owns its change source.

A turn's *deadline* is the time from which another master may start. It is set when a fifth of the
lease is left, or by a move, of which the owner cannot tell whether it will be forced. The work is
then

1. *asked* to stop, at once;
2. *cut off* just before the deadline: it is cancelled if it can be, and its calls and waits fail;
3. *overdue* if it still runs at the deadline.

Invariant: a request to stop and a deadline are final, even if a late renewal saves the lease.
"""

from __future__ import annotations

import logging
import math
import os
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Callable, TypeVar, cast

from holdfast._engine import arguments, boottime, loop, task
from holdfast._engine.context import Context
from holdfast._engine.life import Loss
from holdfast._lease import keeper as _keeper
from holdfast._lease.held_grant import TurnGrant
from holdfast._standby import stop_schedule
from holdfast._standby.moves import MoveListener
from holdfast.errors import Applied, ClaimEnded, NotApplied, OutcomeUnknown, Reason
from holdfast.state import State

if TYPE_CHECKING:
    from concurrent.futures import Future

    from holdfast._wire.call import Call, Req, Res
    from holdfast.held_claim import HeldClaim
    from holdfast.lease import LeaseHolder

log = logging.getLogger("holdfast")

T = TypeVar("T")

_EXPIRED_NOTICE = 0.1
"""How long work may unwind if its lease expired while the process was suspended, in seconds."""


def notice_of(lease: LeaseHolder) -> float:
    """How long before the end of a lease its work is asked to stop, in seconds."""
    return stop_schedule.notice(lease.lease.ttl, lease.grace)


class Turn:
    """Any thread may ask and check; the other methods are for the loop's thread."""

    def __init__(
        self,
        context: Context,
        claim: HeldClaim,
        source: str,
        master: str,
        on_overdue: Callable[[], object] | None,
    ) -> None:
        self.claim = claim
        self.is_taken_up = False
        """Whether the thread of the work has got this turn."""
        self.is_working = False
        """Set by the thread of the work."""
        self.cancelled: task.Signal[bool] = task.Signal()
        """Fires at the cut-off. Calls fail only after it, so that work sees its cancellation."""
        self.asked: task.Signal[str] = task.Signal()
        """Fires with the reason when the work is asked to stop."""
        self.cut: task.Signal[bool] = task.Signal()
        """Fires when the calls fail."""
        self.moves = MoveListener(claim, partial(self._end_by, "the change source is being moved"))
        self._master = master
        self._on_overdue = on_overdue
        self._pid = os.getpid()
        self._notice = notice_of(claim.lease)
        self._deadline = math.inf
        self._is_over = False
        self._pending: list[Future[None] | loop.Timer] = []
        # With this timeout, an outage fails no call before the work has been asked to stop.
        ttl = claim.lease.lease.ttl
        engine, seconds = context.engine.for_writes_of(ttl), max(context.call_seconds, ttl)
        own = _TurnContext(engine, context.namespace, seconds, claim.lease.context.cluster, self)
        self.state = State(own, claim.fence)
        origin = f"the turn of {master} at change source {source}"
        self.grant = TurnGrant(claim, claim.lease, claim.fence, origin)
        """What the writes of the work inherit. It is never dropped."""

    @property
    def is_stopping(self) -> bool:
        """Reads the clock, so it is also right after a suspend."""
        if not self.claim.lease.is_live or not self.claim.is_live:
            self.ask("the change source is lost")
            return True
        if self.claim.lease.life.remaining() <= self._notice:
            self.ask("the lease is running out")
        return self.asked.told is not None

    async def wait_stopping(self, seconds: float | None = None) -> bool:
        """Sleeps for ``seconds``, but wakes when the work should stop; returns whether it should.

        None waits until then.
        """
        limit = None if seconds is None else arguments.seconds("seconds", seconds)
        if not self.is_stopping:
            await self.asked.wait(limit)
        return self.is_stopping

    def ask(self, why: str) -> None:
        """Asks the work to stop."""
        # A forked child must not wake its copies of the parent's coroutines.
        if self._pid != os.getpid():
            return
        lease = self.claim.lease
        is_late = (
            lease.life.loss() in (None, Loss.EXPIRED) and lease.life.remaining() <= self._notice
        )
        if is_late and self.asked.told is None:
            lease.failed_since = lease.life.until - (lease.grace or lease.lease.ttl)
        self.asked.tell(why)

    def note_failure(self) -> None:
        """Notes that the work has ended unasked, and should not have."""
        if not self.is_stopping:
            self.claim.lease.failed_since = boottime.now()

    async def begin(self) -> None:
        """Confirms the claim, and starts to follow its moves and its lease."""
        claim, lease = self.claim, self.claim.lease
        await self.moves.confirm()
        # After an outage, the grant may come while the lease still waits for an answer.
        while claim.is_live and not stop_schedule.may_start(lease.life.remaining(), self._notice):
            await task.any_of(lease.renewals.changed, claim.life.lost, seconds=self._notice)
        self._pending.append(task.spawn(self.moves.listen()))
        self.asked.waiter().add_done_callback(self._note_request)
        claim.life.lost.waiter().add_done_callback(self._note_loss)
        _keeper.keep(self._look)

    def end(self) -> None:
        """Ends a turn whose work does not run. Wakes the threads and tasks that it has left."""
        self._disarm()
        self.ask("the turn is over")
        self.cut_off()

    def cut_off(self) -> None:
        """Cancels the work if that is possible, and fails its calls."""
        self.cancelled.tell(True)
        self.cut.tell(True)

    def _look(self) -> float | None:
        """Returns how long the lease allows the work to go on unasked, or None to look no more."""
        life = self.claim.lease.life
        spare = life.remaining() - self._notice
        if spare > 0:
            return None if self._is_over else spare
        if not self._is_over and self.claim.is_live:
            self._end_by("the lease is running out", life.until)
        return None

    def _end_by(self, why: str, deadline: float) -> None:
        self.ask(why)
        if deadline < self._deadline and not self._is_over:
            self._deadline = deadline
            left = deadline - boottime.now()
            margin = stop_schedule.margin(left)
            later = loop.here().call_later
            self._pending.append(later(left - margin, self.cut_off))
            # A little early, so that `on_overdue` can end the process in time.
            self._pending.append(later(left - margin / 5, self._note_overdue))

    def _note_request(self, why: Future[str]) -> None:
        if not self._is_over:
            log.info("master %s stops its work: %s", self._master, why.result())

    def _note_loss(self, loss: Future[Loss]) -> None:
        notice = _EXPIRED_NOTICE if loss.result() == Loss.EXPIRED else stop_schedule.TAKEN_NOTICE
        self._end_by("the change source is lost", boottime.now() + notice)
        self.cut_off()

    def _note_overdue(self) -> None:
        self._disarm()
        if self.is_working:
            log.error("master %s has not stopped its work, and another may start", self._master)
            if self._on_overdue is not None:
                loop.start_thread(self._on_overdue, "holdfast-overdue")

    def _disarm(self) -> None:
        self._is_over = True
        while self._pending:
            self._pending.pop().cancel()


@dataclass(frozen=True)
class _TurnContext(Context):
    """Ends its calls and waits at the cut-off, so that nothing holds up work that blocks."""

    # It has a default only because the fields before it do.
    turn: Turn = cast("Turn", None)  # noqa: RUF009

    @property
    def is_stopping(self) -> bool:
        return self.turn.is_stopping

    def check(self, applied: Applied = Applied.NO) -> None:
        if self.turn.cut.told:
            raise ClaimEnded(Reason.STALE_FENCE, "the master's turn is over", applied=applied)

    async def until_stopping(self, wait: task.Make[None]) -> None:
        if not self.is_stopping:
            await task.unless(self.turn.asked, wait)

    async def until_end(self, wait: task.Make[T], applied: Applied = Applied.NO) -> T:
        self.check()
        result = await task.unless(self.turn.cut, wait)
        if result is None:
            self.check(applied)
        return cast("T", result)

    async def read(self, call: Call[Req, Res], request: Req) -> Res:
        return await self.until_end(partial(super().read, call, request))

    async def write(self, call: Call[Req, Res], request: Req) -> Res:
        try:
            return await self.until_end(partial(super().write, call, request), Applied.UNKNOWN)
        except (NotApplied, OutcomeUnknown):
            # No session lasts long enough for a ttl above 12 hours. The master must still go on.
            ttl = self.turn.claim.lease.lease.ttl
            if min(self.call_seconds, ttl) > self.engine.session_idle / 2:
                self.turn.ask("a write has had no answer for as long as a session allows")
            raise
