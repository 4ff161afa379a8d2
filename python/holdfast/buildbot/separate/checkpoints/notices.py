"""Short notices between the masters. All masters watch them, so an idle site reads nothing."""

from __future__ import annotations

import contextlib
import json
from typing import TYPE_CHECKING, Any, Callable

from twisted.internet import task

from holdfast.buildbot.core.cluster import BRIEF_S
from holdfast.buildbot.core.timers import steady
from holdfast.buildbot.separate.checkpoints.records import CLASS
from holdfast.errors import HoldfastError, NotFound, Reason

if TYPE_CHECKING:
    from holdfast.buildbot.core.cluster import Cluster

ACTIVE = "active"
"""Changes when a master has taken the role, or has turned the standby off."""
MAIL = "mail"
"""Changes after each push into the inbox."""
WISH = "wish"
"""The preferred master's name and digest. The notice keeps changing while it wants the role."""
OUTDATED = "outdated"
"""A tenure whose master has since run without ``standby=True``."""
STOPPED = "stopped/"
"""By master: its last tenure, and the workers on which that tenure's commands have ended."""


class Board:
    """One master's view of the notices. ``changed`` is called after each new one."""

    def __init__(self, cluster: Cluster, changed: Callable[[], None]) -> None:
        self._cluster = cluster
        self._changed = changed
        self._notices: dict[str, dict[str, Any]] = {}

    def get(self, key: str) -> dict[str, Any]:
        """Returns the last notice that has arrived, or an empty one."""
        return self._notices.get(key, {})

    async def put(self, key: str, **notice: Any) -> None:
        """Replaces a notice, or raises the client's error."""
        board = await self._cluster.find_object_id("board", CLASS)
        await self._cluster.replace_value(board, key, json.dumps(notice).encode(), None)

    async def follow(self) -> None:
        """Watches until it is cancelled."""
        while True:
            # The lease's holder logs a cluster that does not answer.
            with contextlib.suppress(HoldfastError):
                board = await self._cluster.find_object_id("board", CLASS)
                await self._cluster.follow_values(board, self._seen)
            await task.deferLater(steady(self._cluster.reactor), BRIEF_S)

    def _seen(self, key: str, value: bytes | None, _revision: int) -> None:
        self._notices.pop(key, None)
        if value is None:
            raise NotFound(Reason.NOT_FOUND, "the object of the notices may have been removed", {})
        with contextlib.suppress(ValueError, TypeError):
            self._notices[key] = dict(json.loads(value))
        self._changed()
