"""The states of a mirror: a local, read-only copy of an object that follows every change."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from holdfast._engine.json_text import decode

if TYPE_CHECKING:
    from collections.abc import Iterator


class Snapshot(Mapping[str, Any]):
    """The values of an object at one revision, as a read-only mapping. It never changes.

    Iteration is in the order of the keys. Each read decodes its value anew, and raises
    ``TypeError`` if that value is not JSON.
    """

    __slots__ = ("_revision", "_values")

    def __init__(self, values: dict[str, bytes], revision: int) -> None:
        self._values = values
        self._revision = revision

    @property
    def revision(self) -> int:
        """The revision at which the object had these values."""
        return self._revision

    def __getitem__(self, key: str) -> Any:
        return decode(key, self._values[key])

    def __contains__(self, key: object) -> bool:
        return key in self._values

    def __iter__(self) -> Iterator[str]:
        return iter(sorted(self._values))

    def __len__(self) -> int:
        return len(self._values)

    def __repr__(self) -> str:
        return f"<holdfast snapshot of {len(self)} keys at revision {self._revision}>"
