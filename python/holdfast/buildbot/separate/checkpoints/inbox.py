"""The changes that other masters have accepted for the active one. Each push is one record."""

from __future__ import annotations

import secrets
from typing import TYPE_CHECKING, Any, Callable, NamedTuple

from holdfast.buildbot.core.notes import note
from holdfast.buildbot.separate.checkpoints.records import Unreadable, pack
from holdfast.errors import LimitReached, Reason, Refused

if TYPE_CHECKING:
    from holdfast.buildbot.separate.checkpoints.records import Record, Shelf
    from holdfast.changesources import Fence

Change = dict[str, Any]
"""The arguments of ``addChange``."""

POST_S = 60.0
"""How long a master may take to write a push. Its pieces are removed after twice this time."""


class Push(NamedTuple):
    """One record of the inbox."""

    name: str
    keys: list[str]
    changes: list[Change]


def described(change: Change) -> str:
    """Names a change in the log."""
    return f"{change.get('revision')!r:.80} on the branch {change.get('branch')!r:.80}"


class Inbox:
    """The inbox of one site in one cluster, which ``address`` names."""

    def __init__(self, shelf: Shelf, address: str, seconds: Callable[[], float]) -> None:
        self._shelf = shelf
        self._address = address
        self._seconds = seconds
        self._partial: dict[str, float] = {}
        """When each record that lacks pieces was first seen."""
        self.warnings: list[str] = []

    async def post(self, changes: list[Change]) -> None:
        """Stores a push, or raises the client's error."""
        pieces = pack(secrets.token_hex(8), {"to": self._address, "changes": changes})
        began = self._seconds()
        try:
            await self._shelf.put(pieces, None)
        except LimitReached:
            await self._shelf.delete(list(pieces), None)
            raise
        if self._seconds() > began + POST_S:
            raise Refused(Reason.POST_TOO_SLOW, f"storing the push took more than {POST_S:g} s", {})

    async def check_room(self, text: str) -> None:
        """Raises ``LimitReached`` unless a push with this text fits twice into the quota.

        A change that fills the cluster would stop all builds, also the one that frees its space.
        """
        sample = list(pack("0", {"text": text}).values()) * 2
        # With this count, the record is never whole.
        name = secrets.token_hex(8)
        pieces = {f"{name}-{index:04}-9999": one for index, one in enumerate(sample)}
        try:
            await self._shelf.put(pieces, None)
        finally:
            await self._shelf.delete(list(pieces), None)

    async def pushes(self) -> list[Push]:
        """Returns the records to add and remove, oldest first. A void record has no changes."""
        records, now = await self._shelf.records(), self._seconds()
        if newest := max((one.revision for one in records if one.is_whole), default=0):
            # A list has pages, so it may have missed an older push that arrived meanwhile.
            records = [
                one
                for one in await self._shelf.records()
                if one.revision <= newest or not one.is_whole
            ]
        partial = [one.name for one in records if not one.is_whole]
        self._partial = {name: self._partial.get(name, now) for name in partial}
        found, self.warnings = [], []
        for one in sorted(records, key=lambda one: one.revision):
            try:
                if one.is_whole:
                    found.append(Push(one.name, list(one.pieces), self._changes_in(one)))
                elif now > self._partial[one.name] + 2 * POST_S:
                    found.append(Push(one.name, list(one.pieces), []))
            except Unreadable as error:
                self.warnings = [f"a hook stays in the inbox: {error}"]
        return found

    async def remove(self, push: Push, fence: Fence) -> None:
        """Removes a push that a checkpoint already contains."""
        await self._shelf.delete(push.keys, fence)

    def _changes_in(self, record: Record) -> list[Change]:
        content = record.content()
        changes = content.get("changes")
        if not (isinstance(changes, list) and all(isinstance(one, dict) for one in changes)):
            raise Unreadable(f"record {record.name} has no list of changes")
        if content.get("to") == self._address:
            return changes
        for one in changes:
            note(f"dropping change {described(one)}: it is from an inbox that is out of date")
        return []
