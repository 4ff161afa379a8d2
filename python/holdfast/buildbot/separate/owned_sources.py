"""Buildbot's change source connector for a master that claims change sources under its lease."""

from __future__ import annotations

from typing import TYPE_CHECKING, Callable

from holdfast.buildbot.connectors import ChangeSourcesConnector
from holdfast.buildbot.core.notes import note
from holdfast.errors import HoldfastError

if TYPE_CHECKING:
    from buildbot.db.changesources import ChangeSourceModel, ChangeSourcesConnectorComponent

    from holdfast.buildbot.connectors import Claims
    from holdfast.client import Client


class OwnedSources(ChangeSourcesConnector):
    """Replaces ``master.db.changesources``.

    Args:
        stock: Buildbot's own connector.
        client: makes the calls; belongs to the caller.
        deadline: the timeout of a call to the cluster, in seconds.
        claims: claims and releases change sources for this master.
        master_name: the name of this master in the cluster.
        owned: returns the names of the change sources that this master owns now.
        name_of: returns the name in the cluster of one of this master's change sources.

    Questions about this master's own change sources need no cluster, so Buildbot can start and stop
    without it. If the cluster does not answer, the change sources of other masters appear free.
    """

    def __init__(
        self,
        stock: ChangeSourcesConnectorComponent,
        client: Client,
        *,
        deadline: float,
        claims: Claims,
        master_name: str,
        owned: Callable[[], set[str]],
        name_of: Callable[[str], str],
    ) -> None:
        super().__init__(stock, client, deadline=deadline, claims=claims)
        self._master_name = master_name
        self._owned = owned
        self._name_of = name_of

    async def _get_all(self, active: bool | None, masterid: int | None) -> list[ChangeSourceModel]:
        if masterid is None or masterid != self.master.masterid:
            return await super()._get_all(active, masterid)
        if active is not None and not active:
            return []
        mine = self._owned()
        found = [source for source in await self.stock.getChangeSources() if source.name in mine]
        for source in found:
            source.masterid = masterid
        return found

    async def _name(self, changesourceid: int) -> str | None:
        # Avoids a query, so that the plug-in sees every claim even while the database is down.
        for service in self.master.change_svc:
            if getattr(service, "serviceid", None) == changesourceid:
                return str(service.name)
        return await super()._name(changesourceid)

    async def _owners(self) -> dict[str, str | None]:
        owners: dict[str, str | None] = {}
        try:
            owners = await super()._owners()
        except HoldfastError as error:
            note(f"the owners of other change sources are unknown: {error}")
        # The cluster may still list claims that this master has already lost.
        owners = {name: None if by == self._master_name else by for name, by in owners.items()}
        for one in self.master.change_svc:
            if self._name_of(one.name) in owners:
                owners[one.name] = owners.pop(self._name_of(one.name))
        return {**owners, **dict.fromkeys(self._owned(), self.master.name)}
