"""The plugin's own calls to the cluster, as Deferreds.

They do not block the reactor. Calls that delay a start, a stop or a poll have a deadline of a few
seconds. A thread of the client library renews the lease.
"""

from __future__ import annotations

import contextlib
import functools
import json
import os
import socket
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, TypeVar

from twisted.internet.defer import Deferred

from holdfast._engine import task
from holdfast._engine.credential import namespace_of, path_of
from holdfast._wire import calls, changesources_pb2, masters_pb2
from holdfast.buildbot import adapter
from holdfast.buildbot.core import connection_lease
from holdfast.buildbot.core.notes import note
from holdfast.buildbot.core.timers import steady
from holdfast.changesources import ChangeSources, Fence
from holdfast.client import Client
from holdfast.errors import AccessDenied, HoldfastError, NotFound, Refused
from holdfast.instance import Instance, Origin
from holdfast.lease import LeaseHolder, Loss
from holdfast.masters import Masters
from holdfast.removal import Removal
from holdfast.state import State
from holdfast.twisted import deferred_of
from holdfast.watch import StateDeleted, StateFilter, StatePut, Watch

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Mapping, Sequence

    from buildbot.master import BuildMaster

    from holdfast.buildbot.core.supervision import Supervision
    from holdfast.held_claim import HeldClaim
    from holdfast.state import StateItem, Value, Written

T = TypeVar("T")

START_S = 4.0
"""The longest time that a start waits for the cluster, in seconds."""
DEADLINE_S = 5.0
"""Timeout of most calls, in seconds: longer than an election."""
BRIEF_S = 1.0
"""Timeout of calls that are not essential, in seconds."""
RETRY_S = 0.1
"""Pause after a failed call, in seconds. The call itself has already waited."""
INSTANCE_FILE = "holdfast-instance"
"""File in the master's directory with the secret that identifies this installation."""
MASTER_CLASS = "holdfast.buildbot.Master"
"""Class of the objects in the cluster that describe a master to operators."""
WHO_KEY = "who"
STATUS_KEY = "status"
"""The key for a master's layout and what is running on it."""
IDLE_KEY = "idle"
"""The key that says why a master claims no change source. Absent if the master claims normally."""


@dataclass(frozen=True)
class ClusterSettings:
    """The arguments of the plugin; see :class:`holdfast.buildbot.Holdfast`."""

    endpoints: str | Sequence[str] | None = None
    namespace: str | None = None
    master_name: str | None = None
    lease: float = 10.0
    watchdog: float = 60.0
    credential: str | os.PathLike[str] | None = None
    poll_limit: float | None = None
    database: str = "separate"
    build_grace: float = 120.0
    standby: bool = False
    share: frozenset[str] = frozenset()
    """The names of the shared change sources, without logins."""
    supervision: Supervision | None = None
    is_embedded: bool = False
    """Whether the cluster is the supervisor's own node."""


class Position(NamedTuple):
    """A revision of one cluster."""

    cluster: str
    revision: int


class Plugin:
    """Marks the plugin among the services of a configuration."""

    is_shared = False
    """Whether the masters have one database."""
    everywhere: frozenset[str] = frozenset()
    """The services that also run on a standby."""
    repeatable: frozenset[str | type] = frozenset()
    """The steps that the site has marked as repeatable."""
    preferred: str | Literal[False] | None = None
    """The master that should have the role, if each has its own database."""
    share: frozenset[str] = frozenset()
    """See :class:`ClusterSettings`."""
    supervision: Supervision | None = None
    """Set if ``holdfast-buildbot`` has started the master."""
    has_run_before = False
    """With a database for each master: whether this database has had the plugin before."""

    def settings(self) -> ClusterSettings:
        """The arguments, with their defaults."""
        args, kwargs = adapter.services.arguments_of(self)
        given = {name: value for name, value in kwargs.items() if value is not None}
        # A change of these needs no new lease.
        for name in ("everywhere", "repeatable", "resume", "silence", "preferred"):
            given.pop(name, None)
        given["share"] = self.share
        if self.supervision is not None:
            given.setdefault("watchdog", self.supervision.watchdog_s)
        elif given.get("standby"):
            # A fail-over repeats the step that blocks, and all other running builds.
            given.setdefault("watchdog", 1800.0)
        settings = replace(ClusterSettings(*args, **given), supervision=self.supervision)
        return settings if self.supervision is None else self.supervision.complete(settings)


