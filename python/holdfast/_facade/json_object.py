"""An object by name, with JSON values: the part that all flavours share.

The functions run on the caller's thread, so a value may be changed once a call has begun, and a
large one delays no renewal. :class:`NamedObject` runs on the loop's thread, and sees only bytes.

Invariants:
- An id is used only in the cluster that issued it, and is looked up again once its object is gone.
- Reading and deleting create no object.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any, Callable, TypeVar

from holdfast._engine import arguments
from holdfast.errors import Reason, Refused

if TYPE_CHECKING:
    from collections.abc import Awaitable, Coroutine

    from holdfast.state import State

    Write = Callable[[str, Callable[..., Awaitable[bytes]]], Coroutine[Any, Any, "bytes | None"]]
    """An operation that writes what a function of the caller makes."""

T = TypeVar("T")

_OUTDATED = (Reason.UNKNOWN_OBJECT, Reason.OTHER_CLUSTER)
"""The refusals of an id that no longer names the object. Such a call has changed nothing."""
_ROUNDS_MAX = 4
"""Most attempts of a call. Each further one means that the object was removed yet again."""


class _NoDefault:
    def __repr__(self) -> str:
        return "NO_DEFAULT"


NO_DEFAULT = _NoDefault()
"""Marks a default that was not given; None is a value."""


def encode(key: str, value: object) -> bytes:
    """The bytes that Buildbot writes. Refuses NaN and the infinities, which are not JSON."""
    try:
        return json.dumps(value, allow_nan=False).encode("ascii")
    except (TypeError, ValueError, RecursionError) as error:
        raise TypeError(f"the value for {key!r} cannot be written as JSON: {error}") from error


def decode(key: str, stored: bytes | None, default: object = NO_DEFAULT) -> Any:
    """The value of stored bytes. Without bytes, returns the default or raises ``KeyError``."""
    if stored is None:
        if default is NO_DEFAULT:
            raise KeyError(key)
        return default
    try:
        return json.loads(stored.decode("utf-8"))
    except (ValueError, RecursionError) as error:
        raise TypeError(f"the value of {key!r} is not JSON: {error}") from error


def decoding(key: str, change: Callable[[Any], T], default: object) -> Callable[[bytes | None], T]:
    """Lets ``change`` take stored bytes. Each of its runs gets a new copy of the default."""
    initial = None if default is NO_DEFAULT else encode(key, default)
    return lambda stored: change(decode(key, initial if stored is None else stored))


class NamedObject:
    """The values of an object. All calls except :meth:`delete` return the bytes that stand."""

    def __init__(self, view: State, name: str, class_name: str) -> None:
        arguments.check("name", name, "str")
        arguments.check("class_name", class_name, "str")
        self._view = view
        self._names = (name, class_name)
        # The id, with a view that is bound to its cluster.
        self._known: tuple[State, int] | None = None

    async def get(self, key: str) -> bytes | None:
        found = await self._call(key, lambda view, id_: view.get(id_, key), creates=False)
        return None if found is None else found.value

    async def set(self, key: str, value: bytes) -> bytes | None:
        async def set_(view: State, id_: int) -> bytes | None:
            done = await view.set(id_, key, value)
            return value if done.written else done.value

        return await self._call(key, set_, creates=True)

    async def atomic_create(self, key: str, create: Callable[[], Awaitable[bytes]]) -> bytes | None:
        found = await self.get(key)
        if found is not None:
            return found
        value = await create()

        async def create_(view: State, id_: int) -> bytes:
            return (await view.create(id_, key, value)).value

        return await self._call(key, create_, creates=True)

    async def update(
        self, key: str, change: Callable[[bytes | None], Awaitable[bytes]]
    ) -> bytes | None:
        last: bytes | None = None

        async def remembered(old: bytes | None) -> bytes:
            nonlocal last
            last = await change(old)
            return last

        await self._call(key, lambda view, id_: view.update(id_, key, remembered), creates=True)
        return last

    async def delete(self, key: str) -> bool:
        """Deletes a value; returns whether it existed."""

        async def delete_(view: State, id_: int) -> bool:
            if await view.delete(id_, key):
                return True
            await view.get(id_, key)  # Only a read tells whether the object is gone.
            return False

        return bool(await self._call(key, delete_, creates=False))

    async def _call(
        self, key: str, operation: Callable[[State, int], Awaitable[T]], *, creates: bool
    ) -> T | None:
        """The result of an operation; None if the object neither exists nor is to be created."""
        arguments.check("key", key, "str")
        rounds = 0
        while True:
            try:
                known = self._known = self._known or await self._look_up(creates=creates)
                return None if known is None else await operation(*known)
            except Refused as error:
                rounds += 1
                if error.reason not in _OUTDATED or rounds == _ROUNDS_MAX:
                    raise
                self._known = None

    async def _look_up(self, *, creates: bool) -> tuple[State, int] | None:
        view = self._view.for_kept_ids()
        found = await view.find_object_id(*self._names)
        if found is None and creates:
            found = await view.get_object_id(*self._names)
        # A new client learns its cluster only from its first answer.
        return None if found is None else (view.for_kept_ids(), found)
