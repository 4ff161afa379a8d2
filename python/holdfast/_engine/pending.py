"""A numbered write that can be resent with the same number until it is decided.

Invariants:
- The number stays reserved until the write is decided or abandoned, even if a future is cancelled.
  The cluster keeps the outcome for that long.
- All attempts of a resend are marked as resent, so the write is applied once, whatever happened to
  earlier attempts.
- A write gets another number only after a refusal that holds for all its attempts: that of a fence
  which it then omits.
"""

from __future__ import annotations

import contextlib
import os
from typing import TYPE_CHECKING, Generic

from holdfast._engine import answer, attempts, task
from holdfast._engine.attempts import Run
from holdfast._engine.deadline import Deadline
from holdfast._engine.plans import Write
from holdfast._wire.call import Req, Res
from holdfast.errors import Applied, HoldfastError, OutcomeUnknown, Reason, Refused, SessionExpired

if TYPE_CHECKING:
    from concurrent.futures import Future

    from holdfast._engine.fences import Fenced
    from holdfast._engine.runtime import Runtime
    from holdfast._engine.session import Seq
    from holdfast._wire.call import Call


class Pending(Generic[Req, Res]):
    """A numbered write, made by ``Engine.begin``. Only one :meth:`send` may run at a time.

    Its request must not be changed while it is undecided. It is abandoned when it is
    garbage-collected. It belongs to the process that began it, because a session never crosses a
    fork.
    """

    def __init__(
        self, runtime: Runtime, call: Call[Req, Res], fenced: Fenced[Req], seq: Seq, deadline: float
    ) -> None:
        self._runtime = runtime
        self._call = call
        self._fenced = fenced
        self._seq = seq
        self._deadline = deadline
        self._may_have_left = False
        seq.session.give_up_with(self, seq)

    @property
    def is_decided(self) -> bool:
        """Whether resending could reveal nothing new.

        True if the write was answered, definitely not applied or abandoned, or its session is gone.
        """
        return self._seq.is_over

    @property
    def is_cluster_gone(self) -> bool:
        """Whether the client has switched to another cluster, where this was never applied."""
        return self._runtime.is_other_cluster(self._seq.session.cluster)

    def send(self, *, deadline: float | None = None, budget: float | None = None) -> Future[Res]:
        """Sends the write until it is answered or the deadline passes. Repeatable until decided.

        An undecided write does not block others: they continue in a new session.

        Args:
            deadline: the time-out of this send, in seconds; the engine's by default.
            budget: after this many seconds, raises ``NotApplied`` if no attempt has been or can
                still be applied. Otherwise the send continues until the deadline.

        Raises:
            OutcomeUnknown: it may have been applied, or may still be; send it again. If
                :attr:`is_decided` is then true, its session is gone and the outcome stays unknown.
            NotApplied: it was definitely not applied, and is decided.
            OtherCluster: the client has switched to another cluster. It was definitely not applied,
                and is decided.
            Refused: the cluster refused it, and it is decided.
        """
        whole = Deadline(self._deadline if deadline is None else deadline)
        return task.start(lambda: self._send_within(budget, whole))

    def give_up(self) -> None:
        """Releases the number. An unknown outcome stays unknown. On the loop's thread only."""
        self._seq.give_up()

    async def _send_within(self, budget: float | None, deadline: Deadline) -> Res:
        try:
            if budget is not None and not self._may_have_left:
                try:
                    return await self.run(Run.FIRST, deadline.at_most(budget))
                except OutcomeUnknown:
                    if self.is_decided:
                        raise
            return await self.run(Run.ONLY, deadline)
        finally:
            # This also runs on cancellation. An undecided write would block the 256th write after
            # it.
            if not self.is_decided:
                self._runtime.sessions.leave(self._seq.session)

    async def run(self, nth: Run, deadline: Deadline) -> Res:
        """Sends it until it is answered or the deadline passes; raises as :meth:`send`."""
        if self._seq.is_over:
            raise ValueError("a decided write is not sent again")
        if os.getpid() != self._runtime.pid:
            raise ValueError("a write is sent again only by the process that began it")
        while True:
            run = Run.FURTHER if self._may_have_left else nth
            # Set before sending, in case this is cancelled.
            self._may_have_left = True
            runtime, session = self._runtime, self._seq.session
            until = deadline.at_most(session.call_seconds_max)
            request, levels = self._fenced.request, runtime.pool.levels
            plan = Write(self._call, request, self._seq, levels, is_resent=run == Run.FURTHER)
            try:
                response = runtime.learn(await attempts.run(runtime.pool, plan, until, run))
            except HoldfastError as error:
                if error.applied != Applied.NO:
                    if answer.tells_of_lost_session(error) or self.is_cluster_gone:
                        self._seq.give_up()
                    raise
                self._seq.decide(was_carried_out=False)
                if error.is_session_gone:
                    session.mark_gone()
                    raise _expired(session.id, error) from error
                if not isinstance(error, Refused) or not await self._omit_fence(error, deadline):
                    raise
            else:
                self._seq.decide(was_carried_out=True)
                return response
            self._seq = await runtime.number(self._call, deadline, session.cluster)
            self._may_have_left = False
            self._seq.session.give_up_with(self, self._seq)

    async def _omit_fence(self, refusal: Refused, deadline: Deadline) -> bool:
        """Omits the fence that was refused. Returns False if the refusal has another cause.

        Raises:
            StaleFence: the write must keep that fence.
        """
        refused = self._fenced.refused(refusal)
        if refused is None:
            return False
        fence, grant = refused
        if fence.changesource_id:
            self._runtime.note_stale(fence.changesource_id, fence.token)
        if grant is not None:
            grant.was_refused = True
            with contextlib.suppress(TimeoutError):
                await task.within(deadline.remaining(), task.start(grant.drop_if_released(refusal)))
            if (fenced := self._fenced.without(grant)) is not None:
                self._fenced = fenced
                return True
        raise self._fenced.explained(refusal, fence, grant) from None


def _expired(session_id: int, error: HoldfastError) -> SessionExpired:
    message = f"session {session_id} has expired; the write was not applied; send it again"
    return SessionExpired(
        Reason.SESSION_EXPIRED, message, {"session": str(session_id)}, error.header
    )
