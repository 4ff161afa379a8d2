"""Reads the rows of a checkpoint from a master's database.

They are the unfinished work, and what reporters look up about it. Entries that can no longer change
are taken from the previous checkpoint.
"""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from buildbot.process.results import RETRY, SKIPPED

from holdfast.buildbot.separate.checkpoints.records import text_of
from holdfast.buildbot.separate.checkpoints.tables import STAMP

if TYPE_CHECKING:
    from collections.abc import Iterator

    from holdfast.buildbot.separate.checkpoints.journal import Checkpoint
    from holdfast.buildbot.separate.checkpoints.tables import Tables

BLAMED_MAX = 50
BLAMED_BYTES_MAX = 256 << 10
"""The limits on the earlier changes that go with a source stamp, which only a blame list needs."""
_RESULT = ("complete", "complete_at", "results")
_REQUEST = ("id", "builderid", "priority", "waited_for", "submitted_at", *_RESULT)
# A cross join fixes the order of the tables, so that SQLite never scans the history.
_REQUESTS = f"""select s.id, s.{", s.".join(_RESULT)}, r.{", r.".join(_REQUEST)}
    from buildsets s cross join buildrequests r on r.buildsetid = s.id where """
# A report on a buildset compares each of its builds with the builder's previous result.
_SIBLINGS = f"""select b.id, (select id from builds where builderid = b.builderid
        and number < b.number and results != {RETRY} order by number desc limit 1),
        b.complete_at, b.locks_duration_s
    from buildsets s cross join buildrequests r on r.buildsetid = s.id
    cross join builds b on b.buildrequestid = r.id where s.complete = 0"""
_LAST = "(select {} from builds where builderid = b.id {} order by number desc limit 1)"
_BUILDERS = f"""select name, id, {_LAST.format("number", "")}, {_LAST.format("id", "")},
    {_LAST.format("id", f"and results != {RETRY}")} from builders b"""
_STATE = "select objectid, name, value_json from object_state where objectid in ({})"
_WAITS = """select changeid, name, important from scheduler_changes
    cross join schedulers on id = schedulerid"""
_HAS_OWN_BUILD = f"""select 1 from (
        select * from buildset_sourcestamps where buildsetid < ? order by buildsetid desc limit 1000
    ) recent cross join buildrequests r on r.buildsetid = recent.buildsetid
    where sourcestampid = (select sourcestampid from changes where changeid = ?)
    and r.results != {SKIPPED} limit 1"""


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


def read(tables: Tables, before: Checkpoint, debts: Debts) -> Checkpoint:
    """Returns the entries that come from the database."""
    return _Reading(tables, before).all(debts)


