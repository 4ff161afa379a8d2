"""Reads what a part of ``master.cfg`` is made of, without running it.

A walk follows containers, steps and renderables, and the site's own classes and functions with the
variables that they use. Of installed code and of services, it sees only the names. It stays out of
``BuildmasterConfig`` and of builders, through which one function would pull in the whole site.
"""

from __future__ import annotations

import builtins
import datetime
import enum
import functools
import hashlib
import re
import sys
import sysconfig
from pathlib import PurePath
from types import CodeType, FunctionType, MethodType, ModuleType, SimpleNamespace
from typing import TYPE_CHECKING, Any, Callable

from buildbot.config import BuilderConfig
from buildbot.process.buildstep import BuildStep
from buildbot.process.properties import Interpolate
from buildbot.util import ComparableMixin
from buildbot.worker import AbstractWorker
from twisted.application.service import Service

if TYPE_CHECKING:
    from collections.abc import Container, Iterable, Iterator

_PLAIN = (str, int, float, bytes, type(None))
_VALUES = (*_PLAIN, PurePath, enum.Enum, datetime.date, datetime.timedelta, range)
_STANDARD_LIBRARY = sysconfig.get_path("stdlib")
PASSWORD_LENGTH_MIN = 8
"""A shorter password is not random, and may be part of other texts by chance."""

Mask = Callable[[str], str]


def masking(workers: Iterable[Any]) -> Mask:
    """Returns a function that removes the workers' passwords from a text.

    Sites make them at random while ``master.cfg`` loads, so they differ in each process.
    """
    given = {one.password for one in workers if isinstance(one.password, str)}
    passwords = sorted((one for one in given if len(one) >= PASSWORD_LENGTH_MIN), key=len)[::-1]

    @functools.cache
    def mask(text: str) -> str:
        for password in passwords:
            text = text.replace(password, "")
        return text

    return mask


class Walk:
    """Visits each object once, in an order that is the same in every process."""

    def __init__(self, mask: Mask = str) -> None:
        self._mask = mask
        self._seen: dict[int, tuple[str, Any]] = {}
        """Keeps the visited objects alive, so that Python does not reuse their ids."""

    def through(self, root: Any, name: str = "") -> Iterator[Any]:
        """Yields an object and its parts.

        An object that was visited before is replaced by a text: the name of its root, and its
        position there.
        """
        stack, first = [root], len(self._seen)
        while stack:
            one = stack.pop()
            if isinstance(one, _PLAIN):
                yield self._mask(one) if isinstance(one, str) else one
            elif _is_site(one):
                yield "BuildmasterConfig"
            elif id(one) in self._seen:
                yield self._seen[id(one)][0]
            else:
                # Whether equal constants are one object is up to the compiler.
                if not isinstance(one, (tuple, frozenset, CodeType)):
                    self._seen[id(one)] = (f"{name}#{len(self._seen) - first}", one)
                yield one
                stack += _parts(one)

    def digest(self, root: Any, name: str = "") -> str:
        """Returns a hash of all that :meth:`through` yields."""
        labels = ascii([_label(one) for one in self.through(root, name)])
        return hashlib.sha256(labels.encode()).hexdigest()[:16]


def variables_in(root: Any) -> dict[str, list[Any]]:
    """Returns the data that the site's functions in an object use, by the variables' names."""
    found: dict[str, list[Any]] = {}
    for function in Walk().through(root):
        if isinstance(function, FunctionType) and _is_own_function(function):
            for name, value in _enclosed(function) + _globals(function):
                if not (callable(value) or isinstance(value, ModuleType)):
                    found.setdefault(name, []).append(value)
    return found


def stock_bases(kind: type, names: Container[str]) -> list[str]:
    """Returns those names that belong to Buildbot's own classes among a class and its bases."""
    stock = (base.__name__ for base in kind.__mro__ if base.__module__.startswith("buildbot."))
    return [name for name in stock if name in names]


def _is_site(one: Any) -> bool:
    """Whether this is ``BuildmasterConfig``, which a function may know by any name."""
    workers = one.get("workers") if isinstance(one, dict) and "builders" in one else None
    return isinstance(workers, (list, tuple)) and any(
        isinstance(worker, AbstractWorker) for worker in workers
    )


