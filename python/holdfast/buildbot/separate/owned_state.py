"""Buildbot's state connector for a master that shares its change sources.

The kind of an object decides where its state is:

- The state of a *scheduler* is in the master's own database, because it refers to rows there.
- The state of a shared *change source* is in the cluster and written under the owner's claim, so
  that the next owner continues where the last one stopped. This includes state that a poll stores
  under another name, as the pollers of pull requests do. Any other source, and one that cannot
  catch up, keeps its state in the master's own database.
- The *session secret* and the subscriptions of *chat bots* are in the master's own database, unless
  it is one of a standby's masters. Buildbot chooses their names, so equal names do not show that
  two masters are one site.
- *All other* state is in the cluster, shared by all masters.

The master's own database has a copy of the state in the cluster; see :mod:`.mirror`. While
the cluster does not answer, all code except polls uses the copies. A copy that is changed meanwhile
is written to the cluster later, unless another master has changed the value.

State that a poll stores is written when the poll has ended. Some pollers store that they have seen
a change before they add it. If that were written at once, and the owner stopped in between, the
next owner would skip the change.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Callable, TypeVar, Union

from twisted.internet import defer, task

from holdfast._wire import state_pb2 as wire
from holdfast.buildbot.connectors import StateConnector
from holdfast.buildbot.connectors.state import decoded, encoded
from holdfast.buildbot.core.claim import ClaimLost
from holdfast.buildbot.core.cluster import BRIEF_S, Position, is_final, pause_after
from holdfast.buildbot.core.notes import note, note_failure
from holdfast.buildbot.core.outage import is_outage
from holdfast.buildbot.core.stored import SESSION_SECRET
from holdfast.buildbot.core.timers import steady
from holdfast.buildbot.separate.mirror import ABSENT, OWN, Mirror, is_newer, position_in
from holdfast.buildbot.separate.poll import alone, current
from holdfast.errors import (
    HoldfastError,
    LeaseLost,
    OtherCluster,
    SessionExpired,
    StaleFence,
)

if TYPE_CHECKING:
    from buildbot.db.state import StateConnectorComponent

    from holdfast._wire.common_pb2 import Fence
    from holdfast.buildbot.connectors.state import NamedObject, RemoteId
    from holdfast.buildbot.core.claim import Claim
    from holdfast.buildbot.separate.poll import Poll
    from holdfast.client import Client

T = TypeVar("T")
Answer = Union[wire.GetStateResponse, wire.SetStateResponse, wire.CreateStateResponse]

_BOT_SUBSCRIPTIONS = "notify_events"
_BOT_WORKERS = "missing_workers"
"""Keys of Buildbot's IRC and Telegram bots. The second has local ids of workers."""


