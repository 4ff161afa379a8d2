"""A standby's dealings with the cluster: it gets one turn after another. On the loop's thread only.

Invariants:
- Each turn has a new lease, with a new random instance, so no late request for an earlier lease
  can end it.
- Only the candidate's own leases are closed. That of another process has to end by itself.
- No lease is opened while the name owns other change sources without one. It would free them.
- A lease that is granted while the candidate leaves is closed too. It would block the name.
- Any thread may read the status and the outage.
"""

from __future__ import annotations

import contextlib
import logging
import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, Callable

from holdfast._engine import arguments, boottime, task
from holdfast._engine.life import Loss
from holdfast._standby import gate as _gate
from holdfast._standby import moves as _moves
from holdfast._standby.rival import Rival
from holdfast._standby.turn import Turn, notice_of
from holdfast._wire import calls
from holdfast.changesources import ChangeSources
from holdfast.errors import HoldfastError, LeaseHeld, Reason, Refused
from holdfast.instance import Instance
from holdfast.lease import LeaseHolder
from holdfast.masters import Masters
from holdfast.standby import StandbyStatus

if TYPE_CHECKING:
    from concurrent.futures import Future

    from holdfast._engine.context import Context

log = logging.getLogger("holdfast")

_PAUSE = 0.1
"""Shortest time between two attempts, in seconds."""
ANSWER_MAX = 2.0
"""How long silence does not count as an outage, in seconds: enough for an election."""
_REPORT_MAX = 0.1
"""How long the report of a cut-off may delay the release, in seconds. The deadline is near."""
_PASSING = frozenset(
    {
        Reason.COMPACTED,
        Reason.LEASE_LOST,
        Reason.OTHER_CLUSTER,
        Reason.SESSION_EXPIRED,
        Reason.STALE_FENCE,
        Reason.STALE_SEQ,
        Reason.UNKNOWN_CHANGE_SOURCE,
        Reason.UNKNOWN_MASTER,
        Reason.UNKNOWN_SESSION,
    }
)
"""The refusals that an attempt with new ids and a new lease does not meet again."""


@dataclass(frozen=True)
class Settings:
    """The arguments of ``Client.standby``."""

    context: Context
    source: str
    master: str
    ttl: float
    grace: float
    on_overdue: Callable[[], object] | None

    def __post_init__(self) -> None:
        arguments.check("source", self.source, "str")
        arguments.check("master", self.master, "str")
        arguments.milliseconds("ttl", self.ttl)
        arguments.milliseconds("grace", self.grace)
        if self.on_overdue is not None and not callable(self.on_overdue):
            raise arguments.wrong("on_overdue", self.on_overdue, "a function")


