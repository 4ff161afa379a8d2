"""Reconciles this master's services with the claim tables. Each runs on one master at a time.

A service steps down when its row is deleted, not when the master's lease ends. A free service is
claimed at once, not at Buildbot's next attempt five minutes later.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Callable, TypeVar

from buildbot.util.service import ClusteredBuildbotService
from twisted.internet import defer

from holdfast.buildbot import adapter
from holdfast.buildbot.adapter.activity import claim_now, wake
from holdfast.buildbot.core.loops import Loop, spawn, wait_until
from holdfast.buildbot.shared.database.claim_tables import ClaimTable
from holdfast.buildbot.shared.services.holder import RELEASED, Holder

if TYPE_CHECKING:
    import sqlalchemy as sa
    from buildbot.master import BuildMaster

    from holdfast.buildbot.adapter.patches import Patches
    from holdfast.buildbot.shared.database.rows import Rows

H = TypeVar("H", bound=Holder)

EVICTION_S = 3.0
"""How long :meth:`Claims.evict` waits for running work, in seconds."""


class Claims:
    """All holders of this master.

    Args:
        master: the master.
        rows: the claims of ``HoldfastOne`` services. Other claims are in Buildbot's own tables.
    """

    def __init__(self, master: BuildMaster, rows: Rows) -> None:
        self._master = master
        model = master.db.model
        schedulers, sources = model.scheduler_masters.c, model.changesource_masters.c
        state = model.object_state.c
        self.schedulers = ClaimTable(schedulers.schedulerid, schedulers.masterid)
        self.sources = ClaimTable(sources.changesourceid, sources.masterid)
        self.ones = ClaimTable(state.name, state.value_json, str, objectid=rows.objectid)
        self._tables = (self.schedulers, self.sources, self.ones)
        self._holders: list[Holder] = []
        self._is_resting = False
        self.loop = Loop(master.reactor, "checking the claims", self._sweep)

    def holders(self, kind: type[H]) -> list[H]:
        """Returns the holders of the given class."""
        return [one for one in self._holders if isinstance(one, kind) and not one.is_gone]

    def active(self, table: ClaimTable) -> list[str]:
        """Returns the names of the services in a table that this master runs."""
        return sorted(
            one.service.name for one in self._holders if one.table is table and one.service.active
        )

    def adopt(
        self, patches: Patches, manager: Any, holder_of: Callable[[Any], Holder | None]
    ) -> None:
        """Adopts each service that a manager gets from now on. ``holder_of`` may return None."""

        def adopt(service: Any) -> None:
            holder = holder_of(service) if isinstance(service, ClusteredBuildbotService) else None
            if holder is not None:
                holder.is_resting, holder.adopt_again = self._is_resting, adopt_again
                self._holders.append(holder)
                holder.adopt()

        def adopt_again(service: Any) -> None:
            if not any(one.service is service for one in self.holders(Holder)):
                adopt(service)

        def add_service(add: Callable[[Any], Any], service: Any) -> Any:
            adopt(service)
            return add(service)

        patches.wrap(manager, adapter.services.ADD, add_service)

    async def hand_over(self, is_last: Callable[[], bool]) -> None:
        """Releases each service as soon as it is idle, and stops claiming.

        Schedulers go last, after the changes of the last polls: the next master to run them may be
        stock Buildbot, which does not look for such changes.
        """
        self._is_resting = True
        for holder in self._holders:
            holder.is_resting = True
        await _all(self._in(self.sources, self.ones), lambda one: one.hand_over(), "handing over")
        await _all(self._in(self.schedulers), lambda one: one.leave(is_last), "handing over")

    def rest(self) -> None:
        """Releases each service as soon as it is idle, and claims nothing until :meth:`resume`."""
        self._is_resting = True
        for holder in self.holders(Holder):
            spawn(holder.hand_over(), f"handing over {holder.service.name!r}")

    async def evict(self) -> None:
        """Takes the claims away from resting services that do not release them in time."""
        held = self.holders(Holder)
        await wait_until(self._master.reactor, lambda: not any(x.tenure for x in held), EVICTION_S)
        await _all(held, lambda one: one.evict(), "releasing")

    def resume(self) -> None:
        """Claims the free services. No service may be starting or stopping."""
        self._is_resting = False
        for holder in self.holders(Holder):
            holder.is_resting = False
            # Otherwise it is still stepping down, and wakes itself.
            if holder.tenure is None:
                wake(holder.service)
        self.loop.wake()

    async def free(self, masterid: int) -> int:
        """Deletes all claims of a master; returns how many were deleted."""

        def free(conn: sa.Connection) -> int:
            return sum(table.free(conn, masterid) for table in self._tables)

        freed: int = await self._master.db.pool.do_with_transaction(free)
        self.loop.wake()
        if freed:
            self._master.mq.produce(RELEASED, {})
        return freed

    def _in(self, *tables: ClaimTable) -> list[Holder]:
        return [one for one in self.holders(Holder) if one.table in tables]

    async def _sweep(self) -> None:
        self._holders = self.holders(Holder)
        # Collected before the read, which may miss a concurrent claim.
        tenures = [(holder, holder.tenure) for holder in self._holders]
        tables = {holder.table for holder in self._holders}
        owners = await self._master.db.pool.do(
            lambda conn: {table: table.owners(conn) for table in tables}
        )
        me = self._master.masterid
        for holder, tenure in tenures:
            owner = owners[holder.table].get(holder.service.serviceid)
            if tenure is not None and owner != me:
                holder.lost(tenure)
            elif tenure is None and owner in (None, me) and not holder.is_resting:
                claim_now(holder.service)


async def _all(holders: list[Holder], work: Callable[[Holder], Any], doing: str) -> None:
    await defer.DeferredList([spawn(work(one), f"{doing} {one.service.name!r}") for one in holders])