class OwnedState(StateConnector):
    """Replaces ``master.db.state``.

    Args:
        stock: Buildbot's own connector.
        client: makes the calls; belongs to the caller.
        deadline: the timeout of a call to the cluster, in seconds.
        name_of: returns the name in the cluster of a change source's object.
        is_in_cluster: returns whether the cluster has the state of a change source, by name.
        claim_of: returns the live claim on a change source, by name.
        is_away: returns whether the cluster is known not to answer.
        has_standby: whether the masters stand in for each other.

    Writing state of a change source that this master does not own raises :class:`ClaimLost` and
    changes nothing.
    """

    def __init__(
        self,
        stock: StateConnectorComponent,
        client: Client,
        *,
        deadline: float,
        name_of: Callable[[str, str], str],
        is_in_cluster: Callable[[str], bool],
        claim_of: Callable[[str], Claim | None],
        is_away: Callable[[], bool],
        has_standby: bool,
    ) -> None:
        super().__init__(stock, client, deadline=deadline)
        self._name_of = name_of
        self._is_in_cluster = is_in_cluster
        self._aliased: dict[tuple[int, str], NamedObject] = {}
        self._claim_of = claim_of
        self._is_away = is_away
        self._has_standby = has_standby
        self._mirror = Mirror(stock)
        self._begun: dict[tuple[int, str], tuple[str, str | None]] = {}
        """The values that were compared with their copies: in which cluster, under which alias."""
        self._unsent: set[tuple[int, str]] = set()
        """The copies that were changed without the cluster."""
        self._sending: defer.Deferred[None] | None = None
        self._noted: set[tuple[str, str]] = set()
        """The objects whose use without the cluster has been logged during this outage."""
        self._is_stopped = False
        self._stale_before = 0

    def prefer_copies(self, revision: int) -> None:
        """Lets the copies from an earlier cluster replace the values written before a revision."""
        self._stale_before = revision
        self._begun.clear()

    def stop(self) -> None:
        """Stops writing changed copies. After a restart, each is written when it is next read."""
        self._is_stopped = True
        if self._sending is not None:
            self._sending.cancel()

    def is_local(self, found: NamedObject, key: str) -> bool:
        """See :meth:`StateConnector.is_local`."""
        if (source := self._named_source(found)) is not None:
            return not self._is_in_cluster(source)
        if alone.get():
            return True
        is_sites = key == _BOT_SUBSCRIPTIONS or _is_secret(found, key)
        if key == _BOT_WORKERS or (is_sites and not self._has_standby):
            return True
        config, manager = self.master.config, self.master.scheduler_manager
        is_scheduler = _service(found, config.schedulers, manager.namedServices, self._cut_name)
        return is_scheduler is not None or super().is_local(found, key)

    def fence(self, found: NamedObject) -> Fence | None:
        """See :meth:`StateConnector.fence`."""
        source = self._source(found)
        if source is None:
            return None
        poll = current.get()
        if poll is not None and poll.claim.source == source:
            poll.check()
            return poll.claim.fence.to_wire()
        claim = self._claim_of(source)
        if claim is None:
            raise ClaimLost(source)
        return claim.fence.to_wire()

    async def store_held(self, poll: Poll) -> None:
        """Writes the state that a poll has stored; retries for as long as its claim is live.

        Raises:
            ClaimLost: the claim was lost before all of it was written.
        """
        for (objectid, key), value in poll.held.items():
            while True:
                try:
                    await self._store(objectid, key, value)
                    break
                except HoldfastError as error:
                    if isinstance(error, ClaimLost):
                        raise
                    if is_final(error) and not isinstance(error, SessionExpired):
                        note(f"{poll.claim.source!r}: {key!r} is not stored: {error}")
                        poll.is_partial = True
                        break
                    note(f"{poll.claim.source!r}: trying again to store {key!r}: {error}")
                    await task.deferLater(steady(self.master.reactor), pause_after(error))
                    poll.check()

    async def _get(self, objectid: int, key: str, default: Any) -> Any:
        found = await self._object(objectid)
        if found is None or self.is_local(found, key):
            return await self.stock.getState(objectid, key, default)
        poll = current.get()
        if poll is not None:
            poll.marks.has_state = True
            if (objectid, key) in poll.held:
                return poll.held[objectid, key]

        def may_use_copy() -> bool:
            source = self._source(found)
            # An owner may replace the value, so it must not start from a stale one.
            is_owner = source is not None and self._claim_of(source) is not None
            return poll is None and (not is_owner or (objectid, key) in self._begun)

        value = await self._or_here(
            found,
            may_use_copy,
            lambda: self._standing(found, objectid, key),
            lambda: self.stock.getState(objectid, key, ABSENT),
        )
        if value is not ABSENT:
            return value
        if default is self.Thunk:
            raise KeyError(f"no such state value '{key}' for object {objectid}")
        return default

    async def _set(self, objectid: int, key: str, value: Any) -> Any:
        text = encoded(value)
        found = await self._object(objectid)
        if found is None or self.is_local(found, key):
            await self.stock.setState(objectid, key, value)
            return value
        poll = current.get()
        if poll is not None and not poll.is_over and self._source(found) == poll.claim.source:
            poll.check()
            if poll.is_stopping and isinstance(value, dict):
                # A GitPoller that is stopped early stores only the branches that it has reached,
                # and would miss commits to the others.
                before = await self._get(objectid, key, {})
                text = encoded({**before, **value} if isinstance(before, dict) else value)
                poll.is_partial = True
            # A copy, because pollers change the value later.
            poll.held[objectid, key] = json.loads(text)
            return value

        async def set_here() -> Any:
            await self.stock.setState(objectid, key, value)
            self._changed_here(objectid, key)
            return value

        stands = await self._or_here(
            found,
            lambda: self._source(found) is None,
            lambda: self._store(objectid, key, value),
            set_here,
        )
        if poll is not None and poll.is_over and poll.found:
            # A listening change source has stored its progress.
            await poll.marks.clear(poll)
        return stands

    async def _create(self, objectid: int, key: str, create: Callable[[], Any]) -> Any:
        found = await self._object(objectid)
        if found is None or self.is_local(found, key):
            if found is not None and _is_secret(found, key):
                await self._make_own(objectid, key, create)
            return await self.stock.atomicCreateState(objectid, key, create)

        async def create_there() -> Any:
            present = await self._standing(found, objectid, key)
            if present is not ABSENT and present is not None:
                return present
            value = await self.db.pool.do(lambda _conn: create())
            created = await self._write_new(found, key, encoded(value))
            return await self._copied(objectid, key, created, value)

        async def create_here() -> Any:
            value = await self.stock.atomicCreateState(objectid, key, create)
            self._changed_here(objectid, key)
            return value

        # Only the cluster can create a value once for all masters. But Buildbot must start, stop
        # and reconfigure without it.
        has_copy = await self.stock.getState(objectid, key, None) is not None

        def may_use_copy() -> bool:
            return self._source(found) is None and (has_copy or self.master.initLock.locked)

        return await self._or_here(found, may_use_copy, create_there, create_here)

    async def _make_own(self, objectid: int, key: str, create: Callable[[], Any]) -> None:
        """Replaces a secret that other masters may have, through a standby or an older release."""
        present, record = await self._mirror.get(objectid, key)
        if record != OWN:
            value = await self.db.pool.do(lambda _conn: create())
            await self._mirror.store(objectid, key, value, None)
            if present is not ABSENT:
                note("this master has a session secret of its own now, so users log in again")

    async def _or_here(
        self,
        found: NamedObject,
        may_use_copy: Callable[[], bool],
        there: Callable[[], Awaitable[T]],
        here: Callable[[], Awaitable[T]],
    ) -> T:
        """Uses the cluster, and falls back to the master's own database where that is allowed."""
        name = (found.name, found.class_name)
        if not (self._is_away() and may_use_copy()):
            try:
                value = await there()
            except HoldfastError as error:
                if is_final(error) or not may_use_copy():
                    raise
            else:
                self._noted.discard(name)
                return value
        if name not in self._noted:
            self._noted.add(name)
            note(f"the state of {found.name!r} ({found.class_name}) is used without the cluster")
        return await here()

    def _changed_here(self, objectid: int, key: str) -> None:
        """Treats a value as changed without the plugin, and writes it to the cluster later."""
        self._begun.pop((objectid, key), None)
        self._mirror.changed(objectid, key)
        self._unsent.add((objectid, key))
        if not self._is_stopped and (self._sending is None or self._sending.called):
            self._sending = defer.Deferred.fromCoroutine(self._send())
            note_failure(self._sending, "copying state to the cluster")

    async def _send(self) -> None:
        """Writes the changed copies when the cluster answers again."""
        while self._unsent:
            await task.deferLater(steady(self.master.reactor), BRIEF_S)
            while self._unsent and not self._is_away():
                objectid, key = self._unsent.pop()
                try:
                    await self._standing(await self._object(objectid), objectid, key)
                except Exception as error:
                    if isinstance(error, HoldfastError) and is_final(error):
                        note(f"{key!r} is not copied to the cluster: {error}")
                    elif isinstance(error, HoldfastError) or is_outage(error):
                        self._unsent.add((objectid, key))
                        break
                    else:
                        raise

    async def _standing(self, found: NamedObject, objectid: int, key: str) -> Any:
        """Returns the current value of a key, or ABSENT."""
        read = await self._read(found, key)
        value = decoded(read.value, objectid, key) if read.found else ABSENT
        source = self._source(found)
        if source is not None and self._claim_of(source) is None:
            # Only the owner may replace it.
            return value if read.found else (await self._mirror.get(objectid, key))[0]
        answer: Answer = read
        if self._begun.get((objectid, key)) != (read.header.cluster_id, found.alias):
            copy, record = await self._mirror.get(objectid, key)
            if copy is not ABSENT and not read.found:
                note(f"copying {key!r} of {found.name!r} from this database to the cluster")
                value, answer = copy, await self._write_new(found, key, encoded(copy))
            elif copy is not ABSENT and copy != value and self._is_newer(record, read):
                note(f"{key!r} of {found.name!r} is newer in this database, copying it there")
                answer = await self._write(found, key, encoded(copy), read.mod_revision)
                value = copy
            self._begun[objectid, key] = (read.header.cluster_id, found.alias)
        return value if value is ABSENT else await self._copied(objectid, key, answer, value)

    def _is_newer(self, record: str | None, read: Answer) -> bool:
        """Whether a copy that differs from the cluster's value should replace it."""
        now = Position(read.header.cluster_id, read.header.revision)
        is_foreign = position_in(record).cluster != now.cluster
        is_preferred = is_foreign and read.mod_revision < self._stale_before
        return is_preferred or is_newer(record, read.mod_revision, now)

    async def _store(self, objectid: int, key: str, value: Any) -> Any:
        """Writes a value to the cluster; returns the current value."""
        found = await self._object(objectid)
        try:
            answer = await self._write(found, key, encoded(value))
        except (LeaseLost, OtherCluster, StaleFence) as error:
            source = self._source(found)
            if source is None:
                raise
            raise ClaimLost(source) from error
        self._begun[objectid, key] = (answer.header.cluster_id, found.alias)
        stands = await self._copied(objectid, key, answer, value)
        return None if stands is ABSENT else stands

    async def _copied(self, objectid: int, key: str, answer: Answer, mine: Any) -> Any:
        """Copies and returns the current value: ``mine``, unless the response has another.

        Returns ABSENT if a write has lost, and the value was deleted or has expired.
        """
        if isinstance(answer, wire.SetStateResponse) and not (answer.written or answer.found):
            return ABSENT
        is_other = (isinstance(answer, wire.SetStateResponse) and not answer.written) or (
            isinstance(answer, wire.CreateStateResponse) and not answer.created
        )
        value = decoded(answer.value, objectid, key) if is_other else mine
        write = Position(answer.header.cluster_id, answer.mod_revision)
        await self._mirror.put(objectid, key, value, write)
        return value

    async def _object(self, objectid: int) -> Any:
        """Returns the object of a local id, with its name in the cluster; None if unknown."""
        found = await self._objects.get(objectid)
        if found is None or (alias := self._alias(found)) == found.name:
            return found
        return self._aliased.setdefault((objectid, alias), replace(found, remote=None, alias=alias))

    def _thd_remote_id(self, found: NamedObject) -> RemoteId:
        return super()._thd_remote_id(replace(found, alias=self._alias(found)))

    def _alias(self, found: NamedObject) -> str:
        return self._name_of(self._source(found) or "", found.name)

    def _source(self, found: NamedObject) -> str | None:
        """Returns the change source to which an object belongs, by its name or by the poll."""
        source = self._named_source(found)
        poll = current.get()
        return poll.claim.source if source is None and poll is not None else source

    def _named_source(self, found: NamedObject) -> str | None:
        config, manager = self.master.config, self.master.change_svc
        configured = {source.name: source for source in config.change_sources}
        return _service(found, configured, manager.namedServices, self._cut_name)

    def _cut_name(self, name: str) -> Any:
        return self.stock.ensureLength(self.db.model.objects.c.name, name)


def _service(
    found: NamedObject, configured: Any, running: Any, cut: Callable[[str], str]
) -> str | None:
    """Returns the name of the service to which an object belongs; its class may be a base class.

    Includes services that are configured and do not run yet, and removed ones that still run.
    """
    last = found.class_name.rpartition(".")[2]
    for services in (running, configured):
        for name in [found.name] if found.name in services else services:
            if found.name in (name, cut(name)) and any(
                base.__name__ == last for base in type(services[name]).__mro__
            ):
                return str(name)
    return None


def _is_secret(found: NamedObject, key: str) -> bool:
    return (found.name, found.class_name, key) == SESSION_SECRET
