"""What masters of both layouts tell operators."""

from __future__ import annotations

from typing import TYPE_CHECKING

from buildbot.util.service import ClusteredBuildbotService

if TYPE_CHECKING:
    from collections.abc import Iterable

NAMES_MAX = 1000
"""The maximum length of each list in a master's status."""


def needing_owners(services: Iterable[object]) -> list[str]:
    """Returns the first names, sorted, of the configured services that a master must claim."""
    claimed = (one for one in services if isinstance(one, ClusteredBuildbotService))
    return sorted(str(one.name) for one in claimed)[:NAMES_MAX]
