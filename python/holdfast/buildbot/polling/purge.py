"""Removes from the cluster the names with logins that release 0.13.0 has stored."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Callable

from holdfast.buildbot.core.logins import without_logins
from holdfast.buildbot.core.loops import Loop
from holdfast.buildbot.core.status import UPGRADED, claims_in
from holdfast.buildbot.core.stored import SLOTS
from holdfast.buildbot.polling import poll_requests
from holdfast.errors import HoldfastError

if TYPE_CHECKING:
    from buildbot.master import BuildMaster

    from holdfast.buildbot.core.cluster import Cluster

PERIOD_S = 10.0
_KEPT = 64
"""How many characters Buildbot keeps when it shortens the name of an object."""


class Purge:
    """Removes the names of this master's change sources, when no master uses them.

    That includes their names with other logins, which retired masters may have left.

    Args:
        master: the master.
        cluster: returns the cluster.
        is_needed: returns whether this master may still need such a name.
    """

    def __init__(
        self, master: BuildMaster, cluster: Callable[[], Cluster], is_needed: Callable[[], bool]
    ) -> None:
        self._master, self._cluster, self._is_needed = master, cluster, is_needed
        self._removed: set[str] = set()
        self.loop = Loop(master.reactor, "removing names with logins", self._try, PERIOD_S)

    async def _try(self) -> None:
        names = (str(one.name) for one in self._master.config.change_sources)
        due = set(filter(_has_login, names)) - self._removed
        if not due or self._master.initLock.locked or self._is_needed():
            return
        starts = tuple(x if without_logins(x).startswith(x[:_KEPT]) else x[:_KEPT] for x in due)
        # A space ends the name, or begins a suffix such as " #2".
        plain = tuple(f"{without_logins(x)} " for x in due)

        def is_due(name: str) -> bool:
            has_other_login = _has_login(name) and f"{without_logins(name)} ".startswith(plain)
            return has_other_login or name.startswith(starts)

        # The next round tries again, and the lease code reports outages.
        with contextlib.suppress(HoldfastError):
            cluster = self._cluster()
            others = (await cluster.other_statuses()).values()
            if all(x.get(UPGRADED) and not any(map(_has_login, claims_in(x))) for x in others):
                await cluster.remove_names(is_due, [SLOTS, poll_requests.OBJECT])
                self._removed |= due


def _has_login(name: str) -> bool:
    return without_logins(name) != name
