"""The active master's newest checkpoint, which is changed entry by entry. No IO.

An entry may *need* others, as a build needs its buildset. The needs are counted, so that a change
finds the entries to add and to drop without looking at the rest. They must not form a cycle.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from typing import TYPE_CHECKING, Any

from holdfast.buildbot.separate.checkpoints.records import text_of

if TYPE_CHECKING:
    from collections.abc import Iterable


class Entries:
    """Keeps each entry as JSON, which takes far less memory, and is ready for the next base."""

    def __init__(self) -> None:
        self.texts: dict[str, str] = {}
        self.changed: set[str] = set()
        """The keys that were put or dropped. The writer clears them."""
        self.version = 0
        """Rises with each change."""
        self.size = 0
        """How many bytes the entries take in a record."""
        self._needs: dict[str, tuple[str, ...]] = {}
        self._users: Counter[str] = Counter()
        self._unsettled: defaultdict[str, set[str]] = defaultdict(set)
        """By kind: the keys that have gained or lost a user."""

    def put(self, key: str, value: Any, needs: Iterable[str] = ()) -> None:
        """Replaces an entry and its needs. With None, the key has only needs."""
        if (text := None if value is None else text_of(value)) != self.texts.get(key):
            self.size -= self._size_of(key)
            if text is None:
                del self.texts[key]
            else:
                self.texts[key] = text
            self.size += self._size_of(key)
            self.changed.add(key)
            self.version += 1
        old, new = set(self._needs.pop(key, ())), set(needs)
        if new:
            self._needs[key] = tuple(new)
        for one in old ^ new:
            self._users[one] += 1 if one in new else -1
            if not self._users[one]:
                del self._users[one]
            self._unsettled[one.partition("/")[0]].add(one)

    def clear(self) -> None:
        """Drops all entries."""
        for key in {*self.texts, *self._needs}:
            self.put(key, None)

    def settle(self, kind: str, stale: Iterable[int]) -> list[int]:
        """Drops a kind's unneeded entries. Returns the needed ids that are missing or stale."""
        due = {one for one in stale if f"{kind}/{one}" in self._users}
        for key in self._unsettled.pop(kind, ()):
            if key not in self._users:
                self.put(key, None)
            elif key not in self.texts:
                due.add(int(key.partition("/")[2]))
        return sorted(due)

    def weight(self, key: str) -> int:
        """Returns the size of an entry together with all that it needs, in bytes."""
        found, last = {key}, {key}
        while last := {one for user in last for one in self._needs.get(user, ())}:
            found |= last
        return sum(map(self._size_of, found))

    def _size_of(self, key: str) -> int:
        return len(text_of(key)) + len(":,") + len(self.texts[key]) if key in self.texts else 0
