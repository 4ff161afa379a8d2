"""Finds the members of a change source's group, without listing all change sources each time.

The cluster refuses to change a group that has an owner. So a listing stays true for a group while
that group keeps its fencing token. Any other lookup needs a listing that began after the lookup
did, and concurrent lookups share one.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from holdfast._engine import loop, task

if TYPE_CHECKING:
    from holdfast.changesources import ChangeSource, ChangeSources


class Groups:
    """The groups in one lease's latest listing. Loop thread only."""

    def __init__(self) -> None:
        self._members: dict[str, set[int]] = {}
        self._tokens: dict[str, int] = {}
        # The number of listings begun, and which of them was the last to succeed.
        self._begun = self._latest = 0
        self._listing: task.Signal[bool] | None = None

    async def members(self, sources: ChangeSources, source: ChangeSource) -> set[int]:
        """The ids of ``source``, which was just read, and of the others in its group."""
        if source.group is None:
            return {source.id}
        begun, owner = self._begun, source.claimant
        while self._latest <= begun:
            if owner is not None and self._tokens.get(source.group) == owner.token:
                break
            if self._listing is None:
                await self._list(sources)
            else:
                await self._listing.wait()
        return {source.id, *self._members.get(source.group, ())}

    async def _list(self, sources: ChangeSources) -> None:
        self._begun += 1
        ended = self._listing = task.Signal()
        try:
            listed = await sources.list_changesources()
            self._members, self._tokens, self._latest = {}, {}, self._begun
            for one in listed:
                if one.group is not None:
                    self._members.setdefault(one.group, set()).add(one.id)
                    if one.claimant is not None:
                        self._tokens[one.group] = one.claimant.token
        finally:
            self._listing = None
            # In the next round: waiters whose listings fail at once would otherwise recurse.
            loop.here().call_soon(lambda: ended.tell(True))
