"""Shares the places of changes, and the runs that overtake them, through the cluster.

Each master writes one *entry*: the places of its open changes, and the branches on which it has
work. It also has an *inbox*, where the other masters leave their latest runs on those branches. So
the cluster's share grows with the unfinished work, not with the history.

The methods raise the exceptions of the client's operations.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field, fields
from typing import TYPE_CHECKING, Any, TypeVar

from buildbot.process.results import CANCELLED

from holdfast.buildbot.separate.order.history import digest

if TYPE_CHECKING:
    from holdfast.buildbot.core.cluster import Cluster
    from holdfast.buildbot.separate.order.history import Change, Work
    from holdfast.state import Value

R = TypeVar("R", "Entry", "Run")

ENTRIES = ("entries", "holdfast.buildbot.Order")
INBOX_CLASS = "holdfast.buildbot.Runs"
OPEN_MAX = 5000
"""The most changes, and the most branches, in an entry: each build reads all entries."""
SOURCES_MAX = 4
"""The most runs under one key of an inbox: the latest one for each source."""


@dataclass(frozen=True)
class Entry:
    """A master's open work."""

    places: dict[str, int] = field(default_factory=dict)
    """By the key of the change."""
    branches: list[str] = field(default_factory=list)
    sources: dict[str, str] = field(default_factory=dict)
    """By the key of the change: a digest of the name of its shared source."""


@dataclass(frozen=True)
class Run:
    """A build on another master. The other fields are those of its :class:`.history.Work`."""

    place: int
    source: str
    revision: str
    kind: str
    stamps: list[dict[str, Any]]
    properties: dict[str, list[Any]]
    results: int | None
    """None if the build has only begun."""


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
        found = {one.name: _parsed(Entry, json.loads(one.value)) for one in items}
        return {self.me: Entry(), **found}

    async def place(
        self, new: dict[Change, str | None], old: list[Change], branches: set[str]
    ) -> None:
        """Places the new changes, which map to their sources. Forgets all but what is given."""
        entries = await self.entries()
        before = entries[self.me]
        top = max((place for one in entries.values() for place in one.places.values()), default=0)
        places = {one.key: before.places[one.key] for one in old if one.key in before.places}
        places.update({one.key: top + nth for nth, one in enumerate(new, 1)})
        latest = sorted({*old, *new}, reverse=True)
        listed = dict.fromkeys([*(one.branch for one in latest), *sorted(branches)])
        places = dict(list(places.items())[-OPEN_MAX:])
        known = {**before.sources, **{one.key: source for one, source in new.items() if source}}
        sources = {key: known[key] for key in places if key in known}
        entry = Entry(places, list(listed)[:OPEN_MAX], sources)
        await self._cluster.replace_value(
            await self._id(*ENTRIES), self.me, _text(asdict(entry)), None
        )
        if set(before.branches) - set(entry.branches):
            await self._empty_inbox(set(entry.branches))

    async def runs(self, work: Work) -> list[Run]:
        """Returns the other masters' latest begun and finished runs that may overtake a request."""
        inbox, found = await self._id(self.me, INBOX_CLASS), []
        for stage in ("begun", "finished"):
            found += _runs(await self._cluster.get_value(inbox, _key(work, stage)))
        return found

    async def announce(self, master: str, work: Work, run: Run) -> None:
        """Leaves a run in a master's inbox, unless its source has a later one there.

        A cancelled run is taken out instead.
        """
        inbox = await self._id(master, INBOX_CLASS)
        key = _key(work, "begun" if run.results in (None, CANCELLED) else "finished")
        while True:
            there = await self._cluster.get_value(inbox, key)
            runs = [
                one for one in _runs(there) if (one.place, one.source) != (run.place, run.source)
            ]
            if run.results != CANCELLED:
                runs.append(run)
            latest: dict[str, Run] = {}
            for one in sorted(runs, key=lambda one: -one.place):
                latest.setdefault(one.source, one)
            value = _text([asdict(one) for one in latest.values()][:SOURCES_MAX])
            revision = 0 if there is None else there.mod_revision
            if (await self._cluster.replace_value(inbox, key, value, revision)).written:
                return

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
    return f"{work.change.branch}/{digest([work.builder, work.scheduler])}/{stage}"


def _text(value: Any) -> bytes:
    return json.dumps(value, separators=(",", ":")).encode()


def _runs(stored: Value | None) -> list[Run]:
    return [] if stored is None else [_parsed(Run, one) for one in json.loads(stored.value)]


def _parsed(kind: type[R], members: dict[str, Any]) -> R:
    """Ignores the fields of later releases. An entry of an earlier one has no sources."""
    return kind(**{one.name: members[one.name] for one in fields(kind) if one.name in members})
