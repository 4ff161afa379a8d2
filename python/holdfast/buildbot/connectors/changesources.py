"""Buildbot's change source connector, with the owners in the cluster.

Ids of change sources and masters are those of rows in the master's own database; the cluster uses
their names. A change source or master that another master has created gets a row when it is first
seen.

Differences from Buildbot 4.3.0:

- ``setChangeSourceMaster(id, None)`` releases the master's own claim, or one without a lease, but
  never another master's newer claim.
- A claim for a master or a change source without a row fails as *already claimed*, as in Buildbot
  with a database that checks foreign keys. SQLite does not.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from buildbot.db.changesources import (
    ChangeSourceAlreadyClaimedError,
    ChangeSourceModel,
    ChangeSourcesConnectorComponent,
)
from twisted.internet.defer import Deferred, fail

from holdfast._wire import calls
from holdfast._wire import changesources_pb2 as wire
from holdfast.buildbot.connectors.calls import Calls
from holdfast.buildbot.connectors.claims import Claims, PlainClaims
from holdfast.buildbot.core.notes import note_failure

if TYPE_CHECKING:
    from holdfast.client import Client


class ChangeSourcesConnector:
    """Replaces ``master.db.changesources``.

    Args:
        stock: Buildbot's own connector, which still assigns ids.
        client: makes the calls; belongs to the caller.
        deadline: the timeout of a call to the cluster, in seconds.
        claims: claims and releases change sources. None: claims have no lease, as in Buildbot.

    All methods are for the reactor's thread. Methods that read raise
    :class:`holdfast.errors.HoldfastError` if the cluster does not answer in time.
    """

    def __init__(
        self,
        stock: ChangeSourcesConnectorComponent,
        client: Client,
        *,
        deadline: float = 5.0,
        claims: Claims | None = None,
    ) -> None:
        self.db = stock.db
        self.stock = stock
        self._calls = Calls(client, deadline)
        self._claims = claims or PlainClaims(self._calls, stock.db.masters)

    @property
    def master(self) -> Any:
        """The master of this connector."""
        return self.db.master

    def findChangeSourceId(self, name: str) -> Deferred[int]:  # noqa: N802
        """Returns the local id of a change source, which is created if necessary."""
        found: Deferred[int] = self.stock.findChangeSourceId(name)
        return found

    def setChangeSourceMaster(  # noqa: N802
        self, changesourceid: int, masterid: int | None
    ) -> Deferred[None]:
        """Claims a change source for a master, or releases it if ``masterid`` is None.

        Raises:
            ChangeSourceAlreadyClaimedError: it is owned, possibly by the same master. Other
                failures are logged and raise this, too, because any other exception delays
                Buildbot's start by five minutes.
        """
        return Deferred.fromCoroutine(self._set_master(changesourceid, masterid))

    def get_change_source_master(self, changesourceid: int) -> Deferred[int | None]:
        """Returns the local id of the owner of a change source, or None if it is free."""
        return Deferred.fromCoroutine(self._get_master(changesourceid))

    def getChangeSource(  # noqa: N802
        self, changesourceid: int
    ) -> Deferred[ChangeSourceModel | None]:
        """Returns a change source with its owner, or None if it does not exist."""
        return Deferred.fromCoroutine(self._get(changesourceid))

    def getChangeSources(  # noqa: N802
        self, active: bool | None = None, masterid: int | None = None
    ) -> Deferred[list[ChangeSourceModel]]:
        """Lists the change sources of all masters with their owners.

        Args:
            active: list only owned (true) or only free change sources (false).
            masterid: list only change sources of this owner.
        """
        return Deferred.fromCoroutine(self._get_all(active, masterid))

    async def _set_master(self, changesourceid: int, masterid: int | None) -> None:
        try:
            name = await self._name(changesourceid)
            if masterid is None:
                if name is not None:
                    await self._claims.release(name)
            elif name is None:
                what = f"there is no change source {changesourceid} to own"
                raise ChangeSourceAlreadyClaimedError(what)
            else:
                await self._claims.claim(name, masterid)
        except ChangeSourceAlreadyClaimedError:
            raise
        except Exception as error:
            note_failure(fail(error), f"giving change source {changesourceid} to {masterid}")
            what = f"change source {changesourceid} could not go to master {masterid}"
            raise ChangeSourceAlreadyClaimedError(f"{what}: {error}") from error

    async def _get_master(self, changesourceid: int) -> int | None:
        found = await self._get(changesourceid)
        return None if found is None else found.masterid

    async def _get(self, changesourceid: int) -> ChangeSourceModel | None:
        name = await self._name(changesourceid)
        if name is None:
            return None
        owner = (await self._owners()).get(name)
        masterid = None if owner is None else await self.db.masters.findMasterId(owner)
        return ChangeSourceModel(id=changesourceid, name=name, masterid=masterid)

    async def _get_all(self, active: bool | None, masterid: int | None) -> list[ChangeSourceModel]:
        if masterid is not None:
            if active is not None and not active:
                return []
            master = await self.db.masters.getMaster(masterid)
            wanted = None if master is None else master.name
        owners = await self._owners()
        ids = {source.name: source.id for source in await self.stock.getChangeSources()}
        masterids: dict[str | None, int | None] = {None: None}
        found = []
        for name in {**ids, **owners}:
            owner = owners.get(name)
            if masterid is not None:
                if owner is None or owner != wanted:
                    continue
            elif active is not None and bool(active) != (owner is not None):
                continue
            if owner not in masterids:
                masterids[owner] = await self.db.masters.findMasterId(owner)
            id_ = ids.get(name) or await self.stock.findChangeSourceId(name)
            found.append(ChangeSourceModel(id=id_, name=name, masterid=masterids[owner]))
        return sorted(found, key=lambda source: source.id)

    async def _owners(self) -> dict[str, str | None]:
        """Returns the owners of all change sources of the cluster, by name."""
        request = wire.ListChangeSourcesRequest(namespace=self._calls.namespace)
        response = await self._calls.read(calls.LIST_CHANGE_SOURCES, request)
        return {
            source.name: source.claimant.master_name or None for source in response.changesources
        }

    async def _name(self, changesourceid: int) -> str | None:
        source = await self.stock.getChangeSource(changesourceid)
        # For an id of 0, Buildbot's connector returns an arbitrary change source.
        return None if source is None or source.id != changesourceid else source.name
