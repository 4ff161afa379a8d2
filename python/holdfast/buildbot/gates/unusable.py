"""Finds workers that are connected but attached to no builder. Buildbot shows them as healthy."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any, Callable

from holdfast.buildbot.remarks import Kind, Remark

if TYPE_CHECKING:
    from buildbot.master import BuildMaster

LOGIN_S = 30.0
"""How long a login may take on a busy master, in seconds."""
NAMED_MAX = 10


class Unusable:
    """Watches the workers of one master."""

    def __init__(self, master: BuildMaster, clock: Callable[[], float] = time.monotonic) -> None:
        self._master = master
        self._clock = clock
        self._since: dict[Any, float] = {}
        """When each connection was first found unusable."""

    def warnings(self) -> list[str]:
        """Returns a warning if any worker is unusable."""
        now, master = self._clock(), self._master
        found = [
            one
            for one in master.workers
            if one.conn is not None
            and not one.workerforbuilders
            and master.botmaster.getBuildersForWorker(one.name)
        ]
        self._since = {one.conn: self._since.get(one.conn, now) for one in found}
        names = sorted(one.name for one in found if now - self._since[one.conn] > LOGIN_S)
        more = f" and {len(names) - NAMED_MAX:,} more" if len(names) > NAMED_MAX else ""
        listed = ", ".join(names[:NAMED_MAX]) + more
        sentence = f"connected workers that no builder can use: {listed}"
        return [Remark(sentence, Kind.WORKERS_UNUSABLE)] if names else []
