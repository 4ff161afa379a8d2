"""A *turn*: one period in which a standby owns its change source.

A turn's *deadline* is the time at which another master may start. It is set by a move, or when a
fifth of the lease is left. The work is then

1. *asked* to stop, at once;
2. *cut off* just before the deadline: it is cancelled if it can be, and its calls fail;
3. *overdue* if it still runs at the deadline.

Invariant: a request to stop and a deadline are final, even if a late renewal saves the lease.
"""

from __future__ import annotations

import logging
import math
import os
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Callable

from holdfast._engine import arguments, boottime, loop, task
from holdfast._engine.context import Context
from holdfast._engine.life import Loss
from holdfast._lease import keeper as _keeper
from holdfast._lease.moves import MoveListener
from holdfast.errors import Applied, ClaimEnded
from holdfast.state import State

if TYPE_CHECKING:
    from concurrent.futures import Future

    from holdfast._call import Call, Req, Res
    from holdfast.held_claim import HeldClaim

log = logging.getLogger("holdfast")

_MARGIN_MAX = 0.5
"""Longest time from the cut-off to the deadline, in seconds. Cancelled work unwinds in it."""
_TAKEN_NOTICE = 1.0
"""How long work may unwind if its claim is taken without warning, in seconds."""
_EXPIRED_NOTICE = 0.1
"""The same if the lease has expired while the process was suspended."""


class Turn:
    """Any thread may ask and check; the other methods are for the loop's thread."""

    def __init__(
        self,
        context: Context,
        claim: HeldClaim,
        master: str,
        on_overdue: Callable[[], object] | None,
    ) -> None:
        self.claim = claim
        self.is_working = False
        """Set by the thread of the work."""
        self.cancelled: task.Signal[bool] = task.Signal()
        """Fires at the cut-off. Calls fail only after it, so that work sees its cancellation."""
        self.moves = MoveListener(claim, partial(self._end_by, "the change source is being moved"))
        self._master = master
        self._on_overdue = on_overdue
        self._pid = os.getpid()
        self._notice = (claim.lease.grace or claim.lease.lease.ttl) / 5
        self._asked: task.Signal[str] = task.Signal()
        self._cut: task.Signal[bool] = task.Signal()
        self._deadline = math.inf
        self._is_over = False
        self._pending: list[Future[None] | loop.Timer] = []
        # With this timeout, an outage fails no call before the work has been asked to stop.
        seconds = max(context.call_seconds, claim.lease.lease.ttl)
        cluster = claim.lease.context.cluster
        own = _TurnContext(context.engine, context.namespace, seconds, cluster, self._cut)
        self.state = State(own, claim.fence)

    @property
    def is_stopping(self) -> bool:
        """Reads the clock, so it is also right after a suspend."""
        if not self.claim.lease.is_live or not self.claim.is_live:
            self.ask("the change source is lost")
            return True
        if self.claim.lease.life.remaining() <= self._notice:
            self.ask("the lease is running out")
        return self._asked.told is not None

    async def wait_stopping(self, seconds: float | None = None) -> bool:
        """Sleeps for ``seconds``, but wakes when the work should stop; returns whether it should.

        None waits until then.
        """
        limit = None if seconds is None else arguments.seconds("seconds", seconds)
        if not self.is_stopping:
            await self._asked.wait(limit)
        return self.is_stopping

    def ask(self, why: str) -> None:
        """Asks the work to stop."""
        # A forked child must not wake its copies of the parent's coroutines.
        if self._pid == os.getpid():
            self._asked.tell(why)

    async def begin(self) -> None:
        """Confirms the claim, and starts to follow its moves and its lease."""
        claim, lease = self.claim, self.claim.lease
        await self.moves.confirm()
        # After an outage, the grant may come while the lease still waits for an answer.
        while claim.is_live and lease.life.remaining() < 2 * self._notice:
            await task.any_of(lease.renewals.changed, claim.life.lost, seconds=self._notice)
        self._pending.append(task.spawn(self.moves.listen()))
        self._asked.waiter().add_done_callback(self._note_request)
        claim.life.lost.waiter().add_done_callback(self._note_loss)
        _keeper.keep(self._look)

    def end(self) -> None:
        """Ends a turn whose work does not run. Wakes the threads and tasks that it has left."""
        self._disarm()
        self.ask("the turn is over")
        self._cut_off()

    def _look(self) -> float | None:
        """Returns how long the lease allows the work to go on unasked, or None to look no more."""
        if self._is_over or not self.claim.is_live:
            return None
        life = self.claim.lease.life
        spare = life.remaining() - self._notice
        if spare > 0:
            return spare
        self._end_by("the lease is running out", life.until)
        return None

    def _end_by(self, why: str, deadline: float) -> None:
        self.ask(why)
        if deadline < self._deadline and not self._is_over:
            self._deadline = deadline
            left = deadline - boottime.now()
            margin = min(left / 5, _MARGIN_MAX)
            later = loop.here().call_later
            self._pending.append(later(left - margin, self._cut_off))
            # A little early, so that `on_overdue` can end the process in time.
            self._pending.append(later(left - margin / 5, self._note_overdue))

    def _cut_off(self) -> None:
        self.cancelled.tell(True)
        self._cut.tell(True)

    def _note_request(self, why: Future[str]) -> None:
        if not self._is_over:
            log.info("master %s stops its work: %s", self._master, why.result())

    def _note_loss(self, loss: Future[Loss]) -> None:
        notice = _EXPIRED_NOTICE if loss.result() == Loss.EXPIRED else _TAKEN_NOTICE
        self._end_by("the change source is lost", boottime.now() + notice)
        self._cut_off()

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
    """Ends its calls at the cut-off, so that an outage does not hold up work that blocks."""

    cut: task.Signal[bool] = field(default_factory=task.Signal)

    async def read(self, call: Call[Req, Res], request: Req) -> Res:
        return await self._until_cut(partial(super().read, call, request), Applied.NO)

    async def write(self, call: Call[Req, Res], request: Req) -> Res:
        applied = Applied.NO if self.cut.told else Applied.UNKNOWN
        return await self._until_cut(partial(super().write, call, request), applied)

    async def _until_cut(self, send: task.Make[Res], applied: Applied) -> Res:
        answer = await task.unless(self.cut, send)
        if answer is None:
            raise ClaimEnded("STALE_FENCE", "the master's turn is over", applied=applied)
        return answer
