"""Gives up the change sources of a stopping master, which would not build their changes.

A poller is always given up, because its next owner finds what has happened meanwhile. A source that
listens would miss those events, so it stays until another master waits for it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Callable

from holdfast.buildbot.core.notes import note

if TYPE_CHECKING:
    from holdfast.buildbot.separate.guard import Guard


class CleanStop:
    """Follows ``buildbot stop --clean`` and its cancellation, which Buildbot does not announce.

    Args:
        guards: the layout's own dictionary of its change sources.
        is_stopping: whether the master is stopping, and its change sources may move.
        give_up: releases a change source, or leaves its queue.
    """

    def __init__(
        self,
        guards: dict[str, Guard],
        is_stopping: Callable[[], bool],
        give_up: Callable[[str], None],
    ) -> None:
        self._guards = guards
        self._is_stopping = is_stopping
        self._give_up = give_up
        self._left: set[str] = set()
        self._kept: set[str] = set()
        """The sources that keep listening. They claim again if the lease is lost."""

    def refuses(self, source: str) -> bool:
        """Whether a change source must not claim now. It is woken if the stop is cancelled."""
        if self._is_stopping() and source not in self._kept:
            self._left.add(source)
        return source in self._left

    async def look(self) -> None:
        """Gives up the sources that are due, or claims them again. Call it regularly."""
        if not self._is_stopping():
            left, self._left, self._kept = self._left, set(), set()
            for source in left & self._guards.keys():
                self._guards[source].push()
                self._guards[source].claim_later(0)
            return
        for source, guard in list(self._guards.items()):
            if source not in self._left and guard.service.active and not guard.is_poller:
                self._kept.add(source)
            if source not in self._kept:
                self._leave(source, guard)
        for source, guard in list(self._guards.items()):
            if source in self._kept and await guard.is_awaited():
                self._kept.remove(source)
                self._leave(source, guard)

    def _leave(self, source: str, guard: Guard) -> None:
        def release(_result: None) -> None:
            if source in self._left:
                self._give_up(source)

        self._left.add(source)
        if guard.service.active:
            note(f"{source!r} is given up, because this master is stopping")
            guard.step_down().addCallback(release)
        elif guard.is_idle:
            release(None)
