"""Replaces attributes of Buildbot's objects, and restores them."""

from __future__ import annotations

import functools
import inspect
from typing import Any, Callable

from twisted.internet import defer

_INHERITED = object()


class Patches:
    """Attributes that were set on instances, until :meth:`undo`."""

    def __init__(self) -> None:
        self._before: list[tuple[Any, str, Any]] = []

    def set(self, owner: Any, name: str, value: Any) -> None:
        """Sets an attribute. If it is a coroutine function, its callers get a Deferred."""
        self._before.append((owner, name, vars(owner).get(name, _INHERITED)))
        setattr(owner, name, _deferring(value) if inspect.iscoroutinefunction(value) else value)

    def wrap(self, owner: Any, name: str, wrapper: Callable[..., Any]) -> None:
        """Replaces a method with ``wrapper``, which gets the method as its first argument."""
        stock = getattr(owner, name)
        call = _deferring(wrapper) if inspect.iscoroutinefunction(wrapper) else wrapper
        self.set(owner, name, functools.wraps(stock)(lambda *a, **kw: call(stock, *a, **kw)))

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
