"""Keeps a blame list from reaching past a successful build that only another master knows.

Buildbot follows each change's parent until it meets the builder's last successful build of that
branch. An heir may lack that build, and would then blame all earlier authors. So an adopted change
keeps its parent only if both go into the same builds. :mod:`.local` ends the chain of new changes.
"""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING

from holdfast.buildbot.separate.checkpoints.journal import part

if TYPE_CHECKING:
    from buildbot.master import BuildMaster

    from holdfast.buildbot.separate.checkpoints.journal import Checkpoint
    from holdfast.buildbot.separate.checkpoints.local import Local
    from holdfast.buildbot.separate.checkpoints.tables import Tables


async def shorten(master: BuildMaster, database: Local, adopted: Checkpoint, top: int) -> None:
    """Ends the chains in another master's checkpoint. ``top`` was the highest id before it."""
    ends = _ends(adopted, top)
    await database.run(_forget_parents, ends)
    for changeid in ends:
        # Buildbot caches changes, and has no call that evicts one.
        if changeid <= top and (cached := await master.db.changes.getChange(changeid)):
            cached.parent_changeids.clear()


def _ends(checkpoint: Checkpoint, top: int) -> list[int]:
    """Returns the changes whose parent may have a build that the checkpoint lacks."""
    awaited, ends = _awaited(checkpoint), []
    lists = (one["changes"] for one in part(checkpoint, "set").values())
    merged = {pair for one in lists for pair in zip(one, one[1:])}
    for key, change in part(checkpoint, "change").items():
        child, parent = int(key), change["row"]["parent_changeids"]
        if parent is None or (child, parent) in merged:
            continue
        # A finished change that this database already had belongs to its history.
        is_safe = awaited[child] <= awaited[parent] if awaited[child] else child <= top
        if not is_safe:
            ends.append(child)
    return ends


def _awaited(checkpoint: Checkpoint) -> defaultdict[int, set[int | str]]:
    """Returns, by change, the builders of its unfinished buildsets and its waiting schedulers."""
    awaited: defaultdict[int, set[int | str]] = defaultdict(set)
    for bsid, buildset in part(checkpoint, "set").items():
        requests = checkpoint[f"requests/{bsid}"]
        if not requests["result"]["complete"]:
            for changeid in buildset["changes"]:
                awaited[changeid].update(one["builderid"] for one in requests["rows"])
    for changeid, schedulers in part(checkpoint, "waits").items():
        awaited[int(changeid)].update(schedulers)
    for scheduler, changeids in part(checkpoint, "owed").items():
        for changeid in changeids:
            awaited[changeid].add(scheduler)
    return awaited


def _forget_parents(tables: Tables, changeids: list[int]) -> None:
    for changeid in changeids:
        tables.run("update changes set parent_changeids = null where changeid = ?", changeid)
