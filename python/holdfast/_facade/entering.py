"""Lets ``async with`` take a call directly: ``async with client.locks.hold("a")``."""

from __future__ import annotations

import functools
from collections.abc import Awaitable, Coroutine
from types import MethodType
from typing import TYPE_CHECKING, Any, Callable, Generic, TypeVar, cast

if TYPE_CHECKING:
    from collections.abc import Generator

    from typing_extensions import ParamSpec

    P = ParamSpec("P")

T = TypeVar("T")


class Entering(Generic[T]):
    """A mix-in for an awaitable whose result is an asynchronous context manager."""

    _entered: Any

    async def __aenter__(self) -> T:
        self._entered = await cast("Awaitable[T]", self)
        return cast("T", await self._entered.__aenter__())

    async def __aexit__(self, *failure: object) -> None:
        await self._entered.__aexit__(*failure)


class Opening(Entering[T], Coroutine[Any, Any, T]):
    """A coroutine that ``async with`` accepts."""

    def __init__(self, coroutine: Coroutine[Any, Any, T]) -> None:
        self._coroutine = coroutine

    def __await__(self) -> Generator[Any, None, T]:
        return self._coroutine.__await__()

    def __getattr__(self, name: str) -> Any:
        # asyncio and debuggers read `cr_frame` and the like.
        return getattr(self._coroutine, name)

    @property  # type: ignore[misc] # read-only
    def __class__(self) -> type:
        # Programs decide by `inspect.iscoroutine` whether to await a result.
        return type(self._coroutine)

    def send(self, value: Any) -> Any:
        return self._coroutine.send(value)

    def throw(self, *error: Any) -> Any:
        return self._coroutine.throw(*error)

    def close(self) -> None:
        self._coroutine.close()


class _Method:
    """A method that returns an :class:`Opening`.

    It has the code and the defaults of its function, so ``inspect`` and ``mock`` still take it for
    a coroutine function.
    """

    def __init__(self, function: Callable[..., Coroutine[Any, Any, Any]]) -> None:
        self._function = function
        functools.update_wrapper(self, function)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._function, name)

    @property  # type: ignore[misc] # read-only
    def __class__(self) -> type:
        return type(self._function)

    def __get__(self, owner: object, _: type | None = None) -> Callable[..., Any]:
        return self if owner is None else MethodType(self, owner)

    def __call__(self, *args: Any, **kwargs: Any) -> Opening[Any]:
        return Opening(self._function(*args, **kwargs))


def enterable(method: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, Opening[T]]:
    """Lets ``async with`` take the calls of a coroutine method."""
    return _Method(method)
