"""Classes of the objects that the tests store. Loading finds them through this module."""

from __future__ import annotations

import gc
import threading
from typing import Any

from holdfast.persistence import Persistable


class Job(Persistable):
    def __init__(self, command: str = "", *children: Any) -> None:
        super().__init__()
        self.command = command
        self.children = list(children)


class Slotted(Persistable):
    __slots__ = ("a", "b")

    def __init__(self, a: int) -> None:
        super().__init__()
        self.a = a


class Bare:
    """Has only the listed attributes: no weak references, ``changed`` or ``_id``."""

    __slots__ = ("persistent_id", "x")

    def __init__(self, x: object) -> None:
        self.x = x


class Named(dict):  # type: ignore[type-arg]
    """A dict with attributes."""


class Numbers(list):  # type: ignore[type-arg]
    """A list with attributes."""


class Pair(Persistable):
    """Is constructed from the objects that it refers to."""

    def __init__(self, left: Any, right: Any) -> None:
        super().__init__()
        self.left = left
        self.right = right

    def __reduce__(self) -> Any:
        return Pair, (self.left, self.right)


class Stateful(Persistable):
    """Has custom pickle state, and records what its child was when the state was set."""

    def __init__(self, child: Job) -> None:
        super().__init__()
        self.child = child

    def __getstate__(self) -> Any:
        return {"child": self.child}

    def __setstate__(self, state: Any) -> None:
        self.__dict__ = state
        self.seen = self.child.command, self.child.persistent_id


class Watchful(Persistable):
    """Records whether the cyclic collector was enabled while it was unpickled."""

    def __setstate__(self, state: Any) -> None:
        self.__dict__ = state
        self.was_collecting = gc.isenabled()


class Unpicklable(Persistable):
    def __init__(self) -> None:
        super().__init__()
        self.function = lambda: 0


class Locked(Persistable):
    """Uses a lock, so that it is never seen half changed."""

    def __init__(self) -> None:
        super().__init__()
        self.lock = threading.RLock()
        self.count = 0

    def __getstate__(self) -> Any:
        with self.lock:
            return {name: value for name, value in self.__dict__.items() if name != "lock"}

    def __setstate__(self, state: Any) -> None:
        self.__dict__.update(state)
        self.lock = threading.RLock()
