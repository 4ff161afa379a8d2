"""Reads the progress that earlier releases have stored for a master. It writes nothing.

Release 0.13.0 gave each set of a source's settings a *slot*, and listed its masters in a table. The
claim and the objects of the second slot end in `` #2``, and so on. A slot that nobody has owned yet
has an *origin* in place of progress. Release 0.12.0 merged the progress of all settings.
"""

from __future__ import annotations

import json
from dataclasses import replace
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING, Any, NamedTuple

from buildbot.changes.gitpoller import GitPoller

from holdfast.buildbot.core.definitions import Walk, stock_bases
from holdfast.buildbot.core.stored import SLOTS

if TYPE_CHECKING:
    from holdfast.buildbot.core.cluster import Cluster
    from holdfast.state import StateItem

Items = dict[str, "StateItem"]

SAVED_CLASS = "holdfast.buildbot.Saved"
"""Class of the objects in which 0.13.0 has saved a source's state from 0.12.0."""
_BEFORE = -2
"""The origin that stands for the state from 0.12.0."""
_POSITIONS = ("last_change", "last_event_ts", "last_event_hashes")
_SELECTING = {
    "GerritChangeSourceBase": "handled_events",
    "P4Source": "split_file",
    "SVNPoller": "split_file",
}
"""Release 0.12.0 has stored each position under a digest of this attribute."""
_HEADS = "refs/heads/"


class Slot(NamedTuple):
    """Where a master's progress is."""

    suffix: str = ""
    is_own: bool = True
    """False if the master has had another claim than that of its progress."""
    is_merged: bool = False
    """Whether the progress may be that of 0.12.0. If that ``is_saved``, it is in another object."""
    is_saved: bool = False


async def find(cluster: Cluster, key: str, names: list[str]) -> Slot | None:
    """Returns None if a master has no progress. ``names`` are its names, the latest first."""
    stored = (await cluster.read_object(*SLOTS)).get(key)
    if stored is None:
        return Slot(is_merged=True)
    table = json.loads(stored.value)
    slots = list(enumerate(table["slots"]))
    mine = [(nth, x["origin"]) for name in names for nth, x in slots if name in x["masters"]]
    mine += [(0, _BEFORE) for name in names if name in table["earlier"]]
    if not mine:
        return None
    index, origin = mine[0]
    if origin == _BEFORE:
        return Slot("", is_own=index == 0, is_merged=True, is_saved=table["is_saved"])
    at = index if origin is None else origin
    return None if at < 0 else Slot(f" #{at + 1}" if at else "", is_own=origin is None)


def part_of(service: Any, items: Items) -> Items:
    """Returns what belongs to a change source in the merged state."""
    values = {key: json.loads(one.value) for key, one in items.items()}
    for key in _POSITIONS:
        copies = values.pop(f"holdfast_{key}", {})
        # A value without a copy is newer.
        if key in values and any(values[key] == copy for copy, _ in copies.values()):
            values[key] = copies.get(_selection(service), [values[key]])[0]
    if isinstance(service, GitPoller) and (tips := values.get("lastRev")):
        values["lastRev"] = {key: tips[key] for key in tips if _polls(service.branches, key)}
    return {key: replace(items[key], value=json.dumps(x).encode()) for key, x in values.items()}


def _selection(service: Any) -> str:
    found = [getattr(service, _SELECTING[x], None) for x in stock_bases(type(service), _SELECTING)]
    return Walk().digest([set(one) if isinstance(one, (list, tuple)) else one for one in found])


def _polls(branches: Any, key: str) -> bool:
    """Whether a key of ``lastRev`` may be a GitPoller's. With a list, the keys are short."""
    ref = key if key.startswith("refs/") else _HEADS + key
    if callable(branches):
        try:
            return bool(branches(ref))
        except Exception:
            return True  # The poll logs the error.
    if isinstance(branches, list):
        return any(fnmatchcase(ref, _HEADS + one) for one in branches)
    return ref.startswith(_HEADS)
