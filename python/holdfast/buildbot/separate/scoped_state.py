"""Lets change sources with one name and different scopes share their state.

They may run at the same time, and take each other's claims; see :mod:`.scoped_claims`. So progress
is stored where every release looks for it, and no source moves another one's:

- A GitPoller replaces only its own branches, and does not see the others.
- A *position* is progress in one value, such as a revision number. Each scope has a copy of its own
  beside the plain value.
- The pollers of pull requests need nothing, because they have one key for each request.
"""

from __future__ import annotations

import itertools
import json
from typing import TYPE_CHECKING, Any, Callable

from holdfast.buildbot.connectors.state import decoded
from holdfast.buildbot.polling import ancestry
from holdfast.buildbot.separate.owned_state import OwnedState
from holdfast.buildbot.separate.poll import current
from holdfast.buildbot.separate.scopes import GitScope, Scope, SettingsScope, ref_of

if TYPE_CHECKING:
    from collections.abc import Mapping

TIPS = "lastRev"
POSITIONS = {
    key: f"holdfast_{key}" for key in ("last_change", "last_event_ts", "last_event_hashes")
}
"""The keys of positions, and of their copies. Those map a scope's digest to the value and the name
of the master that has stored it."""
COPIES_MAX = 16
"""The number of scopes whose position is kept. Those of retired masters are never removed."""


class ScopedState(OwnedState):
    """Takes the arguments of its base class, and the layout's ``scopes`` by change source."""

    def __init__(self, *args: Any, scopes: Mapping[str, Scope], **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._scopes = scopes

    async def _get(self, objectid: int, key: str, default: Any) -> Any:
        scope, poll = await self._scope_of(objectid), current.get()
        if poll is None or (objectid, key) in poll.held:
            return await super()._get(objectid, key, default)
        if isinstance(scope, GitScope) and key == TIPS:
            # Read first, because the cluster's value replaces it.
            here = await self.stock.getState(objectid, key, None)
            return _visible(scope, await super()._get(objectid, key, default), here)
        value = await super()._get(objectid, key, default)
        if isinstance(scope, GitScope) and key == ancestry.KEY and isinstance(value, dict):
            scope.seeds = set(value)
        elif isinstance(scope, SettingsScope) and key in POSITIONS:
            copies = await super()._get(objectid, POSITIONS[key], {})
            # A value without a copy is newer: an older release or stock Buildbot has stored it.
            if scope.digest() in copies and any(value == copy for copy, _ in copies.values()):
                value = copies[scope.digest()][0]
            if (
                value is not None
                and not poll.is_over
                and self._with(scope, copies, value) != copies
            ):
                poll.held[objectid, key] = value
        return value

    async def _store(
        self, objectid: int, key: str, value: Any, if_revision: int | None = None
    ) -> Any:
        scope = await self._scope_of(objectid)
        if isinstance(scope, GitScope) and key in (TIPS, ancestry.KEY) and isinstance(value, dict):
            await self._update(objectid, key, lambda stored: _merged(scope, key, stored, value))
            return value
        if isinstance(scope, SettingsScope) and key in POSITIONS:
            await self._update(objectid, POSITIONS[key], lambda old: self._with(scope, old, value))
        return await super()._store(objectid, key, value, if_revision)

    async def _update(
        self, objectid: int, key: str, change: Callable[[dict[str, Any]], dict[str, Any]]
    ) -> None:
        """Changes a dictionary that the owner of another claim may be changing, too."""
        found = await self._objects.get(objectid)
        while True:
            read = await self._read(found, key)
            stored = decoded(read.value, objectid, key) if read.found else {}
            value = json.loads(json.dumps(change(stored if isinstance(stored, dict) else {})))
            if await super()._store(objectid, key, value, read.mod_revision) == value:
                return

    def _with(self, scope: SettingsScope, copies: dict[str, Any], value: Any) -> dict[str, Any]:
        """Sets a scope's copy. Drops this master's earlier scopes, which may return much later."""
        me, digest = self.master.name, scope.digest()
        others = (one for one in copies.items() if one[0] != digest and one[1][1] != me)
        return {digest: [value, me], **dict(itertools.islice(others, COPIES_MAX - 1))}

    async def _scope_of(self, objectid: int) -> Scope | None:
        found = await self._objects.get(objectid) if self._scopes else None
        source = None if found is None else self._named_source(found)
        return None if source is None else self._scopes.get(source)


def _visible(scope: GitScope, stored: Any, here: Any) -> Any:
    """Returns the tips from which a GitPoller continues. It skips all commits that they reach.

    ``here`` is the value in this master's database, which may have polled without the plugin.
    """
    if not (stored and isinstance(stored, dict)) or scope.refs is None:
        return stored
    here = here if isinstance(here, dict) else {}
    missing = scope.refs - set(map(ref_of, stored))
    tips = {**stored, **{branch: here[branch] for branch in here if ref_of(branch) in missing}}
    # A new branch starts where it leaves the known ones, as when a site adds it to `branches`. This
    # clone may lack their tips, so they count only if their ancestors can stand in.
    seeds = {*scope.seeds, *here} if missing - set(map(ref_of, here)) else set()
    return {branch: tips[branch] for branch in tips if branch in seeds or scope.polls(branch)}


def _merged(
    scope: GitScope, key: str, stored: dict[str, Any], value: dict[str, Any]
) -> dict[str, Any]:
    """Returns a GitPoller's value, with the stored branches that it does not poll."""
    merged = dict(value)
    size = len(json.dumps(value))
    for branch in stored:
        if branch not in value and not scope.polls(branch):
            size += len(json.dumps({branch: stored[branch]}))
            if key == TIPS or size <= ancestry.BYTES_MAX:
                merged[branch] = stored[branch]
    return merged
