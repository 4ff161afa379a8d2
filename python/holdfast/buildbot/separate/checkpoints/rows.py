"""Turns Buildbot's rows into the entries of a checkpoint, many with one statement.

Entries are returned by their ids, without those whose rows were deleted.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from buildbot.process.results import SKIPPED

from holdfast.buildbot.separate.checkpoints.records import text_of
from holdfast.buildbot.separate.checkpoints.tables import STAMP

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

    from holdfast.buildbot.separate.checkpoints.tables import Tables

BLAMED_MAX = 50
BLAMED_BYTES_MAX = 256 << 10
"""The limits on the earlier changes that go with a source stamp, which only a blame list needs."""
_NEAR_MAX = 1000
"""How many source stamps of neighbouring buildsets a blame list depends on."""
_RESULT = ("complete", "complete_at", "results")
_REQUEST = ("id", "builderid", "priority", "waited_for", "submitted_at", *_RESULT)
# A cross join fixes the order of the tables, so that SQLite never scans the history.
_REQUESTS = f"""select s.id, s.{", s.".join(_RESULT)}, r.{", r.".join(_REQUEST)}
    from buildsets s cross join buildrequests r on r.buildsetid = s.id where s.id in ({{}})"""
_BUILDS = """select b.id, r.buildsetid, (select name from workers where id = b.workerid),
        exists (select 1 from steps where buildid = b.id)
    from builds b cross join buildrequests r on r.id = b.buildrequestid where b.id in ({})"""
_UNBUILT_PARENT = f"""case when c.parent_changeids and not exists (select 1 from (
        select * from buildset_sourcestamps where buildsetid < own.buildsetid
        order by buildsetid desc limit {_NEAR_MAX}
    ) recent cross join buildrequests r on r.buildsetid = recent.buildsetid
    where recent.sourcestampid = (
        select sourcestampid from changes where changeid = c.parent_changeids
    ) and r.results != {SKIPPED}) then c.parent_changeids end"""
"""The parent of the change ``c``, unless a buildset shortly before ``own`` has built it."""
_STAMPS = f"""select own.buildsetid, c.changeid, {_UNBUILT_PARENT}, patchid, s.{", s.".join(STAMP)}
    from buildset_sourcestamps own cross join sourcestamps s on s.id = own.sourcestampid
    left join changes c
        on c.changeid = (select max(changeid) from changes where sourcestampid = s.id)
    where own.buildsetid in ({{}})"""
_EARLIER = f"select {_UNBUILT_PARENT} from (select ? buildsetid) own, changes c where changeid = ?"
_SKIPPED = f"""select own.buildsetid, s.branch, s.codebase from buildset_sourcestamps own
    cross join sourcestamps s on s.id = own.sourcestampid where own.buildsetid in ({{}})
    and not exists (
        select 1 from buildrequests where buildsetid = own.buildsetid and results != {SKIPPED})"""
_LATER = f"""select later.buildsetid from (
        select * from buildset_sourcestamps where buildsetid > ?
        order by buildsetid limit {_NEAR_MAX}
    ) later cross join sourcestamps s on s.id = later.sourcestampid
    where s.branch is ? and s.codebase = ?"""


def builds(tables: Tables, ids: Collection[int]) -> dict[int, Any]:
    """Returns builds, without their steps and logs."""
    found, rows = {}, tables.rows("builds", "id", ids, "masterid", "workerid")
    ended = {buildid for buildid, [row] in rows.items() if row["complete_at"] is not None}
    properties = tables.rows("build_properties", "buildid", ended)
    for buildid, bsid, worker, has_steps in tables.among(_BUILDS, ids):
        [row] = rows[buildid]
        found[buildid] = {
            "row": row if buildid in ended else {**row, "state_string": "interrupted"},
            "set": bsid,
            "worker": worker or "unknown",
            "has_logs": bool(has_steps) or buildid not in ended,
            "properties": properties[buildid],
        }
    return found


def requests(tables: Tables, bsids: Collection[int]) -> dict[int, Any]:
    """Returns the results and the requests of buildsets."""
    found: dict[int, Any] = {}
    for row in tables.among(_REQUESTS, bsids):
        if row[0] not in found:
            found[row[0]] = {"result": dict(zip(_RESULT, row[1:])), "rows": []}
        found[row[0]]["rows"].append(dict(zip(_REQUEST, row[4:])))
    return found


def buildsets(tables: Tables, ids: Collection[int]) -> dict[int, Any]:
    """Returns the inputs of buildsets."""
    properties = tables.rows("buildset_properties", "buildsetid", ids)
    found: dict[int, Any] = {
        bsid: {"row": row, "properties": properties[bsid], "stamps": [], "changes": []}
        for bsid, [row] in tables.rows("buildsets", "id", ids, *_RESULT).items()
    }
    for bsid, changeid, parent, patchid, *stamp in tables.among(_STAMPS, found):
        patches = tables.rows("patches", "id", [patchid])[patchid] if patchid else []
        found[bsid]["stamps"].append({**dict(zip(STAMP, stamp)), "patches": patches})
        if changeid is not None:
            found[bsid]["changes"] += [changeid, *_merged(tables, bsid, parent)]
    return found


def changes(tables: Tables, ids: Collection[int]) -> dict[int, Any]:
    """Returns changes, with their files and properties."""
    files = tables.rows("change_files", "changeid", ids)
    properties = tables.rows("change_properties", "changeid", ids)
    return {
        changeid: {
            "row": row,
            "files": [one["filename"] for one in files[changeid]],
            "properties": properties[changeid],
        }
        for changeid, [row] in tables.rows("changes", "changeid", ids, "sourcestampid").items()
    }


def collapsed_into(tables: Tables, bsids: Collection[int]) -> set[int]:
    """Returns the buildsets that may have inherited changes from the skipped ones among these."""
    return {one for row in tables.among(_SKIPPED, bsids) for (one,) in tables.run(_LATER, *row)}


def _merged(tables: Tables, bsid: int, changeid: int | None) -> Iterator[int]:
    """Yields a change and those before it, which a timer or a collapse has merged into a set."""
    size = 0
    for _ in range(BLAMED_MAX):
        if changeid is None or not (change := changes(tables, [changeid]).get(changeid)):
            return
        size += len(text_of(change))
        if size > BLAMED_BYTES_MAX:
            return
        yield changeid
        changeid = tables.value(_EARLIER, bsid, changeid)
