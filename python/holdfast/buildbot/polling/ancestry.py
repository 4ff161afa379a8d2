"""The ancestors of the commits that a GitPoller has seen last, for a clone that lacks them.

A GitPoller adds the commits of a branch that are not reachable from any commit in ``lastRev``. It
ignores a commit in ``lastRev`` that its clone lacks. After a force-push, only the clone of the
previous owner has that commit, and the next owner would add the whole history.

So some ancestors of each such commit are stored beside ``lastRev``, and those that the clone has
stand in for a missing commit. They have all been seen, so no new commit is hidden.

The result equals Buildbot's if a force-push replaces fewer than :data:`NEAR` commits. Older
ancestors are sampled: a deeper force-push also repeats old commits, up to a quarter of its depth.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

from holdfast.buildbot import adapter

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

KEY = "holdfast_ancestors"
"""The key in the poller's state. Its value maps each branch to space-separated hashes: the one in
``lastRev``, then its ancestors, nearest first. The most recently moved branches come first."""
DIGITS = 16
"""Length of a stored hash. With 64 bits, no other commit matches by chance."""
NEAR = 100
"""The number of first parents that are stored in full, with the commits that they merged."""
DEPTH = 10_000
"""The number of first parents that are read. Git lists them within a fraction of a second."""
HASHES_MAX = 200
"""The maximum number of hashes per branch."""
HASHES_FEW = 8
"""The number of hashes per further branch, once two thirds of :data:`BYTES_MAX` are used."""
BYTES_MAX = 60_000
"""The maximum size of the value. Buildbot's column holds 65,535 bytes in MySQL."""


class Ancestry:
    """The stored ancestors of one GitPoller. Its methods run git in the poller's clone.

    They raise the errors of the poller's git commands.
    """

    def __init__(self, poller: Any, stored: Mapping[str, str]) -> None:
        self._poller = poller
        self.stored = dict(stored)
        """The value of :data:`KEY`."""

    async def stand_ins(self, tips: Mapping[str, str]) -> dict[str, list[str]]:
        """Returns, for each branch whose tip the clone lacks, the ancestors that the clone has."""
        present = await self._present(tips.values())
        lacking = {
            branch: self.stored[branch].split()
            for branch, tip in tips.items()
            if tip not in present and branch in self.stored
        }
        present = await self._present(one for hashes in lacking.values() for one in hashes)
        return {
            branch: [present[one] for one in hashes if one in present]
            for branch, hashes in lacking.items()
        }

    async def following(self, tips: Mapping[str, str], moved: Iterable[str]) -> dict[str, str]:
        """Returns the value to store for these tips, with the ``moved`` branches first."""
        value: dict[str, str] = {}
        size = 0
        for branch in dict.fromkeys([*moved, *self.stored, *tips]):
            if branch not in tips:
                continue
            hashes = self.stored.get(branch, "").split()
            if hashes[:1] != [tips[branch][:DIGITS]]:
                hashes = await self._ancestors(tips[branch]) or hashes
            if not hashes:
                continue
            text = " ".join(hashes[: HASHES_MAX if 3 * size < 2 * BYTES_MAX else HASHES_FEW])
            size += len(json.dumps({branch: text}))
            if size > BYTES_MAX:
                break
            value[branch] = text
        return value

    async def _ancestors(self, tip: str) -> list[str]:
        """Returns a tip and its ancestors, or nothing if the clone lacks the tip."""
        options = ["--ignore-missing", "--first-parent", "--parents", f"--max-count={DEPTH}"]
        lines = (await self._git("rev-list", [*options, tip, "--"])).splitlines()
        if not lines:
            return []
        # The tip of an annotated tag is not a commit.
        near = [tip, *(one for line in lines[:NEAR] for one in line.split())]
        far = []
        depth = NEAR
        while depth < len(lines):
            far.append(lines[depth].split()[0])
            depth += depth // 4
        far.append(lines[-1].split()[0])
        kept = [*list(dict.fromkeys(near))[: HASHES_MAX - len(far)], *far]
        return [one[:DIGITS] for one in dict.fromkeys(kept)]

    async def _present(self, hashes: Iterable[str]) -> dict[str, str]:
        """Returns the full hashes of those commits and tags that the clone has."""
        asked = list(dict.fromkeys(hashes))
        if not asked:
            return {}
        printed = await self._git("cat-file", ["--batch-check"], "\n".join(asked) + "\n")
        found = (line.split() for line in printed.splitlines())
        return {one: words[0] for one, words in zip(asked, found) if words[1] in ("commit", "tag")}

    async def _git(self, command: str, args: list[str], stdin: str | None = None) -> str:
        return await adapter.pollers.run_git(self._poller, command, args, stdin)
