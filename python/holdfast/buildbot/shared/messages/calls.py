"""The calls to the cluster that only this layout makes."""

from __future__ import annotations

from typing import TYPE_CHECKING, Callable

from holdfast.buildbot.core.cluster import BRIEF_S, Cluster
from holdfast.buildbot.shared.database.members import Leases
from holdfast.errors import Unavailable
from holdfast.masters import Masters
from holdfast.watch import StateDeleted, StateFilter, StatePut, Watch

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred

    from holdfast.state import Object, StateItem


class SharedCluster(Cluster):
    """The cluster, as used by a master on a shared database."""

    async def live_leases(self) -> Leases:
        """Returns the leases of all masters."""
        context = self._context.at_most(BRIEF_S).here()
        masters = await self._deferred(Masters(context).list_masters())
        live = {one.name: one.lease_id for one in masters if one.lease_id is not None}
        return Leases(context.cluster, live)

    async def source_names(self) -> set[str]:
        """Returns the names of the change sources that were ever claimed in the cluster."""
        return {one.name for one in await self._deferred(self._sources.list_changesources())}

    async def read_state(self, names: set[str], kinds: set[str]) -> dict[Object, list[StateItem]]:
        """Returns the state of the objects that have one of these names or unqualified classes."""
        return {
            found: await self._deferred(self._state.list_state(found.id))
            for found in await self._deferred(self._state.list_objects())
            if found.name in names or found.class_name.rpartition(".")[2] in kinds
        }

    def remove_value(self, object_id: int, key: str) -> Deferred[bool]:
        """Deletes a value."""
        return self._deferred(self._state.delete(object_id, key))

    async def follow_writes(
        self, object_id: int, seen: Callable[[str, bytes | None], None]
    ) -> None:
        """Calls ``seen`` with key and value of each write from now on; None for a deletion.

        The watch continues across failures of nodes, without a gap.

        Raises:
            HoldfastError: the cluster no longer has the missed writes, or refuses the watch.
        """
        watch = await self._deferred(Watch.open(self._context, [StateFilter(object_id)], None))
        try:
            while True:
                try:
                    event = (await self._deferred(watch.next())).event
                except Unavailable:
                    continue
                if isinstance(event, (StatePut, StateDeleted)):
                    seen(event.name, event.value if isinstance(event, StatePut) else None)
        finally:
            watch.close()
