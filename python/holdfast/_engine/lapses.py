"""The *net*: the grants of this process that are still open, although they have lapsed.

A grant is *open* from the moment the program gets it until the program lets go of it. Code that
works for it may run where no ``scope`` reaches, as in a pool of threads. So ``fences`` gives one
lapsed grant to each write that has no grant of its own.

Invariants:
- The answer is exact by the holder's clock, also right after a freeze, before any timer has run.
- It costs one look at the clock, however many grants are open.
- It keeps no grant alive, and a forked child starts without any.
- Only the package's thread uses it.
"""

from __future__ import annotations

import math
import os
from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary, WeakSet, ref

from holdfast._engine import boottime

if TYPE_CHECKING:
    from collections.abc import Sequence

    from holdfast._engine.engine import Engine
    from holdfast._engine.grants import Held


class Lapses:
    """The open grants of one process."""

    def __init__(self) -> None:
        self._live: WeakSet[Held] = WeakSet()
        # In the order of their losses.
        self._lapsed: WeakKeyDictionary[Held, None] = WeakKeyDictionary()
        # No live grant expires before this time, on CLOCK_BOOTTIME.
        self._due = math.inf

    def add(self, grant: Held) -> None:
        """Watches a new grant, and forgets the lapsed ones that it replaces."""
        for old in self.now():
            is_same = old.cluster == grant.cluster or {*old.endpoints} & {*grant.endpoints}
            if old.name == grant.name and is_same:
                self._lapsed.pop(old, None)
        self._live.add(grant)
        self._due = min(self._due, grant.lasts_until)
        weak = ref(grant)
        grant.life.lost.waiter().add_done_callback(lambda _: self._note_end(weak()))

    def now(self) -> Sequence[Held]:
        """The open grants that have lapsed, the earliest first."""
        if boottime.now() >= self._due:
            self._look()
        if not self._lapsed:
            return ()
        for grant in list(self._lapsed):
            if not grant.is_open:
                del self._lapsed[grant]
        return list(self._lapsed)

    def note_close(self, engine: Engine, namespace: str | None) -> None:
        """Tells the grants that a client is being closed, for one namespace or for all."""
        for grant in (*self._live, *self._lapsed):
            grant.note_close(engine, namespace)

    def _look(self) -> None:
        for grant in list(self._live):
            if grant.has_ended:
                self._note_end(grant)
        self._due = min((grant.lasts_until for grant in self._live), default=math.inf)

    def _note_end(self, grant: Held | None) -> None:
        if grant is not None and grant in self._live:
            self._live.remove(grant)
            if grant.is_open:
                self._lapsed[grant] = None


_by_process: dict[int, Lapses] = {}


def here() -> Lapses:
    """This process's open grants."""
    pid = os.getpid()
    return _by_process.get(pid) or _by_process.setdefault(pid, Lapses())
