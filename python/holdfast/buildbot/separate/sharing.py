"""Moves a change source's progress when a master begins or ends to share it, and names its claim.

The master's database records the *mode* in which each source ran last.

- A source that is no longer shared first copies the cluster's progress, because the copy of a
  master that has only waited is stale.
- A source that has progress of its own first *catches up*: it polls once without a claim. The
  cluster's progress may have begun later, and lack the commits in between.
- A shared source keeps a *former name*, with a login or the number of a slot, as long as a master
  of release 0.13.0 exists. Then the owner of that claim moves the progress to the plain name.

The coroutines raise the exceptions of the client's operations and of the database.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any, Callable

import sqlalchemy as sa

from holdfast.buildbot import adapter
from holdfast.buildbot.core.cluster import plugins_in
from holdfast.buildbot.core.logins import without_logins
from holdfast.buildbot.core.notes import note
from holdfast.buildbot.core.status import UPGRADED, claims_in
from holdfast.buildbot.core.stored import COPIES, PULLS, UNSHARED, mode_name
from holdfast.buildbot.polling.pollers import can_catch_up
from holdfast.buildbot.separate import mirror, slots

if TYPE_CHECKING:
    from buildbot.master import BuildMaster

    from holdfast.buildbot.adapter.patches import Call
    from holdfast.buildbot.core.cluster import Cluster, Position

Names = tuple[str, str]
"""Name and class of an object in the master's database."""

SHARED = "shared"
EARLIER = "earlier"
"""The mode of a source whose progress may still be where an earlier release has put it."""
LAST_EARLIER = "last_earlier_source"
"""The key for the highest id of the change sources that an earlier release has known."""