class _Reading:
    def __init__(self, tables: Tables, before: Checkpoint) -> None:
        self._tables, self._before = tables, before
        self._now: Checkpoint = {}
        self._sets: set[int] = set()
        self._builds: set[int | None] = set()
        """These buildsets and builds have yet to be read."""

    def all(self, debts: Debts) -> Checkpoint:
        now, run = self._now, self._tables.run
        self._requests("s.complete = 0")
        for buildid, previous, complete_at, locks_s in run(_SIBLINGS):
            self._builds.update((buildid, previous))
            known = self._before.get(key := f"build/{buildid}")
            # Nothing else changes in the entry of a running build.
            if known and complete_at is None and known["row"]["locks_duration_s"] == locks_s:
                now[key] = known
        for name, builderid, number, *last in run(_BUILDERS):
            now[f"builder/{name}"] = {"id": builderid, "number": number or 0}
            self._builds.update(last)
        self._state(debts)
        while self._sets or self._builds:
            if self._builds:
                self._build(self._builds.pop())
            else:
                self._buildset(self._sets.pop())
        for changeid, scheduler, important in run(_WAITS):
            if self._change(changeid):
                now.setdefault(f"waits/{changeid}", {})[scheduler] = important
        for scheduler, changeids in debts.changes.items():
            now[f"owed/{scheduler}"] = [one for one in changeids if self._change(one)]
        now["disabled"] = [one for (one,) in run("select name from schedulers where not enabled")]
        now["paused"] = dict(run("select name, pause_reason from workers where paused"))
        now["tops"] = self._tables.tops()
        return now

    def _state(self, debts: Debts) -> None:
        run = self._tables.run
        objects = {
            objectid: (name, f"state/{kind}/{name}", dict[str, str]())
            for objectid, name, kind in run("select id, name, class_name from objects")
            if (name, kind.rpartition(".")[2]) in debts.objects
        }
        for objectid, name, text in run(_STATE.format(",".join(map(str, objects)))):
            objects[objectid][2][name] = text
        for objectid, (name, key, state) in objects.items():
            for one in ("last_build", "lastTrigger") if name in debts.firing else ():
                state[one] = self._before.get(key, {}).get(one, "null")
            followed = (
                {*json.loads(state["upstream_bsids"])} if "upstream_bsids" in state else set()
            )
            if followed := followed.union(debts.upstream.get(objectid, ())):
                # A Dependent starts its builds in this order.
                state["upstream_bsids"] = json.dumps(sorted(followed))
                self._sets |= followed
            trigger = json.loads(state["lastTrigger"]) if "lastTrigger" in state else None
            self._builds.update(trigger[2:3] if isinstance(trigger, list) else ())
            self._now[key] = state

    def _requests(self, where: str) -> None:
        for row in self._tables.run(_REQUESTS + where):
            key = f"requests/{row[0]}"
            if key not in self._now:
                self._now[key] = {"result": dict(zip(_RESULT, row[1:])), "rows": []}
                self._sets.add(row[0])
            self._now[key]["rows"].append(dict(zip(_REQUEST, row[4:])))

    def _buildset(self, bsid: int) -> None:
        now, key, progress = self._now, f"set/{bsid}", f"requests/{bsid}"
        if key in now:
            return
        if progress not in now:
            known = self._before.get(progress)
            if known and known["result"]["complete"]:
                now[progress] = known
            else:
                self._requests(f"s.id = {bsid:d}")
        if progress not in now:
            return
        buildset = now[key] = self._before.get(key) or self._inputs(bsid)
        for changeid in buildset["changes"]:
            self._change(changeid)
        # A chain of finished parents may be endless.
        if not now[progress]["result"]["complete"]:
            self._builds.add(buildset["row"]["parent_buildid"])

    def _inputs(self, bsid: int) -> dict[str, Any]:
        rows = self._tables.rows
        ssids = [one["sourcestampid"] for one in rows("buildset_sourcestamps", "buildsetid", bsid)]
        return {
            "row": rows("buildsets", "id", bsid, *_RESULT)[0],
            "properties": rows("buildset_properties", "buildsetid", bsid),
            "stamps": [
                {
                    **{key: one[key] for key in STAMP},
                    "patches": rows("patches", "id", one["patchid"]),
                }
                for ssid in ssids
                for one in rows("sourcestamps", "id", ssid)
            ],
            "changes": [one for ssid in ssids for one in self._blamed(bsid, ssid)],
        }

    def _blamed(self, bsid: int, ssid: int) -> Iterator[int]:
        """Yields a stamp's change, and those before it that a timer or a collapse has merged."""
        tables, size = self._tables, 0
        changeid = tables.value("select max(changeid) from changes where sourcestampid = ?", ssid)
        change = self._read_change(changeid)
        for _ in range(1 + BLAMED_MAX):
            if not change or size > BLAMED_BYTES_MAX:
                return
            yield changeid
            changeid = change["row"]["parent_changeids"]
            if changeid is None or tables.run(_HAS_OWN_BUILD, bsid, changeid):
                return
            change = self._read_change(changeid)
            size += len(text_of(change))

    def _change(self, changeid: int) -> bool:
        """Returns False if ``changeHorizon`` has removed the change."""
        if change := self._read_change(changeid):
            self._now[f"change/{changeid}"] = change
        return bool(change)

    def _read_change(self, changeid: int | None) -> Any:
        key, rows = f"change/{changeid}", self._tables.rows
        if known := self._now.get(key) or self._before.get(key):
            return known
        for row in rows("changes", "changeid", changeid, "sourcestampid"):
            return {
                "row": row,
                "files": [one["filename"] for one in rows("change_files", "changeid", changeid)],
                "properties": rows("change_properties", "changeid", changeid),
            }
        return None

    def _build(self, buildid: int | None) -> None:
        key = f"build/{buildid}"
        if buildid is None or key in self._now:
            return
        build = self._before.get(key)
        if not (build and build["row"]["complete_at"]):
            build = self._read_build(buildid)
        if build:
            self._now[key] = build
            self._sets.add(build["set"])

    def _read_build(self, buildid: int) -> dict[str, Any] | None:
        rows, value = self._tables.rows, self._tables.value
        for row in rows("builds", "id", buildid, "masterid"):
            for request in rows("buildrequests", "id", row["buildrequestid"]):
                worker = value("select name from workers where id = ?", row.pop("workerid"))
                has_ended = row["complete_at"] is not None
                has_steps = bool(value("select 1 from steps where buildid = ? limit 1", buildid))
                return {
                    "row": row if has_ended else {**row, "state_string": "interrupted"},
                    "set": request["buildsetid"],
                    "worker": worker or "unknown",
                    "has_logs": has_steps or not has_ended,
                    "properties": rows("build_properties", "buildid", buildid) if has_ended else [],
                }
        return None