class Candidate:
    """A master that waits for its change source. No coroutine may be called while work runs.

    Args:
        settings: who it is, and what it waits for.
        waits_for_name: whether it waits while another process renews a lease of its name.
    """

    def __init__(self, settings: Settings, *, waits_for_name: bool) -> None:
        self._settings = settings
        self._waits_for_name = waits_for_name
        self._instance = Instance.random()
        self._opening: Future[LeaseHolder] | None = None
        # Kept until the cluster has ended it: an outage ends a lease only for its holder.
        self._lease: LeaseHolder | None = None
        self._is_new = True
        # Has a slot of the gate, until the candidate owns the change source or has to wait.
        self._slot = contextlib.ExitStack()
        # The last known status, and until when it holds without news. They are replaced together.
        self._known = (StandbyStatus.CONNECTING, math.inf)
        self._outage: HoldfastError | None = None
        self.turn: Turn | None = None

    @property
    def status(self) -> StandbyStatus:
        """What it waits for."""
        status, until = self._known
        lease = self._lease
        if lease is not None and lease.life.loss() in (None, Loss.EXPIRED):
            is_overdue = lease.failure is not None or lease.life.remaining() <= notice_of(lease)
            status = StandbyStatus.CONNECTING if is_overdue else status
        return status if boottime.now() < until else StandbyStatus.CONNECTING

    @property
    def outage(self) -> HoldfastError | None:
        """Why the cluster is out of reach, once a call has failed."""
        lease = self._lease
        return self._outage or (None if lease is None else lease.failure)

    def note(self, status: StandbyStatus) -> None:
        """Sets the status, and forgets an outage."""
        self._known, self._outage = (status, math.inf), None

    async def next_turn(self) -> Turn:
        """Ends the last turn, and waits for the next one, through any outage."""
        while True:
            try:
                await self.leave()
                gate = _gate.of(self._settings.context.engine.runtime)
                await gate.enter()
                with self._slot:
                    self._slot.callback(gate.leave)
                    return await self._attempt()
            except HoldfastError as error:
                if not self._is_passing(error):
                    raise
                self._note_failure(error)
            await task.sleep(_PAUSE)

    async def leave(self) -> None:
        """Frees the change source, the name and the place in the queue. May be repeated."""
        self._let_status_lapse()
        turn, self.turn = self.turn, None
        if turn is not None:
            was_killed = turn.moves.is_moving and turn.cancelled.told
            turn.end()
            if was_killed:
                await task.first_or_cancel(_REPORT_MAX, task.start(turn.moves.report_kill()))
        opening, self._opening = self._opening, None
        if opening is not None:
            await task.first_or_cancel(None, opening)
            if opening.exception() is None:
                self._lease = opening.result()
        lease = self._lease
        if lease is not None:
            try:
                if lease.give_up():
                    await lease.freed()
                else:
                    await lease.renewer.write(calls.CLOSE_LEASE, lease.close_request())
            except Refused as error:
                if error.is_session_gone:
                    raise
                log.debug("%s has ended, or is left to expire: %s", lease.subject, error)
            self._lease = None

    async def _attempt(self) -> Turn:
        given = self._settings
        context = given.context.at_most(ANSWER_MAX) if self._is_new else given.context
        self._is_new = False
        source = await ChangeSources(context).find_id(given.source)
        context = given.context.here()
        await _refuse_other_claims(context, given.master, source)
        while (lease := await self._open_or_wait(context, source)) is None:
            self._let_status_lapse()
        await _moves.announce(lease, source)
        log.info("master %s stands by for %s", given.master, given.source)
        claim = await lease.guard(lease.claims.hold(source, self._note_queued))
        self.note(StandbyStatus.STANDING_BY)
        turn = self.turn = Turn(context, claim, given.source, given.master, given.on_overdue)
        await turn.begin()
        log.info("master %s owns %s (fence %d)", given.master, given.source, claim.fence.token)
        return turn

    async def _open_or_wait(self, context: Context, source: int) -> LeaseHolder | None:
        """Opens a lease. Returns None when an earlier lease, which was in the way, has ended."""
        given = self._settings
        opening = self._opening = task.start(
            LeaseHolder.open(context, given.master, self._instance, given.ttl, given.grace)
        )
        await task.first(opening)  # If this is cancelled, `leave` takes the opening over.
        self._opening = None
        try:
            self._lease = opening.result()
        except LeaseHeld as refusal:
            await self._wait_for_name(context, source, refusal)
            return None
        self._instance = Instance.random()
        return self._lease

    async def _wait_for_name(self, context: Context, source: int, refusal: LeaseHeld) -> None:
        given = self._settings
        self.note(StandbyStatus.WAITING_FOR_NAME)
        self._slot.close()
        if self._waits_for_name:
            log.info("master %s waits for its name, which another process has", given.master)
            # No lease tells of an outage here, so the calls must.
            with contextlib.closing(
                Rival(context.at_most(ANSWER_MAX), refusal, given.ttl)
            ) as rival:
                await rival.outwait(source, given.source)
        else:
            log.info("master %s waits for an earlier lease of its name to end", given.master)
            with contextlib.closing(Rival(context, refusal, given.ttl)) as rival:
                if await rival.is_renewed():
                    raise refusal

    def _note_queued(self) -> None:
        self.note(StandbyStatus.STANDING_BY)
        self._slot.close()

    def _let_status_lapse(self) -> None:
        """Keeps the status for a moment, so that a handover does not look like an outage."""
        self._known = (self.status, min(self._known[1], boottime.now() + ANSWER_MAX))

    def _is_passing(self, error: HoldfastError) -> bool:
        if error.reason is not None:
            return error.reason in _PASSING
        # Waiting does not help if every address is malformed.
        return self._settings.context.engine.runtime.pool.faults() is None

    def _note_failure(self, error: HoldfastError) -> None:
        if error.reason is not None or self._outage is not None:
            log.debug("master %s tries again: %s", self._settings.master, error)
        else:
            log.warning("master %s waits for the cluster: %s", self._settings.master, error)
        if error.reason is None:
            self._known, self._outage = (StandbyStatus.CONNECTING, math.inf), error


async def _refuse_other_claims(context: Context, master: str, source: int) -> None:
    """Raises if a master owns a change source without a lease, apart from ``source``'s group."""
    masters = Masters(context)
    found = await masters.get(await masters.find_id(master))
    if found is None or found.lease_id is not None or found.claims == 0:
        return
    owned = await ChangeSources(context).list_changesources(master_id=found.id)
    group = next((one.group for one in owned if one.id == source), None)
    others = (one for one in owned if one.id != source and (group is None or one.group != group))
    if names := [one.name for one in others if one.claimant and one.claimant.lease_id is None]:
        message = (
            f"master {master} owns {', '.join(names)} without a lease, and a new lease would end"
            " that; release it, or use another name"
        )
        raise Refused(Reason.LEASE_HELD, message)
