"""The *scope* of a piece of code: the grants of the ``with`` blocks and the turn around it.

A context variable holds it, so a task inherits it, and a new thread does not. ``task`` takes it to
the package's thread with each operation.

Invariant: no function here changes the scope of another context. A block may end in one, as when an
event loop closes an abandoned generator. The context that began it then drops it at its next call.
"""

from __future__ import annotations

import contextlib
from contextvars import ContextVar
from typing import TYPE_CHECKING, Callable

if TYPE_CHECKING:
    from collections.abc import Iterator

    from holdfast._engine.grants import Held


class Scope:
    """Grants, outermost first, and whether the environment and the net count. Never changes."""

    __slots__ = ("grants", "has_environment")

    def __init__(self, grants: tuple[Held, ...], *, has_environment: bool = True) -> None:
        self.grants = grants
        self.has_environment = has_environment

    def adding(self, grant: Held) -> Scope:
        """Returns this scope with one more grant."""
        # In a chain of tasks that start each other in blocks, old grants would pile up.
        last = {one.name: one for one in self.grants if one.is_permanent}
        kept = [
            one
            for one in self.grants
            if not one.is_dropped and (not one.is_permanent or last.get(one.name, one) is one)
        ]
        return Scope((*kept, grant), has_environment=self.has_environment)

    def without(self, grant: Held) -> Scope:
        """Returns this scope without a grant."""
        others = tuple(one for one in self.grants if one is not grant)
        return Scope(others, has_environment=self.has_environment)

    def run(self, function: Callable[[], object]) -> None:
        """Calls a function in this scope."""
        with within(self):
            function()


OUTSIDE = Scope(())
_variable = ContextVar("holdfast.scope", default=OUTSIDE)
# Only its tokens matter: each is valid in one context, and not in the copies of that.
_entrance: ContextVar[None] = ContextVar("holdfast.entrance")


def current() -> Scope:
    """Returns the scope of the calling code, on any thread but the package's."""
    scope = _variable.get()
    for grant in scope.grants:
        if grant.is_left and _use_entrance(grant):
            scope = scope.without(grant)
            _variable.set(scope)
    return scope


def enter(grant: Held, block: object) -> None:
    """Begins the block of an object under a grant."""
    grant.block, grant.entrance = block, _entrance.set(None)
    _variable.set(current().adding(grant))


def leave(grant: Held) -> None:
    """Ends a block, for the calling code and for the code that has begun it."""
    grant.is_left = True
    scope = current()
    if grant in scope.grants:
        _variable.set(scope.without(grant))


def _use_entrance(grant: Held) -> bool:
    """Whether this context has begun the grant's block. It is true only once."""
    if (entrance := grant.entrance) is None:
        return False
    try:
        _entrance.reset(entrance)
    except (ValueError, RuntimeError):  # This is another context, or the token was just used.
        return False
    grant.entrance = None
    return True


@contextlib.contextmanager
def within(scope: Scope) -> Iterator[None]:
    """Replaces the scope for a ``with`` block."""
    token = _variable.set(scope)
    try:
        yield
    finally:
        with contextlib.suppress(ValueError):  # This is another context.
            _variable.reset(token)


def unfenced() -> contextlib.AbstractContextManager[None]:
    """Returns a ``with`` block whose writes inherit no fence from outside it, in any client.

    It leaves out the commands, blocks and turns around it, and the lost grants that this process
    still has open. That also holds for the tasks that start in it. An explicit fence still counts,
    such as that of ``turn.state``, and so does a block inside it.
    """
    return within(Scope((), has_environment=False))
