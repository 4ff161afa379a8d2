"""Changes a database's unfinished work, without announcing the changes.

No build or scheduler may be running.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

from buildbot.db.model import Model
from buildbot.process.results import CANCELLED, RETRY
from buildbot.util.sautils import hash_columns

from holdfast.buildbot.separate.checkpoints.journal import part
from holdfast.buildbot.separate.checkpoints.tables import STAMP, UNFINISHED

if TYPE_CHECKING:
    from holdfast.buildbot.separate.checkpoints.journal import Checkpoint
    from holdfast.buildbot.separate.checkpoints.tables import Row, Tables

_HAS_NO_REQUEST = """not exists (
    select 1 from buildrequests r where r.buildsetid = buildsets.id and +r.complete = 0)"""


def adopt(tables: Tables, checkpoint: Checkpoint, masterid: int, writer: str) -> None:
    """Makes the work in a checkpoint of the master ``writer`` the only unfinished work."""
    drop(tables)
    number_builders(tables, checkpoint)
    for changeid, change in part(checkpoint, "change").items():
        _add_change(tables, int(changeid), change)
    for buildid, build in part(checkpoint, "build").items():
        _add_build(tables, int(buildid), build, masterid, writer)
    for bsid, buildset in part(checkpoint, "set").items():
        _add_buildset(tables, int(bsid), buildset, checkpoint[f"requests/{bsid}"])
    _set_schedulers(tables, checkpoint)
    tables.run("update workers set paused = 0, pause_reason = null where paused")
    for name, reason in checkpoint["paused"].items():
        workerid = _worker(tables, name)
        tables.run("update workers set paused = 1, pause_reason = ? where id = ?", reason, workerid)
    free(tables)


def cancel_stuck(tables: Tables, masterid: int) -> int:
    """Cancels the buildsets that stock Buildbot would never finish; returns their number.

    An heir would finish them, and might deploy what is years old.
    """
    claimed = "select 1 from buildrequest_claims where brid = buildrequests.id and masterid != ?"
    _cancel(tables, "buildrequests", f"exists ({claimed})", masterid)
    return _cancel(tables, "buildsets", _HAS_NO_REQUEST)


def free(tables: Tables) -> None:
    """Frees the requests.

    Cancels those that a ``Trigger`` step awaited, because that step runs again.
    """
    is_awaited = """parent_buildid is not null and exists (
        select 1 from buildrequests where buildsetid = buildsets.id and waited_for)"""
    awaited = f"select id from buildsets where {UNFINISHED} and {is_awaited}"
    _cancel(tables, "buildrequests", f"buildsetid in ({awaited})")
    _cancel(tables, "buildsets", is_awaited)
    unfinished = f"select id from buildrequests where {UNFINISHED}"
    tables.run(f"delete from buildrequest_claims where brid in ({unfinished})")


def drop(tables: Tables) -> None:
    """Cancels all unfinished work, because another master has taken it over."""
    _cancel(tables, "buildrequests", "1")
    _cancel(tables, "buildsets", "1")
    tables.run("delete from scheduler_changes")
    tables.run("""delete from object_state where name in ('upstream_bsids', 'lastTrigger')
        and objectid in (select o.id from objects o join schedulers using (name))""")


def ripe(tables: Tables) -> list[int]:
    """Returns the incomplete buildsets whose requests have all ended."""
    query = f"select id from buildsets where {UNFINISHED} and {_HAS_NO_REQUEST}"
    return sorted(one for (one,) in tables.run(query))


def number_builders(tables: Tables, checkpoint: Checkpoint) -> None:
    """Gives the builders the site's ids. Buildbot numbers them in the order of a set."""
    wanted = {name: int(one["id"]) for name, one in part(checkpoint, "builder").items()}
    for name in sorted(wanted.keys() - builder_ids(tables).keys(), key=wanted.__getitem__):
        tables.named("builders", name)
    own, taken = builder_ids(tables), set(wanted.values())
    spare, moves = max([0, *taken, *own.values()]), {}
    for name, old in own.items():
        if name not in wanted and old in taken:
            moves[old] = spare = spare + 1
        elif wanted.get(name, old) != old:
            moves[old] = wanted[name]
    if not moves:
        return
    tables.db.create_function("moved", 1, moves.get)
    users = [name for name, one in Model.metadata.tables.items() if "builderid" in one.c]
    listed = ", ".join(map(str, moves))
    for table, key in [("builders", "id"), *((name, "builderid") for name in users)]:
        # In two steps, because the ids must be unique after each row.
        tables.run(f"update {table} set {key} = -moved({key}) where {key} in ({listed})")
        tables.run(f"update {table} set {key} = -{key} where {key} < 0")


