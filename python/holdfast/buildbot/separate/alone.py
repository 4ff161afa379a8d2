"""Lets a change source run without a claim, with all of its state in the master's database."""

from __future__ import annotations

import functools
from typing import Any, Callable

from holdfast.buildbot import adapter
from holdfast.buildbot.adapter.activity import polls_of
from holdfast.buildbot.adapter.patches import Call, Patches
from holdfast.buildbot.core.loops import spawn
from holdfast.buildbot.polling.pollers import poller_of
from holdfast.buildbot.separate.poll import alone, finder, run_with


class Alone:
    """Runs the polls and the activation of one change source in a context that says so.

    If the progress has just come from the cluster, the poller is adapted (:mod:`.pollers`) until a
    poll has succeeded. With ``caught_up``, it is adapted too, polls at once, and then calls that.
    """

    def __init__(
        self, service: Any, caught_up: Callable[[], Any] | None, *, is_copied: bool
    ) -> None:
        self.service = service
        self._is_copied = is_copied
        self._caught_up = caught_up
        # Another master may have built newer commits, so those of a catch-up count as a hook's.
        self._context: dict[Any, Any] = {alone: True, finder: None if caught_up else service.name}
        self._adapter = poller_of(service) if is_copied or caught_up else None
        self._patches = Patches()
        self._patches.wrap(service, adapter.activity.ACTIVATE, self._activate)
        for poller in polls_of(service):
            self._patches.wrap(poller, adapter.activity.POLL, functools.partial(self._poll, poller))

    def remove(self) -> None:
        """Restores the service."""
        self._patches.undo()
        self._remove_adapter()

    def _remove_adapter(self) -> None:
        if self._adapter is not None:
            self._adapter.remove()
            self._adapter = None

    async def _activate(self, activate: Call) -> None:
        if self._adapter is not None and self._is_copied:
            await self._adapter.activating()
        if not polls_of(self.service):
            self._remove_adapter()
        await run_with(self._context, activate)
        for poller in polls_of(self.service) if self._caught_up else ():
            poller()

    async def _poll(self, poller: Any, poll: Call, instance: Any) -> None:
        adapted = self._adapter
        if adapted is not None:
            adapted.take_failure()
        await run_with(self._context, poll, instance)
        if adapted is None or adapted is not self._adapter:
            return
        if adapted.take_failure() is None and poller.running:
            if self._caught_up is not None:
                await adapted.polled()
                spawn(self._caught_up(), f"sharing {self.service.name!r}")
            self._remove_adapter()
