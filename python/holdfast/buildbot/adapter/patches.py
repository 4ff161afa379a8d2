"""Attaches functions to hooks, and detaches them."""

from __future__ import annotations

import functools
import inspect
from typing import TYPE_CHECKING, Any, Callable

from twisted.internet import defer

if TYPE_CHECKING:
    from holdfast.buildbot.adapter.parts import Hook

_INHERITED = object()


class Patches:
    """Hooks that were replaced on instances, classes or modules, until :meth:`undo`."""

    def __init__(self) -> None:
        self._before: list[tuple[Any, str, Any]] = []

    def set(self, owner: Any, hook: Hook, value: Any) -> None:
        """Replaces a hook. The callers of a coroutine function get a Deferred."""
        name = hook.name
        self._before.append((owner, name, vars(owner).get(name, _INHERITED)))
        setattr(owner, name, _deferring(value) if inspect.iscoroutinefunction(value) else value)

    def wrap(self, owner: Any, hook: Hook, wrapper: Callable[..., Any]) -> None:
        """Replaces a method with ``wrapper``, which gets the method as its first argument."""
        stock = getattr(owner, hook.name)
        call = _deferring(wrapper) if inspect.iscoroutinefunction(wrapper) else wrapper
        self.set(owner, hook, functools.wraps(stock)(lambda *a, **kw: call(stock, *a, **kw)))

    def undo(self) -> None:
        """Restores all attributes."""
        while self._before:
            owner, name, before = self._before.pop()
            if before is _INHERITED:
                delattr(owner, name)
            else:
                setattr(owner, name, before)


def _deferring(function: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(function)
    def call(*args: Any, **kwargs: Any) -> defer.Deferred[Any]:
        return defer.Deferred.fromCoroutine(function(*args, **kwargs))

    return call
