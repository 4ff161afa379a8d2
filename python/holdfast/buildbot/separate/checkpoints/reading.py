"""Decides which of a master's rows belong in its checkpoint, and keeps them up to date.

They are the unfinished work, and what reporters look up about it. The builders, the open buildsets
and the schedulers need builds, requests, buildsets and changes (:mod:`.entries`).

Only the first read takes all of them. Later ones follow the writes (:mod:`.touches`). An *audit*
also looks at all open requests and waiting changes, which another program may have edited.
"""

from __future__ import annotations

import json
import math
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, NamedTuple

from buildbot.process.results import RETRY, SUCCESS

from holdfast.buildbot.separate.checkpoints import records, rows
from holdfast.buildbot.separate.checkpoints.entries import Entries
from holdfast.buildbot.separate.checkpoints.journal import part
from holdfast.buildbot.separate.checkpoints.tables import UNFINISHED, batches

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator
    from typing import Callable

    from holdfast.buildbot.separate.checkpoints.journal import Checkpoint
    from holdfast.buildbot.separate.checkpoints.tables import Tables
    from holdfast.buildbot.separate.checkpoints.touches import Touches

IDLE_S = 7 * 86_400
"""After this many seconds without activity, an open buildset no longer needs its successful builds.

A request of a removed builder keeps its buildset open for years. The other builds stay, because a
report such as Gerrit's summary takes its verdict from them.
"""
NAMED_MAX = 3
"""How many builders the warning about the size names."""
_OPEN = """select s.id, s.parent_buildid, max(s.submitted_at, coalesce(max(r.complete_at), 0))
    from buildsets s cross join buildrequests r on r.buildsetid = s.id
    where s.id in ({}) and +s.complete = 0 group by s.id"""
_WAITING = "select buildsetid, id, builderid, priority from buildrequests where "
_BUILDS_OF = "from buildrequests r cross join builds b on b.buildrequestid = r.id"
_ATTEMPTS = f"select r.buildsetid, b.complete_at {_BUILDS_OF} where r.id in ({{}})"
# A report on a buildset compares each of its builds with the builder's previous result.
_SIBLINGS = f"""select r.buildsetid, b.id, (select id from builds where builderid = b.builderid
        and number < b.number and results != {RETRY} order by number desc limit 1)
    {_BUILDS_OF} where r.buildsetid in ({{}})"""
_UNSUCCESSFUL = f"{_SIBLINGS} and b.results is not {SUCCESS}"
_AFFECTED = f"""select own.id, own.builderid, r.buildsetid from builds own cross join builds b
    on b.builderid = own.builderid and b.number between own.number and coalesce(
        (select number from builds where builderid = own.builderid and number > own.number
            and results != {RETRY} order by number limit 1),
        (select max(number) from builds where builderid = own.builderid))
    left join buildrequests r on r.id = b.buildrequestid
    where own.id in ({{}}) and (b.id = own.id or own.results is not null)"""
"""The buildsets of a build, and of the later builds whose previous result it may be."""
_LAST = "(select {} from builds where builderid = b.id {} order by number desc limit 1)"
_BUILDERS = f"""select name, id, {_LAST.format("number", "")}, {_LAST.format("id", "")},
    {_LAST.format("id", f"and results != {RETRY}")} from builders b where id in ({{}})"""
_OBJECTS = "select id, name, class_name from objects where name in ({})"
_STATE = "select objectid, name, value_json from object_state where objectid in ({})"
_ALL_WAITS = """select w.changeid, name, important from scheduler_changes w
    cross join changes c on c.changeid = w.changeid cross join schedulers on id = schedulerid"""
_WAITS = _ALL_WAITS + " where w.changeid in ({})"
_WAITS_COUNT = f"select count(*), count(nullif(important, 0)) from ({_ALL_WAITS})"
_PAUSED = "select id, name, pause_reason from workers where paused and id in ({})"
_EVERYTHING = {
    "builders": "select id from builders",
    "buildsets": f"select id from buildsets where {UNFINISHED}",
    "scheduler_changes": "select changeid from scheduler_changes",
    "workers": "select id from workers where paused",
}