def builder_ids(tables: Tables) -> dict[str, int]:
    """Returns the ids of the builders, by name."""
    return dict(tables.run("select name, id from builders"))


def _cancel(tables: Tables, table: str, where: str, *values: Any) -> int:
    statement = f"""update {table} set complete = 1, results = {CANCELLED}, complete_at = ?
        where {UNFINISHED} and {where}"""
    return tables.db.execute(statement, (int(time.time()), *values)).rowcount


def _set_schedulers(tables: Tables, checkpoint: Checkpoint) -> None:
    for changeid, waits in part(checkpoint, "waits").items():
        for name, important in waits.items():
            row = {"schedulerid": tables.named("schedulers", name), "changeid": int(changeid)}
            tables.put("scheduler_changes", {**row, "important": important})
    for where, state in part(checkpoint, "state").items():
        kind, _, name = where.partition("/")
        objectid = tables.find("objects", {"name": name, "class_name": kind})
        tables.run("delete from object_state where objectid = ?", objectid)
        for key, text in state.items():
            tables.put("object_state", {"objectid": objectid, "name": key, "value_json": text})
    tables.run("update schedulers set enabled = 1")
    for name in checkpoint["disabled"]:
        schedulerid = tables.named("schedulers", name)
        tables.run("update schedulers set enabled = 0 where id = ?", schedulerid)


def _add_change(tables: Tables, changeid: int, change: dict[str, Any]) -> None:
    if tables.has("changes", changeid):
        return
    key, row = {"changeid": changeid}, change["row"]
    tables.put("changes", {**row, **key, "sourcestampid": _stamp(tables, row)})
    for name in change["files"]:
        tables.put("change_files", {**key, "filename": name})
    for one in change["properties"]:
        tables.put("change_properties", {**one, **key})


def _add_build(
    tables: Tables, buildid: int, build: dict[str, Any], masterid: int, writer: str
) -> None:
    row = {**build["row"], "id": buildid}
    if row["complete_at"] is None:
        row.update(complete_at=int(time.time()), results=RETRY)
    # A checkpoint of 0.7.0 lacks the key. A build that has come back may have the remark already.
    if build.get("has_logs"):
        remark = f" (logs on {writer})"
        row["state_string"] = row["state_string"].removesuffix(remark) + remark
    if tables.has("builds", buildid):
        # A result that no checkpoint has does not count, because its request is built again.
        statement = """update builds set results = :results, complete_at = :complete_at,
            state_string = :state_string where id = :id and results is not :results"""
        tables.db.execute(statement, row)
        return
    tables.put(
        "builds", {**row, "masterid": masterid, "workerid": _worker(tables, build["worker"])}
    )
    for one in build["properties"]:
        tables.put("build_properties", {**one, "buildid": buildid})


def _add_buildset(tables: Tables, bsid: int, buildset: Any, requests: Any) -> None:
    key, row = {"buildsetid": bsid}, {**buildset["row"], **requests["result"], "id": bsid}
    if not tables.has("buildsets", bsid):
        for one in buildset["properties"]:
            tables.put("buildset_properties", {**one, **key})
        for one in buildset["stamps"]:
            tables.put("buildset_sourcestamps", {**key, "sourcestampid": _stamp(tables, one)})
    for column in ("parent_buildid", "rebuilt_buildid"):
        if row[column] is not None and not tables.has("builds", row[column]):
            row[column] = None
    tables.put("buildsets", row)
    for one in requests["rows"]:
        tables.put("buildrequests", {**one, **key})


def _stamp(tables: Tables, source: Row) -> int:
    row = {key: source[key] for key in STAMP}
    row["patchid"] = tables.put("patches", source["patches"][0]) if source.get("patches") else None
    key = {"ss_hash": hash_columns(*row.values())}
    return tables.find("sourcestamps", key, **row, created_at=int(time.time()))


def _worker(tables: Tables, name: str) -> int:
    return tables.find("workers", {"name": name}, info="{}")