def plugins_in(config: Any) -> list[Plugin]:
    """Returns the plugin of a configuration, if it has one."""
    return [one for one in config.services.values() if isinstance(one, Plugin)]


class Cluster:
    """The cluster, as used by one master.

    Args:
        settings: the plugin's settings.
        master: the master; its reactor, name and directory are used.

    Methods raise the exceptions of the client's operations.
    """

    def __init__(self, settings: ClusterSettings, master: BuildMaster) -> None:
        self.reactor = master.reactor
        self.master_name: str = settings.master_name or master.name
        credential = path_of(settings.credential, master.basedir)
        self.client = Client(
            settings.endpoints,
            credential=credential,
            namespace=settings.namespace or namespace_of(credential),
            deadline=DEADLINE_S,
        )
        # Names are Buildbot's. If a site had to change one, its old and new masters would each
        # get their own lock or change source.
        self.client.engine.takes_any_name = True
        # A lock that the site's own code has lost must not stop the master's writes.
        self.client.engine.has_net = False
        self._settings = settings
        self._me = f"{socket.gethostname()}:{master.basedir}, pid {os.getpid()}"
        # Problems with the file are reported here, when the master starts.
        own = settings.supervision.instance_file if settings.supervision else INSTANCE_FILE
        self._instance = _instance_in(os.path.join(master.basedir, own))
        self._context = self.client.context
        self._sources = ChangeSources(self._context)
        self._state = State(self._context)

    def close(self) -> None:
        """Closes the client without waiting."""
        self.client.engine.close()

    def open_lease(self) -> Deferred[LeaseHolder]:
        """Opens a lease under the master's name; a thread renews it.

        Raises:
            LeaseHeld: another installation holds a live lease under this name.
        """
        asked = (self._context, self.master_name, self._instance, self._settings.lease)
        # Only twins use the embedded node, and their supervisor tells them of each death.
        is_watched = self._settings.standby and not self._settings.is_embedded
        if is_watched and self._settings.lease > connection_lease.GRACE_S:
            return self._deferred(connection_lease.open_lease(*asked), LeaseHolder.give_up)
        return self._deferred(LeaseHolder.open(*asked, 0.0), LeaseHolder.give_up)

    def lost(self, held: LeaseHolder | HeldClaim) -> Deferred[Loss | None]:
        """Fires with the reason when a lease or a claim is lost."""
        return self._deferred(held.lost(None))

    def close_lease(self, lease: LeaseHolder) -> Deferred[int]:
        """Ends a lease, and all claims under it.

        Raises:
            twisted.internet.defer.TimeoutError: no answer arrived; the lease will expire.
        """
        return self._deferred(lease.close()).addTimeout(BRIEF_S, steady(self.reactor))

    def abandon(self, lease: LeaseHolder) -> None:
        """Ends a lease and all its claims. Blocks, so do not call it on the reactor thread."""
        task.start(lease.close()).result()

    async def introduce(self) -> None:
        """Records which installation uses the master's name, for others that try to use it."""
        found = await self.find_object_id(self.master_name, MASTER_CLASS)
        await self._deferred(self._state.set(found, WHO_KEY, json.dumps(self._me).encode()))
        await self._deferred(self._state.delete(found, IDLE_KEY))

    async def describe(self, status: dict[str, Any]) -> None:
        """Records the master's layout and what is running on the master, for operators."""
        found = await self.find_object_id(self.master_name, MASTER_CLASS)
        await self._deferred(self._state.set(found, STATUS_KEY, json.dumps(status).encode()))

    async def tell(self, why: str) -> None:
        """Records why the master claims no change source. :meth:`introduce` clears this."""
        # Makes sure that the master is listed even if it never had a lease.
        await self._deferred(Masters(self._context).find_id(self.master_name))
        found = await self.find_object_id(self.master_name, MASTER_CLASS)
        await self._deferred(self._state.set(found, IDLE_KEY, json.dumps(why).encode()))

    async def who_is_it(self) -> str:
        """Returns the installation that uses the master's name."""
        found = await self.find_object_id(self.master_name, MASTER_CLASS)
        told = await self._deferred(self._state.get(found, WHO_KEY))
        return "unknown" if told is None else str(json.loads(told.value))

    def find_source_id(self, name: str) -> Deferred[int]:
        """Returns the cluster's id of a change source, which is created if necessary."""
        return self._deferred(self._sources.find_id(name))

    async def other_statuses(self) -> dict[str, dict[str, Any]]:
        """Returns the last status of each other master that has stored one, even if it is down."""
        found = {}
        for one in await self._deferred(Masters(self._context).list_masters()):
            told = (await self.read_object(one.name, MASTER_CLASS)).get(STATUS_KEY)
            if told is not None and one.name != self.master_name:
                found[one.name] = json.loads(told.value)
        return found

    async def position(self) -> Position:
        """Returns the cluster's current revision."""
        request = masters_pb2.ListMastersRequest(namespace=self._context.namespace)
        header = (await self._deferred(self._context.read(calls.LIST_MASTERS, request))).header
        return Position(header.cluster_id, header.revision)

    def hold_claim(
        self, lease: LeaseHolder, source_id: int, queued: Callable[[], None]
    ) -> Deferred[HeldClaim]:
        """Waits in the queue for a change source. Calls ``queued`` whenever told to wait."""

        async def hold() -> HeldClaim:
            # Nobody would poll a change source that an operator gives to this master by hand.
            lease.claims.refuse_unasked()
            tell = functools.partial(self.reactor.callFromThread, queued)
            return await lease.guard(lease.claims.hold(source_id, tell))

        return self._deferred(hold(), lease.forgo)

    def release(self, held: HeldClaim) -> Deferred[None]:
        """Ends a claim at once, and releases it.

        Raises:
            twisted.internet.defer.TimeoutError: no answer has arrived yet; the release goes on.
        """
        return self._deferred(held.release()).addTimeout(BRIEF_S, steady(self.reactor))

    async def queue_of(self, source_id: int) -> list[int]:
        """Returns the leases that wait for a change source."""
        request = changesources_pb2.GetChangeSourceRequest(
            namespace=self._context.namespace, changesource_id=source_id, with_line=True
        )
        reading = self._context.at_most(BRIEF_S).read(calls.GET_CHANGE_SOURCE, request)
        return list((await self._deferred(reading)).line.lease_ids)

    def find_object_id(self, name: str, class_name: str) -> Deferred[int]:
        """Returns the cluster's id of an object, which is created if necessary."""
        return self._deferred(self._state.get_object_id(name, class_name))

    def get_value(self, object_id: int, key: str) -> Deferred[Value | None]:
        """Reads a value."""
        return self._deferred(self._state.get(object_id, key))

    def replace_value(
        self, object_id: int, key: str, value: bytes, revision: int | None
    ) -> Deferred[Written]:
        """Writes a value if the key has this revision. 0 means no value; None, any revision."""
        return self._deferred(self._state.set(object_id, key, value, if_revision=revision))

    async def follow_values(
        self, object_id: int, seen: Callable[[str, bytes | None, int], None]
    ) -> None:
        """Calls ``seen`` with key, value and revision: for each value, then for each change.

        The value of a deleted key is None.

        Raises:
            HoldfastError: the watch has ended. The method does not return otherwise.
        """
        watch = await self._deferred(
            Watch.open(self._context, [StateFilter(object_id)], None), Watch.close
        )
        try:
            items = await self.list_values(object_id)
            listed = {item.name: item.mod_revision for item in items}
            for item in items:
                seen(item.name, item.value, item.mod_revision)
            while True:
                change = await self._deferred(watch.next())
                event = change.event
                if isinstance(event, StateDeleted):
                    seen(event.name, None, change.revision)
                elif isinstance(event, StatePut) and change.revision > listed.get(event.name, 0):
                    seen(event.name, event.value, change.revision)
        finally:
            watch.close()

    def set_value(self, object_id: int, key: str, value: bytes, fence: Fence) -> Deferred[Any]:
        """Writes a value under a fence."""
        return self._deferred(self._state.set(object_id, key, value, fence=fence))

    def delete_value(self, object_id: int, key: str, fence: Fence | None) -> Deferred[Any]:
        """Removes a value, under a fence if one is given."""
        return self._deferred(self._state.delete(object_id, key, fence=fence))

    def list_values(self, object_id: int) -> Deferred[list[StateItem]]:
        """Lists the values of an object."""
        return self._deferred(self._state.list_state(object_id))

    async def list_keys(self, object_id: int) -> list[str]:
        """Lists the keys of an object."""
        return [item.name for item in await self.list_values(object_id)]

    async def read_object(self, name: str, class_name: str) -> dict[str, StateItem]:
        """Returns the values of an object by key, and does not create the object."""
        found = await self._deferred(self._state.find_object_id(name, class_name))
        return {} if found is None else {one.name: one for one in await self.list_values(found)}

    async def replace_object(self, name: str, kind: str, items: Mapping[str, StateItem]) -> None:
        """Gives an object exactly these values, one at a time and without a fence."""
        present = await self.read_object(name, kind)
        if present or items:
            found = await self.find_object_id(name, kind)
            for key, item in items.items():
                await self.replace_value(found, key, item.value, None)
            for key in present.keys() - items.keys():
                await self.delete_value(found, key, None)

    async def remove_names(
        self, is_due: Callable[[str], bool], lists: Sequence[tuple[str, str]]
    ) -> None:
        """Removes the change sources and objects whose names are due, and such keys of ``lists``.

        Raises:
            Refused: a master owns or awaits one of the change sources.
        """
        removal = Removal(self._context)
        for source in await self._deferred(self._sources.list_changesources()):
            if is_due(source.name):
                with contextlib.suppress(NotFound):
                    await self._deferred(removal.remove_changesource(source.id))
        for one in await self._deferred(self._state.list_objects()):
            if is_due(one.name):
                with contextlib.suppress(NotFound):
                    await self._deferred(removal.remove_object(one.id, force=True))
            elif (one.name, one.class_name) in lists:
                for key in await self.list_keys(one.id):
                    if is_due(key):
                        await self.delete_value(one.id, key, None)

    def _deferred(
        self, operation: Coroutine[Any, Any, T], undo: Callable[[T], object] | None = None
    ) -> Deferred[T]:
        return deferred_of(task.start(operation, undo), undo)


@functools.cache
def _instance_in(path: str) -> Instance:
    """Returns the master's secret. The process keeps it, and its lock, across reconfigurations."""
    instance = Instance.from_file(path)
    if instance.origin not in (Origin.KEPT, Origin.CREATED):
        # The master then has to wait until its previous lease has expired.
        note(f"the secret in {os.path.basename(path)} is new: {instance.origin.value}")
    return instance


def is_final(error: HoldfastError) -> bool:
    """Whether the call itself was refused. A cluster that denies access counts as unreachable."""
    return isinstance(error, Refused) and not isinstance(error, AccessDenied)


def pause_after(error: HoldfastError) -> float:
    """Returns the delay before a retry, in seconds. A denied call has not waited yet."""
    return BRIEF_S if isinstance(error, AccessDenied) else RETRY_S