def _label(one: Any) -> str:
    if isinstance(one, _VALUES):
        return repr(one)
    if isinstance(one, (list, tuple, dict, set, frozenset)):
        return f"{type(one).__name__} of {len(one)}"
    if isinstance(one, (type, FunctionType, type(len), type(str.strip))):
        return f"{getattr(one, '__module__', '')}.{one.__qualname__}"
    return type(one).__qualname__


def _parts(one: Any) -> list[Any]:
    if isinstance(one, (list, tuple)):
        return list(one)
    if isinstance(one, dict):
        items = sorted(one.items(), key=lambda item: _order(item[0]))
        return [part for item in items for part in item]
    if isinstance(one, (set, frozenset)):
        return sorted(one, key=_order)
    if isinstance(one, type):
        return _of_class(one)
    if isinstance(one, FunctionType):
        return _of_function(one)
    return _of_instance(one)


def _order(key: Any) -> str:
    if isinstance(key, str):
        return key
    return str([_order(one) for one in key]) if isinstance(key, tuple) else _label(key)


def _of_instance(one: Any) -> list[Any]:
    kind = type(one)
    if kind in _SLOTS:
        return [getattr(one, name) for name in _SLOTS[kind].split()]
    if isinstance(one, BuildStep):
        return [one.get_step_factory()]
    if isinstance(one, Service):
        return [one.name]
    if isinstance(one, BuilderConfig):
        return []
    is_definition = (
        isinstance(one, (ComparableMixin, SimpleNamespace))
        or hasattr(kind, "getRenderingFor")
        or _is_own_class(kind)
    )
    return [kind, getattr(one, "__dict__", None)] if is_definition else []


_SLOTS: dict[type, str] = {
    CodeType: "co_code co_consts co_names",
    MethodType: "__func__ __self__",
    staticmethod: "__func__",
    classmethod: "__func__",
    property: "fget",
    functools.partial: "func args keywords",
    re.Pattern: "pattern flags",
    Interpolate: "fmtstring args kwargs",
}
"""The parts of built-in types, and a short cut for the most common renderable."""


def _of_class(kind: type) -> list[Any]:
    # An installed class, too, may give its steps locks.
    if not _is_own_class(kind):
        return [getattr(kind, "locks", None)] if issubclass(kind, BuildStep) else []
    members = {
        name: member
        for name, member in vars(kind).items()
        if isinstance(member, FunctionType) or not name.startswith("__")
    }
    return [kind.__bases__, members]


def _of_function(function: FunctionType) -> list[Any]:
    parts = [function.__defaults__, function.__kwdefaults__]
    parts += [value for _, value in _enclosed(function)]
    if not _is_own_function(function):
        return parts
    return [function.__code__, *parts, *(value for _, value in _globals(function))]


def _enclosed(function: FunctionType) -> list[tuple[str, Any]]:
    found = []
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or ()):
        try:
            found.append((name, cell.cell_contents))
        except ValueError:  # The variable is not assigned.
            found.append((name, None))
    return found


def _globals(function: FunctionType) -> list[tuple[str, Any]]:
    names = sorted(_names(function.__code__))
    used = [(name, function.__globals__[name]) for name in names if name in function.__globals__]
    for module in [one for _, one in used if isinstance(one, ModuleType) and _is_own_module(one)]:
        used += [(name, vars(module)[name]) for name in names if name in vars(module)]
    return used


def _names(code: CodeType) -> set[str]:
    inner = (_names(one) for one in code.co_consts if isinstance(one, CodeType))
    return set(code.co_names).union(*inner)


def _is_own_function(function: FunctionType) -> bool:
    return _is_own(function.__globals__.get("__name__", ""), function.__code__.co_filename)


def _is_own_class(kind: type) -> bool:
    if kind.__module__ == builtins.__name__:
        # Classes of master.cfg have this module, too. Unlike built-in ones, they store its name.
        return isinstance(vars(kind).get("__module__"), str)
    module = sys.modules.get(kind.__module__)
    return module is None or _is_own_module(module)


def _is_own_module(module: ModuleType) -> bool:
    path = getattr(module, "__file__", None)
    return path is not None and _is_own(module.__name__, path)


def _is_own(module: str, path: str) -> bool:
    return not (
        module.partition(".")[0] in ("buildbot", "holdfast")
        or path.startswith((_STANDARD_LIBRARY, "<frozen"))
        or "site-packages" in path
        or "dist-packages" in path
    )
