"""What masters of both layouts tell operators."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from buildbot.util.service import ClusteredBuildbotService

from holdfast.buildbot.core.logins import without_logins

if TYPE_CHECKING:
    from collections.abc import Iterable

NAMES_MAX = 1000
"""The maximum length of each list in a master's status."""
UPGRADED = "is_upgraded"
"""The key by which a master says that it needs no names of release 0.13.0 but those it lists."""


def needing_owners(services: Iterable[object]) -> list[str]:
    """Returns the first names, sorted, of the configured services that a master must claim."""
    claimed = (one for one in services if isinstance(one, ClusteredBuildbotService))
    return listed(one.name for one in claimed)


def listed(names: Iterable[object]) -> list[str]:
    """Returns the first names, sorted, and without the logins in their URLs."""
    return sorted(without_logins(str(one)) for one in names)[:NAMES_MAX]


def claims_in(status: dict[str, Any]) -> list[str]:
    """Returns the change sources that a master with this status owns or waits for."""
    return list(status.get("configured", {}).get("change_sources", []))
