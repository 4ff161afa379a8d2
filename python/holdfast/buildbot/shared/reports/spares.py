"""Keeps a reporter that a deploy has renamed from reporting under both names.

Buildbot makes a reporter's name from its settings, so a small change renames it. If this master and
one of another release each have a reporter for an event that the other lacks, the other's row is a
*spare*. This master holds it, and deletes it with its own rows. So it is reported only if this
master ends before it has reported.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Callable, NamedTuple

if TYPE_CHECKING:
    from holdfast.buildbot.shared.services.registry import Registry

EVENTS_MAX = 10_000
"""How many unreported events are remembered. Older ones may be reported twice."""


class _Event(NamedTuple):
    """An event's unsent reports and its spares, each as a set of the reporters' object ids."""

    unsent: set[int]
    spares: set[int]


class Spares:
    """The spare rows of one master. All rows of an event have the same name.

    Args:
        registry: has the reporters of all masters.
        is_alike: whether the master with an id differs from this one only by a deploy.
    """

    def __init__(self, registry: Registry, is_alike: Callable[[int], bool]) -> None:
        self._registry = registry
        self._is_alike = is_alike
        self._events: dict[str, _Event] = {}

    def choose(self, name: str, own: set[int], foreign: set[int]) -> set[int]:
        """Returns the spares among the reporters that want an event. This master serves ``own``."""
        if not (own and foreign):
            return set()
        event, needed = _Event(set(), set()), set()
        for masterid, configured in self._registry.by_master.items():
            its = {objectid for objectid, _ in configured.reporters}
            if own - its and self._is_alike(masterid):
                event.unsent.update(own - its)
                event.spares.update(foreign & its)
            else:
                needed |= its
        event.spares.difference_update(needed)
        if event.spares:
            self._events[name] = event
            if len(self._events) > EVENTS_MAX:
                del self._events[next(iter(self._events))]
        return event.spares

    def has(self, objectid: int, name: str) -> bool:
        """Whether a row is a spare."""
        return name in self._events and objectid in self._events[name].spares

    def sent(self, objectid: int, name: str) -> set[int]:
        """Records a report, and returns the spares that it makes needless."""
        if name not in self._events:
            return set()
        self._events[name].unsent.discard(objectid)
        return set() if self._events[name].unsent else self._events[name].spares

    def forget(self, name: str) -> None:
        """Forgets an event after its rows were deleted.

        Until then, a sweep must not free the spares.
        """
        if name in self._events and not self._events[name].unsent:
            del self._events[name]
