"""Buildbot's state connector, with the values in the cluster.

An object id is the id of the object's row in the master's own database. The connector looks up the
object's name and class there, once, and uses the cluster's object of that name and class. So ids
that services remember stay valid when the connector is replaced or restored, and local tables can
refer to them. When the object is removed, or another cluster replaces this one, the object is
looked up again by its name.

These values stay in the master's own database:

- values that contain ids of local rows (:data:`LOCAL_KEYS`);
- values of an id without an object, which has no name in the cluster.

Differences from Buildbot 4.3.0:

- All methods shorten a key of more than 255 characters in the same way. Buildbot shortens it only
  in ``setState``, and then does not find it.
- ``setState`` fires with the current value, as documented. Buildbot fires with None.
- Keys, and names and classes of objects, have at least one character, and a value has at most
  1 MiB. Otherwise the cluster refuses the call with ``holdfast.errors.Refused``.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Callable, NamedTuple, cast

import sqlalchemy as sa
from buildbot.db.state import ObjDict, StateConnectorComponent
from buildbot.util.lru import AsyncLRUCache
from twisted.internet.defer import Deferred

from holdfast._wire import calls
from holdfast._wire import state_pb2 as wire
from holdfast._wire.common_pb2 import Fence
from holdfast.buildbot.connectors.calls import Calls, Res
from holdfast.errors import NotFound, OtherCluster

if TYPE_CHECKING:
    from holdfast.client import Client

LOCAL_KEYS = frozenset({"upstream_bsids", "lastCodebases"})
"""Scheduler keys whose values contain local ids of buildsets and changes."""

_OBJECTS_MAX = 10_000
"""The size of the cache of objects: more than a site with thousands of builders needs."""


class RemoteId(NamedTuple):
    """The id of an object in the cluster."""

    object_id: int
    cluster: str
    """The cluster that assigned the id."""


@dataclass
class NamedObject:
    """The object of a local id."""

    name: str
    """As in the local database: shortened if it was too long."""
    class_name: str
    remote: RemoteId | None = None
    """The object in the cluster; None until it is looked up."""
    alias: str | None = None
    """Its name in the cluster, if that is another one."""


class StateConnector:
    """Replaces ``master.db.state``.

    Args:
        stock: Buildbot's own connector, which still assigns ids.
        client: makes the calls; belongs to the caller.
        deadline: the timeout of a call to the cluster, in seconds.

    All methods except ``thd…`` are for the reactor's thread. Besides Buildbot's own exceptions,
    they raise :class:`holdfast.errors.HoldfastError` if the cluster refuses a call or does not
    answer in time.
    """

    Thunk = StateConnectorComponent.Thunk
    """The default value of ``default``; callers compare it by identity."""

    def __init__(
        self, stock: StateConnectorComponent, client: Client, *, deadline: float = 5.0
    ) -> None:
        self.db = stock.db
        self.stock = stock
        self._calls = Calls(client, deadline)
        # Not one of the master's caches: those are keyed by name, so the first connector that used
        # the name would keep filling them.
        self._objects = AsyncLRUCache(self._find_object, _OBJECTS_MAX)

    @property
    def master(self) -> Any:
        """The master of this connector."""
        return self.db.master

    def is_local(self, found: NamedObject, key: str) -> bool:  # noqa: ARG002
        """Returns whether a value stays in the master's own database."""
        return key in LOCAL_KEYS

    def fence(self, found: NamedObject) -> Fence | None:  # noqa: ARG002
        """Returns the claim for a write; the cluster refuses the write once the claim has ended.

        Called in the context of the caller before the write is sent. If it raises an exception,
        nothing is sent.
        """
        return None

    def getObjectId(self, name: str, class_name: str) -> Deferred[int]:  # noqa: N802
        """Returns the local id of an object, which is created if necessary."""
        return cast("Deferred[int]", self.stock.getObjectId(name, class_name))

    def getState(  # noqa: N802
        self, objectid: int, name: str, default: Any = Thunk
    ) -> Deferred[Any]:
        """Returns the value of a key, or ``default`` if it has none.

        Raises:
            KeyError: the key has no value, and no default is given.
            TypeError: the stored value is not JSON.
        """
        return Deferred.fromCoroutine(self._get(objectid, self._cut(name), default))

    def setState(self, objectid: int, name: str, value: Any) -> Deferred[Any]:  # noqa: N802
        """Overwrites the value of a key, and returns the current value.

        The result differs from ``value`` only if another master wrote concurrently, and is None if
        the value was deleted or expired meanwhile. ``value`` is encoded before the method returns.

        Raises:
            TypeError: ``value`` cannot be encoded as JSON; nothing changes.
        """
        return Deferred.fromCoroutine(self._set(objectid, self._cut(name), value))

    def atomicCreateState(  # noqa: N802
        self, objectid: int, name: str, thd_create_callback: Callable[[], Any]
    ) -> Deferred[Any]:
        """Returns the value of a key. If it has none, ``thd_create_callback`` creates it.

        If several masters create it at the same time, one value is stored, and all of them get it.
        The callback runs in a thread of the database. None counts as no value, but is not replaced.

        Raises:
            TypeError: the stored value is not JSON, or the new one cannot be encoded as JSON.
        """
        return Deferred.fromCoroutine(self._create(objectid, self._cut(name), thd_create_callback))

    def thdGetObjectId(self, conn: sa.Connection, name: str, class_name: str) -> ObjDict:  # noqa: N802
        """Like :meth:`getObjectId`, but on a local database connection and without a reactor."""
        return self.stock.thdGetObjectId(conn, name, class_name)

    def thdGetState(  # noqa: N802
        self, conn: sa.Connection, objectid: int, name: str, default: Any = Thunk
    ) -> Any:
        """Like :meth:`getState`, but without a reactor. Blocks."""
        name = self._cut(name)
        found = self._thd_find_object(conn, objectid)
        if found is None or self.is_local(found, name):
            return self.stock.thdGetState(conn, objectid, name, default=default)
        response = self._thd_read(found, name)
        if response.is_object_gone:
            response = self._thd_read(found, name)
        return self._got(response, objectid, name, default)

    def thdSetState(  # noqa: N802
        self, conn: sa.Connection, objectid: int, name: str, value: Any
    ) -> Any:
        """Like :meth:`setState`, but without a reactor. Blocks."""
        text, name = encoded(value), self._cut(name)
        found = self._thd_find_object(conn, objectid)
        if found is None or self.is_local(found, name):
            self.stock.thdSetState(conn, objectid, name, value)
            return value
        remote = self._thd_remote_id(found)
        set_ = self._set_request(remote.object_id, name, text, self.fence(found))
        response = self._calls.start_write(calls.SET_STATE, set_, remote.cluster).result()
        return _after_set(response, objectid, name, value)

    async def _get(self, objectid: int, key: str, default: Any) -> Any:
        found = await self._objects.get(objectid)
        if found is None or self.is_local(found, key):
            return await self.stock.getState(objectid, key, default)
        return self._got(await self._read(found, key), objectid, key, default)

    async def _set(self, objectid: int, key: str, value: Any) -> Any:
        text = encoded(value)
        found = await self._objects.get(objectid)
        if found is None or self.is_local(found, key):
            await self.stock.setState(objectid, key, value)
            return value
        response = await self._write(found, key, text)
        return _after_set(response, objectid, key, value)

    async def _create(self, objectid: int, key: str, create: Callable[[], Any]) -> Any:
        found = await self._objects.get(objectid)
        if found is None or self.is_local(found, key):
            return await self.stock.atomicCreateState(objectid, key, create)
        present = await self._get(objectid, key, None)
        if present is not None:
            return present
        value = await self.db.pool.do(lambda _conn: create())
        created = await self._write_new(found, key, encoded(value))
        return value if created.created else decoded(created.value, objectid, key)

    async def _read(self, found: NamedObject, key: str) -> wire.GetStateResponse:
        """Reads a value in the cluster."""

        def get(remote: RemoteId) -> Deferred[wire.GetStateResponse]:
            request = self._get_request(remote.object_id, key)
            return self._calls.read(calls.GET_STATE, request, remote.cluster)

        response = await self._with_remote_id(found, get)
        if not response.is_object_gone:
            return response
        found.remote = None
        return await self._with_remote_id(found, get)

    async def _write(
        self, found: NamedObject, key: str, text: bytes, if_revision: int | None = None
    ) -> wire.SetStateResponse:
        """Overwrites a value in the cluster. With ``if_revision``, only at that revision."""

        def set_(remote: RemoteId) -> Deferred[wire.SetStateResponse]:
            request = self._set_request(remote.object_id, key, text, self.fence(found))
            if if_revision is not None:
                request.if_revision = if_revision
            return self._calls.write(calls.SET_STATE, request, remote.cluster)

        return await self._with_remote_id(found, set_)

    async def _write_new(
        self, found: NamedObject, key: str, text: bytes
    ) -> wire.CreateStateResponse:
        """Writes a value to the cluster unless the key already has one."""

        def create(remote: RemoteId) -> Deferred[wire.CreateStateResponse]:
            request = wire.CreateStateRequest(
                namespace=self._calls.namespace,
                object_id=remote.object_id,
                name=key,
                value=text,
                fence=self.fence(found),
            )
            return self._calls.write(calls.CREATE_STATE, request, remote.cluster)

        while (answer := await self._with_remote_id(found, create)).is_gone:
            pass  # The value that it has lost to was deleted at once.
        return answer

    def _find_object(self, objectid: int) -> Deferred[NamedObject | None]:
        found: Deferred[NamedObject | None] = self.db.pool.do(self._thd_find_object, objectid)
        return found

    def _thd_find_object(self, conn: sa.Connection, objectid: int) -> NamedObject | None:
        objects = self.db.model.objects.c
        query = sa.select(objects.name, objects.class_name).where(objects.id == objectid)
        row = conn.execute(query).first()
        return None if row is None else NamedObject(row.name, row.class_name)

    async def _with_remote_id(
        self, found: NamedObject, call: Callable[[RemoteId], Deferred[Res]]
    ) -> Res:
        """Makes a call for an object, which is looked up again if its id is no longer valid."""
        try:
            return await call(await self._remote_id(found))
        except (NotFound, OtherCluster):
            found.remote = None
            return await call(await self._remote_id(found))

    async def _remote_id(self, found: NamedObject) -> RemoteId:
        remote = found.remote
        if remote is None:
            response = await self._calls.write(calls.GET_OBJECT_ID, self._id_request(found))
            remote = found.remote = RemoteId(response.object_id, response.header.cluster_id)
        return remote

    def _thd_read(self, found: NamedObject, key: str) -> wire.GetStateResponse:
        remote = self._thd_remote_id(found)
        get = self._get_request(remote.object_id, key)
        return self._calls.start_read(calls.GET_STATE, get, remote.cluster).result()

    def _thd_remote_id(self, found: NamedObject) -> RemoteId:
        response = self._calls.start_write(calls.GET_OBJECT_ID, self._id_request(found)).result()
        return RemoteId(response.object_id, response.header.cluster_id)

    def _id_request(self, found: NamedObject) -> wire.GetObjectIdRequest:
        name = found.alias or found.name
        return wire.GetObjectIdRequest(
            namespace=self._calls.namespace, name=name, class_name=found.class_name
        )

    def _get_request(self, object_id: int, key: str) -> wire.GetStateRequest:
        return wire.GetStateRequest(namespace=self._calls.namespace, object_id=object_id, name=key)

    def _set_request(
        self, object_id: int, key: str, text: bytes, fence: Fence | None
    ) -> wire.SetStateRequest:
        return wire.SetStateRequest(
            namespace=self._calls.namespace,
            object_id=object_id,
            name=key,
            value=text,
            fence=fence,
        )

    def _got(self, response: wire.GetStateResponse, objectid: int, key: str, default: Any) -> Any:
        if response.found:
            return decoded(response.value, objectid, key)
        if default is self.Thunk:
            raise KeyError(f"no such state value '{key}' for object {objectid}")
        return default

    def _cut(self, name: str) -> str:
        """Shortens a key that is too long for Buildbot's table, as Buildbot does: with a hash."""
        return cast("str", self.stock.ensureLength(self.db.model.object_state.c.name, name))


def _after_set(response: wire.SetStateResponse, objectid: int, key: str, mine: Any) -> Any:
    """Returns the value that stands after a write; None if it lost, and the key has no value."""
    if response.written:
        return mine
    return decoded(response.value, objectid, key) if response.found else None


def encoded(value: Any) -> bytes:
    """Returns a value as JSON, as Buildbot writes it; raises ``TypeError`` if this fails."""
    try:
        return json.dumps(value).encode("ascii")
    except (TypeError, ValueError) as error:
        raise TypeError(f"Error encoding JSON for {value!r}") from error


def decoded(text: bytes, objectid: int, key: str) -> Any:
    """Returns the value of a JSON text; raises ``TypeError`` if it is not JSON."""
    try:
        return json.loads(text.decode("utf-8"))
    except ValueError as error:
        raise TypeError(f"JSON error loading state value '{key}' for {objectid}") from error