class Sharing:
    """The change sources of one master.

    ``cluster`` raises ``HoldfastError`` if the master has no lease. ``moved`` makes a change source
    start anew, in a later turn.
    """

    def __init__(
        self, master: BuildMaster, cluster: Callable[[], Cluster], moved: Call, *, has_standby: bool
    ) -> None:
        self._master, self._cluster, self._moved = master, cluster, moved
        self._has_standby = has_standby
        self._stock = master.db.state
        self._mirror = mirror.Mirror(self._stock)
        self.former: dict[str, str] = {}
        """The suffixes of the sources that use a former name."""
        self._pulls: dict[tuple[str, str], str] = {}
        """The names of the objects with pull requests, by change source and Buildbot's name."""
        self._began: dict[str, Position] = {}
        """The position of the cluster before each catch-up."""
        self._awaited: list[str] = []
        self.copied: set[str] = set()
        """The sources whose progress has come from the cluster since they last ran."""

    async def start(self) -> None:
        """At the first start of this release, records which change sources are older."""
        self._copies = await self._stock.getObjectId(*COPIES)
        self._last_earlier = await self._stock.getState(self._copies, LAST_EARLIER, None)
        if self._last_earlier is None:
            is_used = any(one.has_run_before for one in plugins_in(self._master.config))
            known = await self._master.db.changesources.getChangeSources() if is_used else []
            self._last_earlier = max((one.id for one in known), default=0)
            await self._stock.setState(self._copies, LAST_EARLIER, self._last_earlier)

    def name_of(self, source: str, name: str | None = None) -> str:
        """Returns the name in the cluster of a change source's claim, or of one of its objects."""
        return self._name(source, name, self.former.get(source))

    async def is_dropped(self, service: Any) -> bool:
        """Whether a shared source only awaits its removal by a reconfiguration.

        It must not count as unshared, or it would repeat the others' commits when it returns.
        """
        is_kept = any(one.name == service.name for one in self._master.config.change_sources)
        return not is_kept and await self._mode(service) == SHARED

    async def leave(self, service: Any) -> None:
        """Prepares a change source to run without a claim."""
        mode = await self._mode(service)
        is_stale = mode == EARLIER or (mode == SHARED and not await self._is_changed(service))
        # One that is running has gone on from this database.
        if is_stale and can_catch_up(service) and not service.active:
            slot = await self._slot(service, mode)
            if slot is not None:
                await self._copy(service, slot)
        if mode != UNSHARED:
            await self._set_mode(service, UNSHARED)

    async def join(self, service: Any) -> bool:
        """Prepares a change source to claim. Returns False if it has to catch up first."""
        mode, source = await self._mode(service), service.name
        slot = await self._slot(service, mode)
        if slot is None or not slot.is_own:
            await self.leave(service)
            mode, slot = UNSHARED, slots.Slot()
        if slot.suffix or without_logins(source) != source:
            self.former[source] = slot.suffix
            await self.choose(source)
        is_own = mode == UNSHARED or (mode != EARLIER and await self._is_changed(service))
        # SVNPoller and P4Source have their progress outside the database.
        has_memory = mode in (None, UNSHARED) and getattr(service, "last_change", None) is not None
        may_poll = not self._has_standby and adapter.activity.polls_of(service)
        if may_poll and (has_memory or (is_own and await self._values(service))):
            await self._offer(service)
            self._began[source] = await self._cluster().position()
            return False
        if is_own or mode != SHARED:
            at = await self._cluster().position() if mode == UNSHARED else None
            await self._record(service, at)
            if not self.former.get(source):
                await self._set_mode(service, SHARED)
        return True

    async def caught_up(self, service: Any) -> None:
        """Lets the progress of a catch-up replace all that the cluster had before it."""
        await self._record(service, self._began.pop(service.name))
        await self._set_mode(service, SHARED)

    async def choose(self, source: str) -> str:
        """See :class:`.ownership.Names`."""
        service = self._master.change_svc.namedServices.get(source)
        if service is not None and not self._has_standby:
            await self._name_pulls(service)
        if service is not None and await self.may_move(source):
            # The masters of a standby have one progress, even if their logins differ.
            has_moved = self._has_standby and await self._is_in_use(source)
            if has_moved or not await self._former_progress(service, self.former.get(source)):
                self.former.pop(source, None)
        return self.name_of(source)

    async def confirm(self, source: str) -> bool:
        """See :class:`.ownership.Names`. Moves the progress to the plain name, if that is due."""
        if not await self.may_move(source):
            return True
        service, suffix = self._master.change_svc.namedServices[source], self.former[source]
        progress = await self._former_progress(service, suffix)
        if not await self._is_in_use(source):
            for (name, kind), items in progress.items():
                await self._cluster().replace_object(self._name(source, name, None), kind, items)
        elif progress and not self._has_standby:
            # The other masters have their own progress, so this one catches up.
            await self._copy(service, slots.Slot(suffix))
            await self._set_mode(service, UNSHARED)
        for name, kind in progress:
            await self._cluster().replace_object(self._name(source, name, suffix), kind, {})
        self.former.pop(source, None)
        note(f"{source!r} has moved from its former name")
        self._moved(source)
        return False

    async def may_move(self, source: str) -> bool:
        """Whether a change source has a former name, which no master of 0.13.0 can use any more."""
        if source not in self.former:
            return False
        found = await self._cluster().other_statuses()
        old = [
            x for x in found if found[x].get("layout") == "separate" and UPGRADED not in found[x]
        ]
        if old and old != self._awaited:
            note(f"change sources keep their former names for older masters: {', '.join(old)}")
        self._awaited = old
        return not old

    async def _slot(self, service: Any, mode: str | None) -> slots.Slot | None:
        """Returns where the cluster has this master's progress."""
        if mode != EARLIER or self._has_standby:
            return slots.Slot()
        names = [
            self._cluster().master_name,
            *await self._stock.getState(self._copies, "names", []),
        ]
        return await slots.find(self._cluster(), self._cut(service.name), names)

    async def _copy(self, service: Any, slot: slots.Slot) -> None:
        """Copies the progress from the cluster, except where the database is ahead."""
        await self._name_pulls(service)
        now, source = await self._cluster().position(), service.name
        suffix = slot.suffix if await self._former_progress(service, slot.suffix) else None
        for (name, kind), id_ in (await self._objects(service)).items():
            items = await self._cluster().read_object(self._name(source, name, suffix), kind)
            if slot.is_merged and (name, kind) == (self._cut(source), type(service).__name__):
                saved = await self._cluster().read_object(name, slots.SAVED_CLASS)
                items = slots.part_of(service, saved if slot.is_saved else items)
            copies = await self._mirror.all(id_)
            for key, item in items.items():
                if key not in copies or not mirror.is_newer(copies[key][1], item.mod_revision, now):
                    at = now._replace(revision=item.mod_revision)
                    await self._mirror.store(id_, key, json.loads(item.value), at)
        self.copied.add(source)
        note(f"{source!r} continues from the progress that the cluster had for this master")

    async def _offer(self, service: Any) -> None:
        """Gives the cluster a first progress, so that no owner begins after the catch-up."""
        for (name, kind), id_ in (await self._objects(service)).items():
            there, mine = (self.name_of(service.name, name), kind), await self._mirror.all(id_)
            if (
                mine
                and name == self._cut(service.name)
                and not await self._cluster().read_object(*there)
            ):
                found = await self._cluster().find_object_id(*there)
                for key, (value, _) in mine.items():
                    await self._cluster().replace_value(found, key, json.dumps(value).encode(), 0)

    async def _record(self, service: Any, at: Position | None) -> None:
        """Counts the database's progress as a copy. None keeps the position of each value."""
        for objectid, key, value, before in await self._values(service):
            if at or before != mirror.record_of(value, mirror.position_in(before)):
                await self._mirror.store(objectid, key, value, at or mirror.position_in(before))

    async def _name_pulls(self, service: Any) -> None:
        """Buildbot names the object with pull requests after the repository.

        The first shared poller keeps that name, and one with another name gets its own object.
        """
        for name, _ in adapter.pollers.pull_objects(service):
            pulls, key = await self._cluster().find_object_id(*PULLS), self._cut(name)
            source = without_logins(service.name)
            await self._cluster().replace_value(pulls, key, json.dumps(source).encode(), 0)
            first = await self._cluster().get_value(pulls, key)
            if first is None or json.loads(first.value) != source:
                self._pulls[service.name, key] = f"{name} of {source}"

    async def _is_in_use(self, source: str) -> bool:
        """Whether another master shares a change source under its plain name."""
        others = (await self._cluster().other_statuses()).values()
        return any(without_logins(source) in claims_in(one) for one in others)

    async def _former_progress(self, service: Any, suffix: str | None) -> dict[Names, slots.Items]:
        """Returns the values that the cluster has under a former name."""
        found = {}
        for name, kind in await self._objects(service):
            former = self._name(service.name, name, suffix)
            if former != self._name(service.name, name, None):
                found[name, kind] = await self._cluster().read_object(former, kind)
        return found if any(found.values()) else {}

    async def _is_changed(self, service: Any) -> bool:
        return any(mirror.is_changed(*one[2:]) for one in await self._values(service))

    async def _values(self, service: Any) -> list[tuple[int, str, Any, str | None]]:
        """Returns the progress in the database: object id, key, value and record."""
        found = {
            id_: await self._mirror.all(id_) for id_ in (await self._objects(service)).values()
        }
        return [(id_, key, *both) for id_ in found for key, both in found[id_].items()]

    async def _objects(self, service: Any) -> dict[Names, int]:
        """Returns the ids of the objects with a source's name and class, or its pull requests."""
        name, objects = self._cut(service.name), self._master.db.model.objects.c
        query = sa.select(objects.class_name).where(objects.name == name)
        known = await self._master.db.pool.do(lambda conn: conn.scalars(query).all())
        bases = {base.__name__ for base in type(service).__mro__}
        kinds = {type(service).__name__, *(x for x in known if x.rpartition(".")[2] in bases)}
        found = [*((name, kind) for kind in sorted(kinds)), *adapter.pollers.pull_objects(service)]
        return {(self._cut(x), kind): await self._stock.getObjectId(x, kind) for x, kind in found}

    def _name(self, source: str, name: str | None, suffix: str | None) -> str:
        """``name`` is an object's in the database. Any suffix but None gives a former name."""
        whole = source if suffix is not None else without_logins(source)
        if name is not None and name != self._cut(source):
            whole = self._pulls.get((source, name), name)
        return self._cut(whole + (suffix or "")) if name or suffix else whole

    async def _mode(self, service: Any) -> str | None:
        """Returns None for a change source that has not run with the plugin."""
        usual = EARLIER if 0 < (service.serviceid or 0) <= self._last_earlier else None
        mode: str | None = await self._stock.getState(self._copies, mode_name(service.name), usual)
        return mode

    async def _set_mode(self, service: Any, mode: str) -> None:
        await self._stock.setState(self._copies, mode_name(service.name), mode)

    def _cut(self, name: str) -> str:
        return str(self._stock.ensureLength(self._master.db.model.objects.c.name, name))
