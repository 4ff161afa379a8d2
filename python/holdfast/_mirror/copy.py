"""The values of a mirror, which the loop's thread changes while any thread reads them.

Readers take no lock, because a signal handler or a fork may interrupt them anywhere. A revision is
first published as a small *overlay*, which readers prefer, and only then written into the large
dict. So a change costs the same with any number of keys, and no reader sees a part of it.

Invariant: the dict and the published overlay together are the object's state at one revision.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from holdfast.mirror import Snapshot

if TYPE_CHECKING:
    from holdfast.errors import HoldfastError


class Shown:
    """One state. It shares ``values`` with the states before and after it, until the next load."""

    __slots__ = ("count", "frozen", "next", "overlay", "revision", "values", "version")

    def __init__(
        self,
        values: dict[str, bytes],
        overlay: dict[str, bytes | None],
        count: int,
        revision: int,
        version: int,
    ) -> None:
        self.values = values
        self.overlay = overlay
        self.count = count
        self.revision = revision
        self.version = version
        """Rises whenever the values change."""
        self.next: Shown | None = None
        self.frozen: dict[str, bytes] | None = None
        """A dict of its own, once a snapshot was taken."""


class Copy:
    """What the readers of a mirror see. Only the loop's thread changes it."""

    __slots__ = ("cluster", "confirmed_at", "failure", "is_closed", "shown")

    def __init__(self) -> None:
        self.shown = Shown({}, {}, 0, 0, 0)
        self.cluster = ""
        """The cluster of the shown revision; empty until the first load is complete."""
        self.confirmed_at = -math.inf
        """By CLOCK_BOOTTIME."""
        self.failure: HoldfastError | None = None
        """Why reads fail: the first load has failed, or the cluster refuses the credential."""
        self.is_closed = False
        """Any thread may set it."""

    def has_reached(self, cluster: str, revision: int) -> bool:
        """Whether it has all changes of a cluster up to a revision."""
        return self.cluster == cluster and self.shown.revision >= revision

    def snapshot(self) -> tuple[Snapshot, int]:
        """The present state and its version. Copies the keys, unless that state has been copied."""
        shown = self.shown
        if (frozen := shown.frozen) is None:
            frozen = shown.values.copy()
            # The dict may have any part of the overlays that were published since.
            last = self.shown
            write(frozen, shown.overlay)
            while shown is not last and shown.next is not None:
                shown = shown.next
                write(frozen, shown.overlay)
            shown.frozen = frozen
        return Snapshot(frozen, shown.revision), shown.version

    def replace(self, values: dict[str, bytes], revision: int) -> None:
        """Shows other values, and takes their dict over."""
        old = self.shown
        is_same = old.count == len(values) and self.snapshot()[0]._values == values
        self.shown = Shown(values, {}, len(values), revision, old.version + (not is_same))

    def change(self, overlay: dict[str, bytes | None], revision: int) -> None:
        """Shows a later revision. A deleted key has the value None."""
        old = self.shown
        if not overlay:
            old.revision = revision
            return
        values, count = old.values, old.count
        for key, value in overlay.items():
            count += (value is not None) - (key in values)
        old.next = new = Shown(values, overlay, count, revision, old.version + 1)
        self.shown = new
        write(values, overlay)


def write(values: dict[str, bytes], overlay: dict[str, bytes | None]) -> None:
    """Writes an overlay into a dict."""
    for key, value in overlay.items():
        if value is None:
            values.pop(key, None)
        else:
            values[key] = value
