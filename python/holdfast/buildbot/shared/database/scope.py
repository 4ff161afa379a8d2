"""Passes a caller's options to its transactions, through Buildbot's code in between.

Buildbot's connectors have no parameter for them, so they travel in this layout's one context
variable. Twisted keeps a context across every ``yield`` and ``await``.
"""

from __future__ import annotations

from contextvars import ContextVar
from dataclasses import dataclass, replace
from typing import Any, Callable, NamedTuple, Protocol

import sqlalchemy as sa
from twisted.internet import defer

Call = Callable[..., Any]
Guard = Callable[[sa.Connection], None]
"""Runs in a thread before a transaction's first write, and refuses it by raising ``Withheld``."""


class Unit(Protocol):
    """A unit of work of a scheduler or change source."""

    def abandon(self) -> None:
        """Refuses the unit's further writes, because one of its calls was given up."""


class AfterWrite(NamedTuple):
    """Adds our own statements to one of Buildbot's transactions, like an SQL trigger."""

    table: sa.Table
    function: Callable[[sa.Connection, Any], None]
    """Runs in a thread after each write to the table, and gets the result of that write."""


@dataclass(frozen=True)
class Scope:
    """Applies to each database call of the running code."""

    unit: Unit | None = None
    guard: Guard | None = None
    after_write: AfterWrite | None = None
    is_patient: bool = False
    """Whether the calls wait out every outage, even the timeout of a read."""

    def run(self, function: Call, /, *args: Any, **kwargs: Any) -> defer.Deferred[Any]:
        """Calls a function in this scope."""
        token = current.set(self)
        try:
            return defer.maybeDeferred(function, *args, **kwargs)
        finally:
            current.reset(token)


current: ContextVar[Scope] = ContextVar("holdfast_scope", default=Scope())  # noqa: B039 - frozen


def guarded(guard: Guard | None, function: Call, /, *args: Any, **kw: Any) -> defer.Deferred[Any]:
    """Calls a function whose writes must pass this guard, in place of the current one."""
    return replace(current.get(), guard=guard).run(function, *args, **kw)


def extended(after: AfterWrite, function: Call, /, *args: Any, **kw: Any) -> defer.Deferred[Any]:
    """Calls a function whose write commits together with ours."""
    return replace(current.get(), after_write=after).run(function, *args, **kw)


def patiently(function: Call, /, *args: Any, **kw: Any) -> defer.Deferred[Any]:
    """Calls a function whose database calls wait out every outage."""
    return replace(current.get(), is_patient=True).run(function, *args, **kw)
