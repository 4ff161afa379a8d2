"""A standby's dealings with the cluster: it gets one turn after another. On the loop's thread only.

Invariants:
- Each turn has a new lease, with a new random instance, so no late request for an earlier lease
  can end it.
- Only the candidate's own leases are closed. That of another process has to end by itself.
"""

from __future__ import annotations

import logging
from dataclasses import dataclass
from typing import TYPE_CHECKING, Callable

from holdfast._engine import arguments, task
from holdfast._lease import moves as _moves
from holdfast._lease.turn import Turn
from holdfast.changesources import ChangeSources
from holdfast.errors import HeldBy, HoldfastError, LeaseHeld, Refused
from holdfast.instance import Instance
from holdfast.lease import LeaseHolder
from holdfast.masters import Masters
from holdfast.watch import MasterFilter, Watch

if TYPE_CHECKING:
    from holdfast._engine.context import Context

log = logging.getLogger("holdfast")

_PAUSE = 0.1
"""Shortest time between two attempts, in seconds."""
_SILENT_START = 2.0
"""How long a new master tries to reach the cluster before it logs an outage, in seconds."""
_REPORT_MAX = 0.1
"""How long the report of a cut-off may delay the release, in seconds. The deadline is near."""
_PASSING = frozenset(
    {
        "COMPACTED",
        "LEASE_LOST",
        "OTHER_CLUSTER",
        "SESSION_EXPIRED",
        "STALE_FENCE",
        "STALE_SEQ",
        "UNKNOWN_CHANGE_SOURCE",
        "UNKNOWN_MASTER",
        "UNKNOWN_SESSION",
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
    """A master that waits for its change source. No method may be called while work runs."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._instance = Instance.random()
        # Kept until the cluster has ended it: an outage ends a lease only for its holder.
        self._lease: LeaseHolder | None = None
        self._is_new = True
        self._is_outage_logged = False
        self.turn: Turn | None = None

    async def next_turn(self) -> Turn:
        """Ends the last turn, and waits for the next one, through any outage."""
        while True:
            try:
                await self.leave()
                return await self._attempt()
            except HoldfastError as error:
                if not self._is_passing(error):
                    raise
                self._note_failure(error)
            await task.sleep(_PAUSE)

    async def leave(self) -> None:
        """Frees the change source, the name and the place in the queue. May be repeated."""
        turn, self.turn = self.turn, None
        if turn is not None:
            was_killed = turn.moves.is_moving and turn.cancelled.told
            turn.end()
            if was_killed:
                await task.first_or_cancel(_REPORT_MAX, task.start(turn.moves.report_kill()))
        lease = self._lease
        if lease is not None:
            try:
                if lease.give_up():
                    await lease.freed()
                else:
                    await Masters(lease.renewer).close_lease(lease.lease.id)
            except Refused as error:
                if error.is_session_gone:
                    raise
                log.debug("%s has ended, or is left to expire: %s", lease.subject, error)
            self._lease = None

    async def _attempt(self) -> Turn:
        given = self._settings
        context = given.context.at_most(_SILENT_START) if self._is_new else given.context
        self._is_new = False
        source = await ChangeSources(context).find_id(given.source)
        context = given.context.here()
        lease = self._lease = await self._open_lease(context)
        self._instance = Instance.random()
        await _moves.announce(lease, source)
        self._is_outage_logged = False
        log.info("master %s stands by for %s", given.master, given.source)
        claim = await lease.hold_claim(source)
        turn = self.turn = Turn(context, claim, given.master, given.on_overdue)
        await turn.begin()
        log.info("master %s owns %s (fence %d)", given.master, given.source, claim.fence.token)
        return turn

    async def _open_lease(self, context: Context) -> LeaseHolder:
        given = self._settings
        while True:
            try:
                return await LeaseHolder.open(
                    context, given.master, self._instance, given.ttl, given.grace
                )
            except LeaseHeld as error:
                log.info("master %s waits for an earlier lease of its name to end", given.master)
                if await _is_renewed(context, error.held_by):
                    raise

    def _is_passing(self, error: HoldfastError) -> bool:
        if error.reason is not None:
            return error.reason in _PASSING
        # Waiting does not help if every address is malformed.
        return self._settings.context.engine.runtime.pool.faults() is None

    def _note_failure(self, error: HoldfastError) -> None:
        if error.reason is not None or self._is_outage_logged:
            log.debug("master %s tries again: %s", self._settings.master, error)
        else:
            self._is_outage_logged = True
            log.warning("master %s waits for the cluster: %s", self._settings.master, error)


async def _is_renewed(context: Context, held: HeldBy) -> bool:
    """Waits until the lease of another process is renewed, or ends."""
    masters, times = Masters(context), set()
    watch = await Watch.open(context, [MasterFilter(held.master_id)], None)
    changed = task.start(watch.next())
    try:
        while (found := await masters.get(held.master_id)) and found.lease_id == held.lease_id:
            times.add(found.last_active_unix_ms)
            if len(times) > 1:
                return True
            # The end is an event, but a renewal is not. One is due within this time.
            await task.first(changed, seconds=max(held.remaining / 3, _PAUSE))
            if changed.done():
                changed.result()
                changed = task.start(watch.next())
    finally:
        changed.cancel()
        watch.close()
    return False
