"""Shares the last stamps of schedulers with ``createAbsoluteSourceStamps``.

Such a scheduler builds a change with the last revisions that it has seen of its other codebases.
Their sources may run on other masters. So the stamp of a shared source's change goes to the
cluster, for the schedulers of that name on the masters that share the source.
"""

from __future__ import annotations

import contextlib
import functools
import json
from typing import TYPE_CHECKING, Any, Callable

from twisted.internet import task

from holdfast.buildbot import adapter
from holdfast.buildbot.adapter.patches import Call, Patches
from holdfast.buildbot.core.cluster import is_final, pause_after
from holdfast.buildbot.core.definitions import Walk
from holdfast.buildbot.core.logins import with_login, without_logins
from holdfast.buildbot.core.notes import note
from holdfast.buildbot.core.timers import steady
from holdfast.buildbot.separate.order.history import digest
from holdfast.errors import HoldfastError

if TYPE_CHECKING:
    from collections.abc import Iterable

    from holdfast.buildbot.core.cluster import Cluster

CLASS_NAME = "holdfast.buildbot.Stamps"
NUMBER = "holdfast_stamp_{}"
"""The key in a scheduler's state for the number of the last shared stamp of a codebase."""
_FILTERS = ("name", "codebases", "change_filter", "onlyImportant")
"""Release 0.13.0 has stored a scheduler's stamps under a digest of these attributes."""


class Stamps:
    """The stamps of one master.

    Args:
        cluster: has the stamps.
        is_away: returns whether the cluster is known not to answer.
        finder: returns the source that has added a change, or None.
        shared: returns the names of the shared sources.
    """

    def __init__(
        self,
        cluster: Cluster,
        is_away: Callable[[], bool],
        finder: Callable[[int], str | None],
        shared: Callable[[], set[str]],
    ) -> None:
        self._cluster, self._is_away, self._finder, self._shared = cluster, is_away, finder, shared
        self._patches = Patches()

    def follow(self, schedulers: Iterable[Any]) -> None:
        """Follows these schedulers as they are configured now, and no others."""
        self._patches.undo()
        for one in schedulers:
            if getattr(one, "createAbsoluteSourceStamps", False):
                get, record = (functools.partial(x, one) for x in (self._get, self._record))
                self._patches.wrap(one, adapter.schedulers.LAST_STAMP, get)
                self._patches.wrap(one, adapter.schedulers.RECORD_STAMP, record)

    async def _get(self, scheduler: Any, get: Call, codebase: str) -> Any:
        items, names = list[Any](), [digest(scheduler.name)]
        # The walk meets the site's own objects. Where it fails, 0.13.0 has stored nothing.
        with contextlib.suppress(Exception):
            names.append(Walk().digest([getattr(scheduler, one, None) for one in _FILTERS]))
        # Without the cluster, a build uses the stamps that this master knows.
        with contextlib.suppress(HoldfastError):
            for name in [] if self._is_away() else names:
                items += (await self._cluster.read_object(name, CLASS_NAME)).values()
        keys = {digest([codebase, x]) for one in self._shared() for x in (one, without_logins(one))}
        shared = [json.loads(one.value) for one in items if one.name in keys]
        number, stamp = max(shared, key=lambda one: one[0], default=(0, dict[str, str]()))
        if number > await scheduler.getState(NUMBER.format(codebase), 0):
            own, sources = await get(codebase), scheduler.master.change_svc
            url = with_login(stamp["repository"], [own.get("repository")], sources)
            stamps = adapter.schedulers.last_stamps(scheduler)
            stamps[codebase] = {**own, **stamp, "repository": url}
            await scheduler.setState("lastCodebases", stamps)
            await scheduler.setState(NUMBER.format(codebase), number)
        return await get(codebase)

    async def _record(self, scheduler: Any, record: Call, change: Any) -> None:
        await record(change)
        source = self._finder(change.number)
        if source is None or source not in self._shared():
            return
        number = await scheduler.getState(NUMBER.format(change.codebase), 0) + 1
        await scheduler.setState(NUMBER.format(change.codebase), number)
        stamp = adapter.schedulers.last_stamps(scheduler)[change.codebase]
        told = {one: stamp[one] for one in ("branch", "revision")}
        value = json.dumps([number, {**told, "repository": without_logins(stamp["repository"])}])
        key = digest([change.codebase, without_logins(source)])
        # The change is marked only after this. If the cluster is away, the claim ends first.
        while not self._is_away():
            try:
                found = await self._cluster.find_object_id(digest(scheduler.name), CLASS_NAME)
                await self._cluster.replace_value(found, key, value.encode(), None)
            except HoldfastError as error:
                note(f"{scheduler.name!r}: other masters lack the stamp {change.revision}: {error}")
                if not is_final(error):
                    await task.deferLater(steady(self._cluster.reactor), pause_after(error))
                    continue
            return
