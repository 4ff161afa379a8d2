"""An object by name, with JSON values: the part that all flavours share.

:class:`NamedObject` runs on the loop's thread, and sees only bytes. The flavours encode and decode
values on the caller's thread.

Invariants:
- An id is used only in the cluster that issued it, and is looked up again once its object is gone.
- Reading and deleting create no object.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Callable, Literal, TypeVar, cast

from holdfast._engine import arguments, value_checks
from holdfast._engine.json_text import decode
from holdfast.errors import Applied, Reason, Refused
from holdfast.state import JsonItem

if TYPE_CHECKING:
    from collections.abc import Awaitable, Coroutine

    from holdfast.state import State, Value

    Make = Callable[..., Awaitable[bytes]]
    Write = Callable[[str, Make, "float | None"], Coroutine[Any, Any, "bytes | None"]]
    """An operation that writes what a function of the caller makes, with a lifetime."""

T = TypeVar("T")

_OUTDATED = (Reason.UNKNOWN_OBJECT, Reason.OTHER_CLUSTER)
"""The refusals of an id that no longer names the object."""
_ROUNDS_MAX = 4
"""Most attempts of a call. Each further one means that the object was removed yet again."""


def item(key: str, found: Value | None) -> JsonItem | None:
    """Decodes the result of :meth:`NamedObject.get_item`."""
    if found is None:
        return None
    return JsonItem(decode(key, found.value), found.mod_revision, found.remaining)


class NamedObject:
    """The values of an object. A call that returns bytes returns those that stand."""

    def __init__(self, view: State, name: str, class_name: str) -> None:
        arguments.check("name", name, "str")
        arguments.check("class_name", class_name, "str")
        self._view = view
        self.context = view._context
        self.names = (name, class_name)
        # The id, with a view that is bound to its cluster.
        self._known: tuple[State, int] | None = None

    async def get(self, key: str) -> bytes | None:
        found = await self.get_item(key)
        return None if found is None else found.value

    async def get_item(self, key: str) -> Value | None:
        return await self._call(key, lambda view, id_: view.get(id_, key), creates=False)

    async def set(
        self, key: str, value: bytes, expire: float | Literal["keep"] | None
    ) -> bytes | None:
        async def set_(view: State, id_: int) -> bytes | None:
            done = await view.set(id_, key, value, expire=expire)
            return value if done.written else done.value

        value_checks.replacing_ms(expire)  # A bad lifetime creates no object.
        return await self._call(key, set_, creates=True)

    async def create(self, key: str, value: bytes, expire: float | None) -> bool:
        done = await self._write(
            key, lambda view, id_: view.create(id_, key, value, expire=expire), expire
        )
        return done.created

    async def atomic_create(
        self, key: str, create: Callable[[], Awaitable[bytes]], expire: float | None
    ) -> bytes | None:
        value_checks.expire_ms(expire)  # A bad lifetime is refused even while the key has a value.
        found = await self.get(key)
        if found is not None:
            return found
        value = await create()

        async def create_(view: State, id_: int) -> bytes:
            return (await view.create(id_, key, value, expire=expire)).value

        return await self._write(key, create_, expire)

    async def update(
        self, key: str, change: Callable[[bytes | None], Awaitable[bytes]], expire: float | None
    ) -> bytes | None:
        last: bytes | None = None

        async def remembered(old: bytes | None) -> bytes:
            nonlocal last
            last = await change(old)
            return last

        await self._write(
            key, lambda view, id_: view.update(id_, key, remembered, expire=expire), expire
        )
        return last

    async def add(self, key: str, number: int = 1, *, expire: float | None = None) -> int:
        """Adds to a whole number, and returns the sum; a key without a value counts as 0.

        The cluster does the addition, so every call counts. The value keeps its lifetime.
        ``expire`` applies only if this call creates the value.

        Raises:
            Refused: as ``NOT_A_NUMBER`` if the value is not a 64-bit integer, and as
                ``NUMBER_TOO_LARGE`` if the sum would overflow.
        """
        arguments.check("number", number, "int")
        return await self._write(
            key, lambda view, id_: view.add(id_, key, number, expire=expire), expire
        )

    async def delete(self, key: str, *, if_revision: int | None = None) -> bool:
        """Deletes a value; returns whether this call deleted one.

        With ``if_revision``, it deletes only a value that has this ``mod_revision``.
        """
        arguments.check("if_revision", if_revision, "int | None")

        async def delete_(view: State, id_: int) -> bool:
            if await view.delete(id_, key, if_revision=if_revision):
                return True
            await view.get(id_, key)  # Only a read tells whether the object is gone.
            return False

        return bool(await self._call(key, delete_, creates=False))

    async def delete_prefix(self, prefix: str) -> int:
        """Deletes the values whose keys begin with a prefix; returns their number.

        The delete is not atomic; see ``State.delete_prefix``.

        Raises:
            BadRequest: the prefix is empty or too long.
        """
        value_checks.check_prefix(prefix)
        deleting = self._call(
            prefix, lambda view, id_: view.delete_prefix(id_, prefix), creates=False
        )
        return await deleting or 0

    async def _write(
        self, key: str, operation: Callable[[State, int], Awaitable[T]], expire: float | None
    ) -> T:
        """The result of a write that creates its object, unless its lifetime is bad."""
        value_checks.expire_ms(expire)
        return cast("T", await self._call(key, operation, creates=True))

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
                is_outdated = error.reason in _OUTDATED and error.applied == Applied.NO
                if not is_outdated or rounds == _ROUNDS_MAX:
                    raise
                self._known = None

    async def _look_up(self, *, creates: bool) -> tuple[State, int] | None:
        view = self._view.for_kept_ids()
        found = await view.find_object_id(*self.names)
        if found is None and creates:
            found = await view.get_object_id(*self.names)
        # A new client learns its cluster only from its first answer.
        return None if found is None else (view.for_kept_ids(), found)
