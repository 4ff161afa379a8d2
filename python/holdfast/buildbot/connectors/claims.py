"""Strategies that a connector uses to claim change sources."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

from buildbot.db.changesources import ChangeSourceAlreadyClaimedError
from twisted.internet.defer import Deferred

from holdfast._wire import calls, masters_pb2
from holdfast._wire import changesources_pb2 as wire

if TYPE_CHECKING:
    from holdfast.buildbot.connectors.calls import Calls


class Claims(Protocol):
    """Claims change sources of the cluster for masters of the local database."""

    def claim(self, source: str, masterid: int) -> Deferred[None]:
        """Claims a change source for a master.

        Raises:
            ChangeSourceAlreadyClaimedError: it is owned. Other failures raise other exceptions.
        """

    def release(self, source: str) -> Deferred[None]:
        """Releases a change source, unless another master holds the claim."""


class PlainClaims:
    """Claims without a lease, as in Buildbot: they last until they are released.

    Each master claims under its name. A release removes only a claim made here, or a claim without
    a lease, which a dead process may have left. It keeps leased claims and newer claims, whereas
    Buildbot's own connector deletes any claim.
    """

    def __init__(self, connection: Calls, masters: Any) -> None:
        self._calls = connection
        self._masters = masters
        # The tokens of claims that were made here, with the cluster that granted them.
        self._tokens: dict[str, tuple[int, str]] = {}

    def claim(self, source: str, masterid: int) -> Deferred[None]:
        """See :class:`Claims`."""
        return Deferred.fromCoroutine(self._claim(source, masterid))

    def release(self, source: str) -> Deferred[None]:
        """See :class:`Claims`."""
        return Deferred.fromCoroutine(self._release(source))

    async def _find(self, source: str) -> tuple[int, str]:
        """Returns the id of a change source, created if necessary, and its cluster."""
        request = wire.FindChangeSourceIdRequest(namespace=self._calls.namespace, name=source)
        response = await self._calls.write(calls.FIND_CHANGE_SOURCE_ID, request)
        return response.changesource_id, response.header.cluster_id

    async def _claim(self, source: str, masterid: int) -> None:
        master = await self._masters.getMaster(masterid)
        if master is None:
            # As in Buildbot, with a database that checks foreign keys.
            raise ChangeSourceAlreadyClaimedError(f"there is no master {masterid} to own {source}")
        namespace = self._calls.namespace
        source_id, cluster = await self._find(source)
        find = masters_pb2.FindMasterIdRequest(namespace=namespace, name=master.name)
        found = await self._calls.write(calls.FIND_MASTER_ID, find, cluster)
        request = wire.SetChangeSourceMasterRequest(
            namespace=namespace, changesource_id=source_id, master_id=found.master_id
        )
        response = await self._calls.write(calls.SET_CHANGE_SOURCE_MASTER, request, cluster)
        if response.WhichOneof("outcome") == "already_claimed":
            holder = response.already_claimed.master_name
            raise ChangeSourceAlreadyClaimedError(f"{source} is owned by {holder}")
        self._tokens[source] = response.token, cluster

    async def _release(self, source: str) -> None:
        source_id, cluster = await self._find(source)
        token, granted_by = self._tokens.pop(source, (None, ""))
        if token is None or granted_by != cluster:
            token = await self._unleased(source_id, cluster)
        if token is None:
            return
        request = wire.ReleaseRequest(
            namespace=self._calls.namespace, changesource_id=source_id, token=token
        )
        await self._calls.write(calls.RELEASE, request, cluster)

    async def _unleased(self, source_id: int, cluster: str) -> int | None:
        """Returns the token of a claim without a lease, or None."""
        request = wire.GetChangeSourceRequest(
            namespace=self._calls.namespace, changesource_id=source_id
        )
        response = await self._calls.read(calls.GET_CHANGE_SOURCE, request, cluster)
        claimant = response.changesource.claimant
        return None if claimant.lease_id else claimant.token or None
