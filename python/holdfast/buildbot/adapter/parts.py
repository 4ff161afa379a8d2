"""Declares what the plugin needs of a class or module of another program.

A *hook* is a function that the plugin may replace or wrap. Its docstring says why::

    _BUILD = Part("buildbot.process.build:Build")

    STOP = _BUILD.hook(Use.SHARED, "stopBuild(reason, results)")

A private name is declared on the function that uses it::

    @_BUILD.uses(Use.STANDBY, "_acquiringLock")
    def waits_for_lock(build): ...

Public names that Buildbot does not document are declared with a plain call of ``uses`` or ``sets``.
"""

from __future__ import annotations

import enum
import importlib
from typing import Any, Callable, NamedTuple, TypeVar

F = TypeVar("F")


class Use(enum.Flag):
    """The configurations that need a declaration."""

    NEVER = 0
    """No configuration needs the name, because it is optional or Buildbot has replaced it."""
    SEPARATE = enum.auto()
    SHARED = enum.auto()
    STANDBY = enum.auto()
    CHECKPOINTS = enum.auto()
    """The standby has its own database."""
    SUPERVISED = enum.auto()
    """``holdfast-buildbot`` has started the master."""
    LOCKS = enum.auto()
    """There is a ``HoldfastLock``."""
    POLLER = enum.auto()
    """There is a change source of the declared class."""
    ALWAYS = SEPARATE | SHARED


class Name(NamedTuple):
    """One attribute of a part."""

    part: Part
    use: Use
    name: str
    parameters: tuple[str, ...] | None = None
    """A function's parameters, without ``self``. ``*`` and ``**`` stand for variable arguments."""
    is_assigned: bool = False


class Hook(Name):
    """An attribute that :class:`.patches.Patches` may replace."""

    __slots__ = ()


DECLARED: list[Name] = []


class Part:
    """A class, as ``module:Class``, or a module. It is not imported until it is checked."""

    def __init__(self, path: str) -> None:
        self.module, _, self.kind = path.partition(":")

    def hook(self, use: Use, signature: str) -> Hook:
        """Declares a function as ``name(a, b)``, or an attribute of the instances as ``name``."""
        name, is_function, listed = signature.rstrip(")").partition("(")
        parameters = tuple(listed.replace(",", " ").split()) if is_function else None
        hook = Hook(self, use, name, parameters, is_assigned=True)
        DECLARED.append(hook)
        return hook

    def uses(self, use: Use, names: str) -> Callable[[F], F]:
        """Declares attributes, separated by spaces. As a decorator, it changes nothing."""
        DECLARED.extend(Name(self, use, name) for name in names.split())
        return lambda function: function

    def sets(self, use: Use, names: str) -> Callable[[F], F]:
        """As :meth:`uses`, for attributes that the plugin assigns."""
        DECLARED.extend(Name(self, use, name, is_assigned=True) for name in names.split())
        return lambda function: function

    def find(self) -> Any:
        """Returns the class or module, or None if it does not exist."""
        try:
            module = importlib.import_module(self.module)
        except ImportError:
            return None
        return getattr(module, self.kind, None) if self.kind else module
