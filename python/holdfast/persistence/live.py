"""The objects of a store that the program uses, shared by its threads.

# Invariants
- While the program uses a loaded object, all loads of its id return this object, in all threads.
  The store has only weak references, so unused objects are freed.
- If two threads save an object at the same time, the later state wins.
- A load never returns a state that is older than a completed save.
- No user code runs under a lock or while other threads wait: pickling an object may take its locks.
"""

from __future__ import annotations

import itertools
import threading
import weakref
from collections import deque
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

from holdfast.persistence.per_process import PerProcess

_NOT_SHARED = -1
_LOOK_SECONDS = 0.2
"""How often a waiting writer checks whether the one ahead of it was interrupted, in seconds."""


@dataclass(frozen=True)
class Look:
    """The state of an object when the store last read it."""

    ticket: int
    """Orders states by time: later ones have higher tickets."""
    digest: bytes | None
    """The digest of all stored data. None if unknown; the object then counts as changed."""
    is_flagged: bool = False
    """Whether the store itself set ``changed`` to True, so that it does not indicate a change."""
    children: tuple[int, ...] = ()
    """The numbers of the objects that it refers to."""


class Written(NamedTuple):
    """The result of a completed write to an id."""

    obj: Any | None
    """The saved object. None if it was removed or replaced, or if the outcome is unknown."""
    ticket: int


