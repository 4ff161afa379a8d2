"""Keeps a service active only while this master has its claim.

Buildbot claims a scheduler or change source once and never checks the claim again. It also releases
the claim of any master, not only its own. A holder replaces both, and lets the service step down.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Callable

from twisted.internet import defer

from holdfast.buildbot import adapter
from holdfast.buildbot.adapter.activity import rest, wake
from holdfast.buildbot.adapter.patches import Patches
from holdfast.buildbot.core.loops import spawn
from holdfast.buildbot.core.mutex import Lock
from holdfast.buildbot.core.notes import note
from holdfast.buildbot.core.outage import Withheld
from holdfast.buildbot.shared.database.scope import patiently

if TYPE_CHECKING:
    import sqlalchemy as sa
    from buildbot.master import BuildMaster

    from holdfast.buildbot.shared.database.claim_tables import ClaimTable

RELEASED = ("holdfast", "claims", "released")
"""The message announcing that a claim may be free."""


class TenureEnded(Withheld):
    """This master no longer runs the scheduler or change source, so nothing was written."""

    def __init__(self, name: str) -> None:
        super().__init__(f"this master no longer runs {name!r}")


class Tenure:
    """The time from one claim of a service to its end."""

    def __init__(self, holder: Holder) -> None:
        self._holder = holder
        self.serviceid: int = holder.service.serviceid
        self.is_over = False

    def end(self) -> None:
        """Refuses all further writes. The service steps down, and claims again."""
        self._holder.lost(self)

    def guard(self, conn: sa.Connection) -> None:
        """Refuses a transaction unless the claim is valid; see :data:`..database.scope.Guard`."""
        holder = self._holder
        # Read the flag last, because the row may belong to a later tenure.
        if not holder.table.holds(conn, self.serviceid, holder.master.masterid) or self.is_over:
            holder.master.reactor.callFromThread(self.end)
            raise TenureEnded(holder.service.name)


class Holder:
    """Holds one service, from :meth:`adopt` until it stops."""

    def __init__(self, master: BuildMaster, service: Any, table: ClaimTable) -> None:
        self.master = master
        self.service = service
        self.table = table
        self.tenure: Tenure | None = None
        self.patches = Patches()
        self.is_resting = False
        """Whether the service must not be claimed again."""
        self.is_gone = False
        """Whether the service has stopped."""
        self.is_heir = False
        """Whether the current tenure began later than the start of the service."""
        self.adopt_again: Callable[[Any], None] = lambda _service: None
        """Called with the service if it starts again after its stop."""
        self._changing = Lock()
        self._is_reconfiguring = False

    def adopt(self) -> None:
        """Takes charge of a service that is not active."""
        self.patches.set(self.service, adapter.activity.CLAIM, self._claim)
        self.patches.set(self.service, adapter.activity.RELEASE, self._release)
        self.patches.wrap(self.service, adapter.activity.STOP, self._stop)
        self.patches.wrap(self.service, adapter.activity.RECONFIGURE, self._reconfigure)

    def lost(self, tenure: Tenure) -> None:
        """Steps down, because a tenure has ended. The service then claims again."""
        if self.tenure is tenure and not tenure.is_over:
            tenure.is_over = True
            note(f"{self.service.name!r} steps down")
            spawn(self._step_down(), f"{self.service.name!r} steps down")

    async def hand_over(self) -> None:
        """Deactivates the service and releases it. It does not claim again."""
        self.is_resting = True
        await self._step_down()

    async def evict(self) -> None:
        """Fences a resting service out and releases it, without waiting for the site's code."""
        if self.tenure is not None and self.is_resting:
            self.tenure.is_over = True
            spawn(self._deactivate(), f"deactivating {self.service.name!r}")
            await self._release()

    async def leave(self, is_last: Callable[[], bool]) -> None:  # noqa: ARG002
        """Hands the service over at a stop. This may be the last master with the plugin."""
        await self.hand_over()

    def deactivated(self) -> None:
        """Called after each deactivation, for subclasses."""

    async def _claim(self) -> bool:
        serviceid, masterid = self.service.serviceid, self.master.masterid
        if self.is_resting or not await patiently(
            self.master.db.pool.do, self.table.claim, serviceid, masterid
        ):
            self.is_heir = True
            return False
        self.tenure = Tenure(self)
        if self.is_heir:
            note(f"{self.service.name!r} now runs on this master")
        return True

    async def _release(self) -> None:
        serviceid, masterid = self.service.serviceid, self.master.masterid
        if await self.master.db.pool.do_with_transaction(self.table.free, masterid, serviceid):
            self.master.mq.produce(RELEASED, {})

    async def _step_down(self) -> None:
        async with self._changing:
            if self.is_gone:
                return
            await rest(self.service)
            try:
                await self._deactivate()
            finally:
                tenure, self.tenure = self.tenure, None
                self.is_heir = True
                if tenure is not None:
                    tenure.is_over = True
                    await self._release()
                if not self.is_resting:
                    wake(self.service)

    async def _deactivate(self) -> None:
        if self.service.active:
            self.service.active = False
            try:
                await defer.maybeDeferred(self.service.deactivate)
            except TenureEnded as error:
                note(f"not stored at its deactivation: {error}")
            finally:
                self.deactivated()

    async def _reconfigure(self, reconfigure: Callable[[Any], Any], sibling: Any) -> None:
        # A scheduler that is reconfigured during its activation would subscribe twice.
        async with self._changing:
            await rest(self.service)
            self._is_reconfiguring = True
            try:
                await reconfigure(sibling)
            finally:
                self._is_reconfiguring = False
                if not self.is_resting:
                    wake(self.service)

    async def _stop(self, stop: Callable[[], Any]) -> None:
        manager = self.service.parent
        if self._is_reconfiguring and manager.running and any(x is self.service for x in manager):
            # Its own reconfiguration has the lock, and waits for this stop.
            self._changing = Lock()
        # As in Buildbot, an error here does not keep the service from stopping.
        await spawn(self.hand_over(), f"deactivating {self.service.name!r}")
        self._let_go()
        self.patches.wrap(self.service, adapter.activity.START_AGAIN, self._start_again)
        await stop()

    def _start_again(self, start: Callable[[], Any]) -> Any:
        self.patches.undo()
        self.adopt_again(self.service)
        return start()

    def _let_go(self) -> None:
        self.is_gone = True
        self.patches.undo()