@dataclass(frozen=True)
class Debts:
    """The pending work that the schedulers have only in memory."""

    objects: frozenset[tuple[str, str]] = frozenset()
    """The schedulers' state objects: a name, and a class without its module."""
    changes: dict[str, list[int]] = field(default_factory=dict)
    """The changes that each scheduler has not finished with."""
    upstream: dict[int, list[int]] = field(default_factory=dict)
    """The buildsets that each ``Dependent`` has not stored yet, by the id of its object."""
    firing: frozenset[str] = frozenset()
    """The timers that may have stored their time, but not yet their buildset."""


class _Open(NamedTuple):
    """An incomplete buildset."""

    requests: set[tuple[int, int, int]]
    """The id, builder and priority of each incomplete request."""
    idle_at: float
    """When its successful builds are due to be dropped; infinite if they are not."""


class Reader:
    """Reads the checkpoints of one tenure, which has begun with ``adopted``."""

    def __init__(self, touches: Touches, adopted: Checkpoint) -> None:
        self.entries = Entries()
        self.tops: dict[str, int] = {}
        self.warning: str | None = None
        """Says what to cancel, if the checkpoint has reached half of its limit."""
        self._touches = touches
        self._is_sound = False
        """Whether the last read has succeeded."""
        self._adopted = {int(bsid): one for bsid, one in part(adopted, "set").items()}
        """These have blame lists that this database could not work out."""
        self._schedulers = {k: one for k, one in adopted.items() if k.startswith("state/")}
        self._debts: Debts | None = None
        self._builders: dict[int, str] = {}
        self._open: dict[int, _Open] = {}
        self._waits: dict[int, list[int]] = {}
        """By change: whether it is important, for each scheduler that it waits for."""
        self._paused: dict[int, tuple[str, str | None]] = {}

    def read(self, tables: Tables, debts: Debts, now: float, *, is_audit: bool) -> None:
        """Updates :attr:`entries`. After an error, they are invalid until the next read."""
        was_sound, self._is_sound = self._is_sound, False
        noted, tops = self._touches.noted, tables.tops()
        if not (was_sound and self._follow(tables, tops, is_audit=is_audit)):
            self._start_anew(tables)
        elif is_audit:
            noted["buildsets"].update(self._audit(tables, now))
        for name, builderid, number, *last in tables.among(_BUILDERS, noted["builders"]):
            self._builders[builderid], entry = name, {"id": builderid, "number": number or 0}
            self.entries.put(f"builder/{name}", entry, _keys("build", last))
        bsids = noted["buildsets"] | noted["buildrequests"]
        for some in batches(bsids):
            self._read_open(tables, some, now)
        if is_audit or debts != self._debts or noted["objects"] or noted["object_state"]:
            self._read_schedulers(tables, debts)
        self._read_waits(tables, noted["scheduler_changes"])
        if is_audit:
            self._read_waits(tables, self._audit_waits(tables))
        self._read_switches(tables)
        self._read_needed(tables, noted["builds"], bsids)
        self.entries.put("tops", tops)
        if 2 * self.entries.size < records.RECORD_BYTES_MAX:
            self.warning = None
        elif is_audit or self.warning is None:
            self.warning = self._advice()
        self._touches.clear()
        self.tops, self._adopted, self._is_sound = tops, {}, True

    def _follow(self, tables: Tables, tops: dict[str, int], *, is_audit: bool) -> bool:
        """Notes what the written builds affect. Returns False if the notes are not enough."""
        touches, texts = self._touches, self.entries.texts
        noted = touches.noted
        # SQLite uses the highest ids again after they were deleted.
        if not touches.is_complete or any(
            touches.first_new.get(table, tops[table] + 1) <= top for table, top in self.tops.items()
        ):
            return False
        deleted = set(noted["builds"])
        for buildid, builderid, bsid in tables.among(_AFFECTED, noted["builds"]):
            deleted.discard(buildid)
            noted["builders"].add(builderid)
            noted["buildsets"].update(filter(None, [bsid]))
        query = "select id, name from builders where id in ({})"
        names, known = dict(tables.among(query, noted["builders"])), self._builders
        new = [f"builder/{name}" for id_, name in names.items() if id_ not in known]
        if any(key in texts for key in (*new, *_keys("build", deleted))):
            return False
        if is_audit and tables.value("select count(*) from builders") != len(known) + len(new):
            return False
        return all(known[one] == names.get(one) for one in noted["builders"] if one in known)

    def _start_anew(self, tables: Tables) -> None:
        self.entries.clear()
        self._builders, self._open, self._waits, self._paused = {}, {}, {}, {}
        self._debts = None
        for table, query in _EVERYTHING.items():
            self._touches.noted[table] = {one for (one,) in tables.run(query)}

    def _audit(self, tables: Tables, now: float) -> Iterator[int]:
        """Yields the buildsets that have changed unnoticed, or have become idle."""
        yield from self._open.keys() ^ {one for (one,) in tables.run(_EVERYTHING["buildsets"])}
        waiting = _by_buildset(tables.run(_WAITING + UNFINISHED))
        for bsid, one in self._open.items():
            if one.requests != waiting[bsid] or now >= one.idle_at:
                yield bsid

    def _audit_waits(self, tables: Tables) -> set[int]:
        """Returns all waiting changes, old and new, if their counts have changed unnoticed."""
        flags = [one for its in self._waits.values() for one in its]
        if tables.run(_WAITS_COUNT) == [(len(flags), sum(map(bool, flags)))]:
            return set()
        return {*self._waits, *(one for (one,) in tables.run(_EVERYTHING["scheduler_changes"]))}

    def _read_open(self, tables: Tables, bsids: list[int], now: float) -> None:
        builds, idle_at = {}, {}
        for bsid, parent, active_at in tables.among(_OPEN, bsids):
            builds[bsid], idle_at[bsid] = [parent], active_at + IDLE_S
        query = _WAITING + "buildsetid in ({}) and +complete = 0"
        waiting = _by_buildset(tables.among(query, builds))
        requests = [one[0] for its in waiting.values() for one in its]
        for bsid, complete_at in tables.among(_ATTEMPTS, requests):
            ended_at = math.inf if complete_at is None else complete_at
            idle_at[bsid] = max(idle_at[bsid], ended_at + IDLE_S)
        active = {bsid: at for bsid, at in idle_at.items() if now < at}
        for query, some in ((_SIBLINGS, active.keys()), (_UNSUCCESSFUL, builds.keys() - active)):
            for bsid, *pair in tables.among(query, some):
                builds[bsid] += pair
        for bsid in bsids:
            if bsid in builds:
                self._open[bsid] = _Open(waiting[bsid], active.get(bsid, math.inf))
                needs = [f"requests/{bsid}", *_keys("build", builds[bsid])]
                self.entries.put(f"open/{bsid}", None, needs)
            else:
                self._open.pop(bsid, None)
                self.entries.put(f"open/{bsid}", None)

    def _read_schedulers(self, tables: Tables, debts: Debts) -> None:
        objects = {
            objectid: (name, f"state/{kind}/{name}", dict[str, str]())
            for objectid, name, kind in tables.among(_OBJECTS, {one for one, _ in debts.objects})
            if (name, kind.rpartition(".")[2]) in debts.objects
        }
        for objectid, name, text in tables.among(_STATE, objects):
            objects[objectid][2][name] = text
        found: Checkpoint = {}
        needs = []
        for objectid, (name, key, state) in objects.items():
            for one in ("last_build", "lastTrigger") if name in debts.firing else ():
                state[one] = self._schedulers.get(key, {}).get(one, "null")
            stored = json.loads(state["upstream_bsids"]) if "upstream_bsids" in state else ()
            if followed := {*stored, *debts.upstream.get(objectid, ())}:
                # A Dependent starts its builds in this order.
                state["upstream_bsids"] = json.dumps(sorted(followed))
                needs += _keys("requests", followed)
            trigger = json.loads(state["lastTrigger"]) if "lastTrigger" in state else None
            needs += _keys("build", trigger[2:3] if isinstance(trigger, list) else ())
            found[key] = state
        # changeHorizon may have removed a change before any checkpoint had it.
        owed = {
            one
            for one in set[int]().union(*debts.changes.values())
            if f"change/{one}" in self.entries.texts or tables.has("changes", one)
        }
        for scheduler, changeids in debts.changes.items():
            found[f"owed/{scheduler}"] = [one for one in changeids if one in owed]
        for key in {*self._schedulers, *found}:
            self.entries.put(key, found.get(key))
        self.entries.put("schedulers", None, [*needs, *_keys("change", owed)])
        self._schedulers, self._debts = found, debts

    def _read_waits(self, tables: Tables, changeids: Collection[int]) -> None:
        found: dict[int, dict[str, int]] = {}
        for changeid, scheduler, important in tables.among(_WAITS, changeids):
            found.setdefault(changeid, {})[scheduler] = important
        for changeid in changeids:
            if changeid in found:
                self._waits[changeid] = list(found[changeid].values())
            else:
                self._waits.pop(changeid, None)
            needs = [f"change/{changeid}"] if changeid in found else []
            self.entries.put(f"waits/{changeid}", found.get(changeid), needs)

    def _read_switches(self, tables: Tables) -> None:
        noted, entries = self._touches.noted, self.entries
        if noted["schedulers"] or "disabled" not in entries.texts:
            disabled = tables.run("select name from schedulers where not enabled")
            entries.put("disabled", [one for (one,) in disabled])
        if noted["workers"] or "paused" not in entries.texts:
            for workerid in noted["workers"]:
                self._paused.pop(workerid, None)
            for workerid, name, reason in tables.among(_PAUSED, noted["workers"]):
                self._paused[workerid] = (name, reason)
            entries.put("paused", dict(sorted(self._paused.values())))

    def _read_needed(self, tables: Tables, buildids: set[int], bsids: set[int]) -> None:
        """Each kind needs only the next.

        Buildbot never edits a change or a buildset's inputs. But it collapses requests after it has
        added their successor, whose blame list then grows.
        """

        def read(
            kind: str,
            stale: Iterable[int],
            load: Callable[[Tables, list[int]], dict[int, Any]],
            needs_of: Callable[[int, Any], list[str]],
        ) -> None:
            for ids in batches(self.entries.settle(kind, stale)):
                found = load(tables, ids)
                for id_ in ids:
                    needs = needs_of(id_, found[id_]) if id_ in found else []
                    self.entries.put(f"{kind}/{id_}", found.get(id_), needs)

        read("build", buildids, rows.builds, lambda _, build: [f"requests/{build['set']}"])
        read("requests", bsids, rows.requests, lambda bsid, _: [f"set/{bsid}"])
        grown = rows.collapsed_into(tables, bsids)
        read(
            "set", grown, self._buildsets, lambda _, buildset: _keys("change", buildset["changes"])
        )
        read("change", (), rows.changes, lambda *_: [])

    def _buildsets(self, tables: Tables, ids: list[int]) -> dict[int, Any]:
        known = {one: self._adopted[one] for one in ids if one in self._adopted}
        found = rows.buildsets(tables, [one for one in ids if one not in known])
        for bsid, new in found.items():
            # The entry may name changes that only another database has, or that were pruned.
            text = self.entries.texts.get(f"set/{bsid}")
            if text and not set((old := json.loads(text))["changes"]) < set(new["changes"]):
                known[bsid] = old
        return {**found, **known}

    def _advice(self) -> str:
        weights: Counter[int] = Counter()
        requests = defaultdict(list)
        for bsid, one in self._open.items():
            weight = self.entries.weight(f"open/{bsid}")
            for request, builderid, _ in one.requests:
                weights[builderid] += weight // len(one.requests)
                requests[builderid].append(request)
        named = ", ".join(
            f"{self._builders.get(one, one)!r} ({len(requests[one]):,}, from request "
            f"{min(requests[one])})"
            for one, _ in weights.most_common(NAMED_MAX)
        )
        advice = f"Cancel the waiting requests of {named}"
        if 2 * sum(weights.values()) < self.entries.size:
            advice = (
                f"Most of it is the last builds of {len(self._builders):,} builders, and changes "
                "that wait for schedulers. Set changeHorizon, or remove former builders "
                "as docs/buildbot/standby.md describes"
            )
        return (
            f"the checkpoint has {self.entries.size >> 20:,} MiB, and builds may stop at "
            f"{records.RECORD_BYTES_MAX >> 20:,} MiB. {advice}"
        )


def _keys(kind: str, ids: Iterable[int | None]) -> list[str]:
    return [f"{kind}/{one}" for one in ids if isinstance(one, int)]


def _by_buildset(requests: Iterable[Any]) -> defaultdict[int, set[tuple[int, int, int]]]:
    found = defaultdict(set)
    for row in requests:
        found[row[0]].add(row[1:])
    return found