class Live:
    """The objects in use, by the numbers in their ids. A pickled copy begins empty."""

    def __init__(self) -> None:
        self._objects: dict[int, _Reference] = {}
        self._others: dict[int, list[_Reference]] = {}
        """Objects still in use that were replaced by another object with the same id."""
        self._dead: deque[_Reference] = deque()
        """References to freed objects. A callback in Python could swallow a Ctrl-C."""
        self._generation = 0
        """Increases when the cache is invalidated."""
        self._tickets = itertools.count()
        self._process = PerProcess(_Process)

    def __reduce__(self) -> tuple[type[Live], tuple[()]]:
        return Live, ()

    def ticket(self) -> int:
        """Returns the next ticket. Call it before reading the state of an object."""
        return next(self._tickets)

    @property
    def lock(self) -> threading.RLock:
        """A reentrant lock for short atomic steps."""
        return self._process.get().lock

    def shared(self, number: int) -> Any | None:
        """The object that loads of this id return; None if it must be fetched."""
        reference = self._objects.get(number)
        if reference is None or reference.generation != self._generation:
            return None
        return reference()

    def look(self, number: int, obj: object) -> Look | None:
        """The state of this object when it was last saved or loaded under this id."""
        known = [self._objects.get(number), *self._others.get(number, ())]
        return next((one.look for one in known if one is not None and one() is obj), None)

    def children(self, number: int, obj: object) -> list[Any]:
        """The objects in use that this one referred to when it was last saved or loaded."""
        look = self.look(number, obj)
        references = map(self._objects.get, look.children if look else ())
        return [child for one in references if one is not None and (child := one()) is not None]

    def forget_all(self) -> None:
        """Makes the next load of each object return a new one."""
        self._generation += 1

    @contextmanager
    def watching(self) -> Iterator[dict[int, Written]]:
        """Collects all writes of this process that complete in the meantime."""
        process = self._process.get()
        written: dict[int, Written] = {}
        try:
            with process.lock:
                process.watchers.append(written)
            yield written
        finally:
            with process.lock:
                process.watchers = [other for other in process.watchers if other is not written]

    @contextmanager
    def writing(self, numbers: set[int]) -> Iterator[None]:
        """Excludes other threads from writing these objects."""
        process = self._process.get()
        own = _Writer(threading.get_ident(), threading.Lock())
        with own.busy:
            try:
                with process.lock:
                    # A signal handler may write an object that its own thread is writing.
                    while set((taken := process.writing(numbers)).values()) - {own.thread}:
                        process.has_written.wait(_LOOK_SECONDS)
                    process.writers.update(dict.fromkeys(numbers - taken.keys(), own))
                yield
            finally:
                with process.lock:
                    for number in numbers:
                        if process.writers.get(number) is own:
                            del process.writers[number]
                    process.has_written.notify_all()

    def saved(self, objects: Mapping[int, tuple[Any, Look]]) -> None:
        """Records a completed save."""
        with self.lock:
            for number, (obj, look) in objects.items():
                old = self._objects.get(number)
                self._refer(number, obj, look, old.generation if old else _NOT_SHARED)
                self._tell(number, Written(obj, look.ticket))

    def removed(self, number: int, ticket: int) -> None:
        """Records that an object was removed, or replaced by a copy of another one."""
        with self.lock:
            self._objects.pop(number, None)
            self._others.pop(number, None)
            self._tell(number, Written(None, ticket))

    def mark_unsaved(self, numbers: set[int]) -> None:
        """Records a save with an unknown outcome: the next save writes the objects again."""
        with self.lock:
            for number in numbers:
                for reference in [self._objects.get(number), *self._others.get(number, ())]:
                    if reference is not None:
                        reference.look = replace(reference.look, digest=None)
                self._tell(number, Written(None, -1))

    def share(self, made: Mapping[int, tuple[Any, Look]], written: dict[int, Written]) -> bool:
        """Shares loaded objects with all threads.

        Returns False if another thread has shared or written one of them in the meantime. Then none
        is shared, and the caller loads the tree again, which reuses the objects of other threads.

        Args:
            made: The objects and their states.
            written: The result of :meth:`watching`, from before the objects were fetched.
        """
        with self.lock:
            stale = made.keys() & written.keys()
            for number in stale:
                reference, saved = self._objects.get(number), written[number].obj
                if reference is not None and saved is not None and reference() is saved:
                    # `written` keeps the object alive until this load is complete.
                    reference.generation = self._generation
                else:
                    del written[number]
            if stale or any(self.shared(number) is not None for number in made):
                return False
            for number, (obj, look) in made.items():
                self._refer(number, obj, look, self._generation)
            return True

    def _drop_dead(self) -> None:
        # A signal handler may take the last one.
        with suppress(IndexError):
            while self._dead:
                self._drop(self._dead.popleft())

    def _drop(self, reference: _Reference) -> None:
        number = reference.number
        if self._objects.get(number) is reference:
            self._objects.pop(number, None)
        else:
            left = [one for one in self._others.pop(number, ()) if one is not reference]
            if left:
                self._others[number] = left

    def _refer(self, number: int, obj: Any, look: Look, generation: int) -> None:
        self._drop_dead()
        try:
            reference = _Reference(obj, self._dead.append)
        except TypeError:
            # Its class does not support weak references, so it is loaded and saved each time.
            self._objects.pop(number, None)
            return
        reference.number, reference.look, reference.generation = number, look, generation
        before = self._objects.get(number)
        known = [one for one in [before, *self._others.get(number, ())] if one is not None]
        others = [one for one in known if one() is not None and one() is not obj]
        if others:
            self._others[number] = others
        else:
            self._others.pop(number, None)
        self._objects[number] = reference

    def _tell(self, number: int, written: Written) -> None:
        for watcher in self._process.get().watchers:
            watcher[number] = written


class _Reference(weakref.ref):  # type: ignore[type-arg] # Python 3.9 cannot say of what
    """A weak reference to an object, with its last known state."""

    __slots__ = ("generation", "look", "number")

    number: int
    look: Look
    generation: int
    """Loads return the object while this is the current generation."""


class _Writer(NamedTuple):
    """One thread's write in progress."""

    thread: int
    busy: threading.Lock
    """Held during the write. ``with`` frees it even if Ctrl-C interrupts the clean-up."""


class _Process:
    """The running operations of one process. A forked child starts without any."""

    def __init__(self) -> None:
        # Acquire this directly: Ctrl-C inside `Condition.__enter__` would leave it held.
        self.lock = threading.RLock()
        self.has_written = threading.Condition(self.lock)
        self.writers: dict[int, _Writer] = {}
        """The threads that are writing objects, by the objects' numbers."""
        self.watchers: list[dict[int, Written]] = []

    def writing(self, numbers: set[int]) -> dict[int, int]:
        """The threads that are writing any of these objects, by the objects' numbers."""
        found = ((number, self.writers.get(number)) for number in numbers)
        return {number: one.thread for number, one in found if one and one.busy.locked()}
