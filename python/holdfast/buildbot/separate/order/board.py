"""Shares the places of changes, and the runs that overtake them, through the cluster.

Each master writes one *entry*: the places of its open changes, and the branches on which it has
work. It also has an *inbox*, where the other masters leave their latest runs on those branches. So
the cluster's share grows with the unfinished work, not with the history.

The methods raise the exceptions of the client's operations.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field, fields
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

from holdfast.buildbot.separate.order.history import digest

if TYPE_CHECKING:
    from holdfast.buildbot.core.cluster import Cluster
    from holdfast.buildbot.separate.order.history import Change, Work

R = TypeVar("R", "Entry", "Run")

ENTRIES = ("entries", "holdfast.buildbot.Order")
INBOX_CLASS = "holdfast.buildbot.Runs"
OPEN_MAX = 5000
"""The most changes, and the most branches, in an entry: each build reads all entries."""


@dataclass(frozen=True)
class Entry:
    """A master's open work."""

    places: dict[str, int] = field(default_factory=dict)
    """By the key of the change."""
    branches: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class Run:
    """A build on another master. The other fields are those of its :class:`.history.Work`."""

    place: int
    revision: str
    kind: str
    stamps: list[dict[str, Any]]
    properties: dict[str, list[Any]]
    results: int | None
    """None if the build has only begun."""


class Runs(NamedTuple):
    """The runs with the highest places, for one builder and branch."""

    begun: Run | None
    finished: Run | None


class Board:
    """One master's view."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.me = cluster.master_name
        self._ids: dict[tuple[str, str], int] = {}

    def forget_ids(self) -> None:
        """Looks the objects up again, because another cluster may have replaced this one."""
        self._ids.clear()

    async def entries(self) -> dict[str, Entry]:
        """Returns the entries by master. This master always has one."""
        items = await self._cluster.list_values(await self._id(*ENTRIES))
        return {self.me: Entry(), **{one.name: _parsed(Entry, one.value) for one in items}}

    async def place(self, new: list[Change], old: list[Change], branches: set[str]) -> None:
        """Places the new changes. Forgets all but the given changes and branches."""
        entries = await self.entries()
        before = entries[self.me]
        top = max((place for one in entries.values() for place in one.places.values()), default=0)
        places = {one.key: before.places[one.key] for one in old if one.key in before.places}
        places.update({one.key: top + nth for nth, one in enumerate(new, 1)})
        latest = sorted({*old, *new}, reverse=True)
        listed = dict.fromkeys([*(one.branch for one in latest), *sorted(branches)])
        entry = Entry(dict(list(places.items())[-OPEN_MAX:]), list(listed)[:OPEN_MAX])
        await self._cluster.replace_value(await self._id(*ENTRIES), self.me, _text(entry), None)
        if set(before.branches) - set(entry.branches):
            await self._empty_inbox(set(entry.branches))

    async def runs(self, work: Work) -> Runs:
        """Returns what the other masters have run with a request's builder and branch."""
        inbox, found = await self._id(self.me, INBOX_CLASS), []
        for stage in Runs._fields:
            value = await self._cluster.get_value(inbox, _key(work, stage))
            found.append(None if value is None else _parsed(Run, value.value))
        return Runs(*found)

    async def announce(self, master: str, work: Work, run: Run) -> None:
        """Leaves a run in a master's inbox, unless a run with a higher place is there."""
        inbox = await self._id(master, INBOX_CLASS)
        key = _key(work, "begun" if run.results is None else "finished")
        while True:
            there = await self._cluster.get_value(inbox, key)
            if there is not None and _parsed(Run, there.value).place > run.place:
                return
            revision = 0 if there is None else there.mod_revision
            if (await self._cluster.replace_value(inbox, key, _text(run), revision)).written:
                return

    async def withdraw(self, master: str, work: Work, place: int) -> None:
        """Takes a run that has begun out of a master's inbox."""
        inbox, key = await self._id(master, INBOX_CLASS), _key(work, "begun")
        there = await self._cluster.get_value(inbox, key)
        if there is not None and _parsed(Run, there.value).place == place:
            await self._cluster.delete_value(inbox, key, None)

    async def _empty_inbox(self, kept: set[str]) -> None:
        inbox = await self._id(self.me, INBOX_CLASS)
        for key in await self._cluster.list_keys(inbox):
            if key.partition("/")[0] not in kept:
                await self._cluster.delete_value(inbox, key, None)

    async def _id(self, name: str, class_name: str) -> int:
        if (name, class_name) not in self._ids:
            self._ids[name, class_name] = await self._cluster.find_object_id(name, class_name)
        return self._ids[name, class_name]


def _key(work: Work, stage: str) -> str:
    return f"{work.change.branch}/{digest(work.builder)}/{stage}"


def _text(record: Entry | Run) -> bytes:
    return json.dumps(asdict(record), separators=(",", ":")).encode()


def _parsed(kind: type[R], text: bytes) -> R:
    """Ignores the fields of later releases."""
    members = json.loads(text)
    return kind(**{one.name: members[one.name] for one in fields(kind)})
