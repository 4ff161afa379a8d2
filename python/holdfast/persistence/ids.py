"""The ids of stored objects: numbers of 16 digits that a store issues once and never reuses.

Because all ids have 16 digits, they sort the same as strings and as numbers.
"""

from __future__ import annotations

import contextlib
import re
from collections import deque

LOWEST = 10**15
"""The lowest valid id."""
HIGHEST = 10**16 - 1
"""The highest valid id."""

_BLOCKS_MAX = 64
"""The highest number of blocks to keep. More arise only if many threads run out of ids at once; the
surplus is dropped."""
_ID = re.compile("[1-9][0-9]{15}", re.ASCII)


def is_id(number: int) -> bool:
    """Whether the number is a valid id."""
    return LOWEST <= number <= HIGHEST


def parse(text: str) -> int | None:
    """Parses an id of 16 digits; returns None for any other text."""
    return int(text) if _ID.fullmatch(text) else None


class IdBlocks:
    """Ids that were leased and not used yet.

    A caller removes a block from the queue while using it. So threads and signal handlers need no
    lock, and an interruption only wastes ids.
    """

    def __init__(self) -> None:
        self._blocks: deque[range] = deque()

    def take(self, count: int) -> list[int] | None:
        """Returns this many ids if one block has them."""
        if count == 0:
            return []
        left: list[range] = []
        taken = None
        with contextlib.suppress(IndexError):
            while taken is None:
                block = self._blocks.popleft()
                if len(block) >= count:
                    taken, block = list(block[:count]), block[count:]
                left.append(block)
        self._blocks.extendleft([block for block in reversed(left) if block])
        return taken

    def keep(self, block: range) -> None:
        """Adds leased ids for later use."""
        if block and len(self._blocks) < _BLOCKS_MAX:
            self._blocks.append(block)
