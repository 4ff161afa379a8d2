"""The reads of a mirror, which all flavours share. They run on the caller's thread."""

from __future__ import annotations

import copy
import math
import os
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, TypeVar

from holdfast._engine import arguments, boottime, loop, task, waiting
from holdfast._engine.context import Context
from holdfast._engine.json_text import NO_DEFAULT, decode
from holdfast._mirror.copy import Copy
from holdfast._mirror.keeper import Keeper, Subject
from holdfast.errors import BadRequest, Reason, Unavailable
from holdfast.watch import PROGRESS_SECONDS

if TYPE_CHECKING:
    from collections.abc import ItemsView, Iterator, KeysView, ValuesView

    from holdfast._facade.json_object import NamedObject
    from holdfast.mirror import Snapshot

Self = TypeVar("Self", bound="MirrorFacade")

_MAX_AGE_MIN = 0.5
"""The lowest ``max_age``. A copy is confirmed four times in it, and at most every 100 ms."""
_FORK_WAIT = 2.0
"""How long the first read of a forked child waits for a current copy, in seconds."""


class MirrorFacade(Mapping[str, Any]):
    """The non-blocking methods of a mirror. The garbage collector closes it."""

    def __init__(self, of: NamedObject, prefix: str, max_age: float | None) -> None:
        arguments.check("prefix", prefix, "str")
        limit = math.inf if max_age is None else arguments.seconds("max_age", max_age)
        if limit < _MAX_AGE_MIN:
            raise ValueError(f"max_age is {max_age}; the minimum is {_MAX_AGE_MIN} seconds")
        self._max_age = None if max_age is None else limit
        self._context = of.context
        self._subject = Subject(*of.names, prefix, min(PROGRESS_SECONDS, limit / 4))
        self._copy = Copy()
        # By process id, because the parent's work does not go on in a forked child.
        self._keepers: dict[int, Keeper] = {}
        self._pid = os.getpid()

    def get(self, key: str, default: Any = None) -> Any:
        """Returns the value of a key, or ``default`` if it has none.

        Raises:
            TypeError: the value is not JSON.
            Unavailable: the copy is older than ``max_age``.
            AccessDenied: the cluster no longer accepts the client's credential.
            BadRequest: the mirror or its client was closed.
        """
        return decode(key, self._stored(key), default)

    def snapshot(self) -> Snapshot:
        """Returns the present state, for several reads that must agree; errors as :meth:`get`.

        The first snapshot after a change copies the keys.
        """
        return self._checked().snapshot()[0]

    @property
    def age(self) -> float:
        """The time for which the copy may lack changes, in seconds.

        It counts from the sending of the last linearizable read whose revision the copy has
        reached, and stays below about 2 while the cluster answers.
        """
        if self._pid != os.getpid():
            self._resume()
        return boottime.now() - self._copy.confirmed_at

    def keys(self) -> KeysView[str]:
        """The keys of the present state."""
        return self.snapshot().keys()

    def values(self) -> ValuesView[Any]:
        """The values of the present state."""
        return self.snapshot().values()

    def items(self) -> ItemsView[str, Any]:
        """The keys and values of the present state."""
        return self.snapshot().items()

    def close(self) -> None:
        """Ends the stream. Reads then fail, and an iteration over ``changes`` ends."""
        self._copy.is_closed = True
        if keeper := self._keepers.get(os.getpid()):
            loop.here().call_soon(keeper.close)

    def __getitem__(self, key: str) -> Any:
        return decode(key, self._stored(key), NO_DEFAULT)

    def __contains__(self, key: object) -> bool:
        return isinstance(key, str) and self._stored(key) is not None

    def __iter__(self) -> Iterator[str]:
        return iter(self.snapshot())

    def __len__(self) -> int:
        return self._checked().shown.count

    def __repr__(self) -> str:
        subject, revision = self._subject, self._copy.shown.revision
        return f"<holdfast mirror of {subject.class_name}/{subject.name} at revision {revision}>"

    def __enter__(self: Self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _stored(self, key: str) -> bytes | None:
        shown = self._checked().shown
        return shown.overlay[key] if key in shown.overlay else shown.values.get(key)

    def _checked(self) -> Copy:
        """The copy, unless reads must fail."""
        if self._pid != os.getpid():
            self._resume()
        own = self._copy
        if own.is_closed or own.failure is not None:
            self._check_open()
        if self._max_age is not None and (age := boottime.now() - own.confirmed_at) > self._max_age:
            limit = self._max_age
            raise Unavailable(
                f"the mirror was last confirmed {age:.1f} s ago; max_age is {limit} s"
            )
        return own

    def _check_open(self) -> None:
        if self._copy.is_closed:
            message = "the mirror or its client was closed; make a new one"
            raise BadRequest(Reason.BAD_REQUEST, message)
        if (failure := self._copy.failure) is not None:
            # The same exception would collect the traceback of every read.
            raise copy.copy(failure)

    def _resume(self) -> None:
        """Loads the object in a forked child, whose copy has stood still since the fork."""
        waiting.finish(task.hand_over(self._keeper().loaded), _FORK_WAIT)
        self._pid = os.getpid()

    def _keeper(self) -> Keeper:
        """This process's keeper. A mirror outlasts the turn in which it was made."""
        pid, context = os.getpid(), self._context
        if pid not in self._keepers:
            own = Context(context.engine, context.namespace, context.seconds)
            made = Keeper(own, self._subject, self._copy)
            if self._keepers.setdefault(pid, made) is made:
                loop.here().call_when_freed(self, made.close)
        return self._keepers[pid]

    async def _opened(self: Self) -> Self:
        try:
            await self._context.until_end(self._keeper().loaded)
            self._check_open()
        except BaseException:
            self.close()
            raise
        return self

    async def _reached(self, revision: int | None) -> None:
        arguments.check("revision", revision, "int | None")
        await self._context.until_end(lambda: self._keeper().reach(revision))
        self._check_open()

    async def _changed(self, version: int | None) -> None:
        await self._context.until_stopping(lambda: self._keeper().changed(version))

    def _state(self) -> tuple[Snapshot, int] | None:
        """The next item of ``changes`` with its version; None if the iteration ends."""
        if self._copy.is_closed or self._context.is_stopping:
            return None
        return self._checked().snapshot()
