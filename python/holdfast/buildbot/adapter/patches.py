"""Attaches functions to hooks, and detaches them.

A site may have overridden any hook, with other parameters and any kind of result. :meth:`.wrap`
hides both from the wrapper, so use it wherever the replaced function is still called.
"""

from __future__ import annotations

import functools
import inspect
from typing import TYPE_CHECKING, Any, Callable

from twisted.internet import defer

if TYPE_CHECKING:
    from holdfast.buildbot.adapter.parts import Hook

Call = Callable[..., Any]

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

    def wrap(self, owner: Any, hook: Hook, wrapper: Call) -> None:
        """Replaces a method with ``wrapper``, which gets the method as its first argument.

        Arguments that the wrapper has no parameter for go straight to the method. A wrapper that is
        a coroutine function can await the method, whatever that returns.
        """
        stock = getattr(owner, hook.name)
        if inspect.iscoroutinefunction(wrapper):
            stock, wrapper = _awaitable(stock), _deferring(wrapper)
        self.set(owner, hook, _around(stock, wrapper))

    def undo(self) -> None:
        """Restores all attributes."""
        while self._before:
            owner, name, before = self._before.pop()
            if before is not _INHERITED:
                setattr(owner, name, before)
            elif name in vars(owner):  # The site's code may have deleted it.
                delattr(owner, name)


def is_of_site(function: Any) -> bool:
    """Whether a function comes from the site or an extension.

    A function of ``master.cfg`` has no module.
    """
    return is_module_of_site(str(getattr(function, "__module__", None)))


def is_module_of_site(name: str) -> bool:
    """As :func:`is_of_site`, for the name of a module."""
    return name.partition(".")[0] not in ("buildbot", "holdfast", "sqlalchemy", "twisted")


def _deferring(function: Call) -> Call:
    @functools.wraps(function)
    def call(*args: Any, **kwargs: Any) -> defer.Deferred[Any]:
        return defer.Deferred.fromCoroutine(function(*args, **kwargs))

    return call


def _awaitable(function: Call) -> Call:
    @functools.wraps(function)
    def call(*args: Any, **kwargs: Any) -> defer.Deferred[Any]:
        return defer.maybeDeferred(functools.partial(function, *args, **kwargs))

    return call


def _around(stock: Call, wrapper: Call) -> Call:
    parameters = list(inspect.signature(wrapper).parameters.values())
    kinds = {one.kind for one in parameters}
    takes_any = inspect.Parameter.VAR_POSITIONAL in kinds
    takes_any_name = inspect.Parameter.VAR_KEYWORD in kinds
    names = [one.name for one in parameters[1:] if one.kind <= one.POSITIONAL_OR_KEYWORD]

    @functools.wraps(stock)
    def call(*args: Any, **kwargs: Any) -> Any:
        if len(args) < len(names):
            args = _filled(stock, names, args, kwargs)
        further = () if takes_any else args[len(names) :]
        unknown = () if takes_any_name else kwargs.keys() - {one.name for one in parameters[1:]}
        if not (further or unknown):
            return wrapper(stock, *args, **kwargs)
        named = {name: kwargs.pop(name) for name in unknown}
        whole = functools.wraps(stock)(lambda *a, **kw: stock(*a, *further, **kw, **named))
        return wrapper(whole, *args[: len(args) - len(further)], **kwargs)

    return call


def _filled(
    stock: Call, names: list[str], args: tuple[Any, ...], kwargs: dict[str, Any]
) -> tuple[Any, ...]:
    """Takes the missing arguments out of ``kwargs``, or from the defaults of the method."""
    for name in names[len(args) :]:
        if name in kwargs:
            args += (kwargs.pop(name),)
            continue
        its = list(inspect.signature(stock).parameters.values())[len(args) :]
        if not its or its[0].kind > its[0].POSITIONAL_OR_KEYWORD:
            break
        value = kwargs.pop(its[0].name, its[0].default)
        if value is its[0].empty:
            break
        args += (value,)
    return args
