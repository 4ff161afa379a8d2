"""The active master's checkpoint in the cluster.

A checkpoint is a dictionary. A record has all of it (a *base*), or its difference from the record
that it follows. Records are numbered, and written under the fence of the role.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from holdfast.buildbot.separate.checkpoints.records import (
    PIECE_BYTES,
    Unreadable,
    joined,
    pack,
    value_of,
)
from holdfast.errors import LimitReached

if TYPE_CHECKING:
    from collections.abc import Collection

    from holdfast.buildbot.separate.checkpoints.records import Shelf
    from holdfast.changesources import Fence

Checkpoint = dict[str, Any]
"""A checkpoint's entries are named ``KIND`` or ``KIND/NAME``, and are never changed in place."""

RECORDS_MAX = 200
"""The longest chain of records that the next master should have to read."""


def part(checkpoint: Checkpoint, kind: str) -> dict[str, Any]:
    """Returns the entries of one kind, by their names."""
    start = f"{kind}/"
    return {key[len(start) :]: one for key, one in checkpoint.items() if key.startswith(start)}


class Journal:
    """Reads the last checkpoint once, and then writes new ones.

    Only :meth:`prove` may overlap other calls.
    """

    def __init__(self, shelf: Shelf) -> None:
        self._shelf = shelf
        self._number = self._proofs = 0
        self._chain: dict[str, list[str]] = {}
        """The keys of the last base and of the records after it, by record."""
        self._garbage: list[str] = []
        self._found: Checkpoint | None = None
        """The checkpoint that was read, until one is written."""
        self._written: dict[str, str] | None = None
        """The entries that the chain holds, once this journal has written."""
        self._spare_bytes = -1
        """How many bytes may be added before the differences outweigh their base.

        Below 0, a new base is due.
        """

    async def read(self) -> Checkpoint:
        """Returns the last checkpoint, which is empty at a new site.

        Raises:
            Unreadable: a later write replaces all that is there.
        """
        records = await self._shelf.records()
        self._number = max((int(one.name, 16) for one in records), default=0)
        self._garbage = [key for one in records for key in one.pieces]
        whole = {one.name: one for one in records if one.is_whole}
        name, contents = max(whole, default=None), []
        found: Checkpoint = {}
        try:
            while name is not None:
                record = whole.pop(name)
                contents.append(record.content())
                self._chain[name], name = list(record.pieces), contents[-1]["follows"]
            for content in reversed(contents):
                found.update(content["put"])
                for key in content["gone"]:
                    del found[key]
        except (KeyError, TypeError, ValueError) as error:
            raise Unreadable(f"a record is missing or damaged: {error!r}") from error
        self._garbage = [k for one in records if one.name not in self._chain for k in one.pieces]
        self._found = found if contents else None
        return found

    async def write(
        self, texts: dict[str, str], fence: Fence, changed: Collection[str] | None = None
    ) -> None:
        """Stores a checkpoint whose entries are JSON, or raises the client's error.

        If given, ``changed`` has each key that may differ from the last successful write.
        """
        before = self._written or {}
        keys = {*before, *texts} if changed is None else changed
        # Only a base frees the space of what is gone.
        self._spare_bytes -= sum(len(before.get(key, "")) for key in keys if key not in texts)
        if len(self._chain) % RECORDS_MAX and self._spare_bytes >= 0:
            await self._append(before, texts, keys, fence)
            return
        try:
            await self._append(None, texts, texts, fence)
        except LimitReached:
            if self._found is not None:
                before, keys = _alike(self._found, texts), {*self._found, *texts}
            elif self._written is None:
                raise
            # A difference may still fit, and let the site work its queue off.
            await self._append(before, texts, keys, fence)
            self._spare_bytes = PIECE_BYTES

    async def sweep(self, fence: Fence) -> None:
        """Removes the records before the last base, and the pieces of failed ones."""
        await self._shelf.delete(self._garbage, fence)
        self._garbage = []

    async def prove(self, fence: Fence) -> None:
        """Returns only if the cluster accepts a write under the fencing token."""
        self._proofs += 1
        await self._shelf.put({"step": b"[%d,%d]" % (fence.token, self._proofs)}, fence)

    async def _append(
        self,
        before: dict[str, str] | None,
        now: dict[str, str],
        keys: Collection[str],
        fence: Fence,
    ) -> None:
        await self.sweep(fence)
        self._number += 1
        name, old = f"{self._number:012x}", before or {}
        put = {key: now[key] for key in keys if key in now and now[key] != old.get(key)}
        follows = None if before is None else max(self._chain)
        gone = [key for key in keys if key in old and key not in now]
        pieces = pack(name, {"follows": follows, "gone": gone}, put=joined(put))
        spare_bytes, self._spare_bytes, self._garbage = self._spare_bytes, -1, list(pieces)
        await self._shelf.put(pieces, fence)
        old.update(put)
        for key in gone:
            del old[key]
        self._found, self._written = None, old
        self._garbage, size = [], sum(map(len, pieces.values()))
        if before is None:
            self._garbage = [key for its in self._chain.values() for key in its]
            self._chain, self._spare_bytes = {}, max(size, PIECE_BYTES)
        else:
            self._spare_bytes = spare_bytes - size
        self._chain[name] = list(pieces)


def _alike(found: Checkpoint, texts: dict[str, str]) -> dict[str, str]:
    """Returns a text for each entry that was found; it is empty if the entry has changed.

    Compares values, because the databases of a site may order their columns differently.
    """
    return {
        key: texts[key] if key in texts and value_of(texts[key]) == one else ""
        for key, one in found.items()
    }
