"""The *scope* of a piece of code: the grants of the ``with`` blocks and the turn around it.

A context variable holds it, so a task inherits it, and a new thread does not. ``task`` takes it to
the package's thread with each operation.

Invariant: no function here changes the scope of another context. A block may end in one, as when
the garbage collector closes an abandoned coroutine.
"""

from __future__ import annotations

import contextlib
from contextvars import ContextVar
from typing import TYPE_CHECKING, Callable

if TYPE_CHECKING:
    from collections.abc import Iterator

    from holdfast._engine.grants import Grant


class Scope:
    """Grants, outermost first, and whether those of the environment count. Never changes."""

    __slots__ = ("grants", "has_environment")

    def __init__(self, grants: tuple[Grant, ...], *, has_environment: bool = True) -> None:
        self.grants = grants
        self.has_environment = has_environment

    def adding(self, grant: Grant) -> Scope:
        """Returns this scope with one more grant."""
        # In a chain of tasks that start each other in blocks, dropped grants would pile up.
        kept = [one for one in self.grants if not one.is_dropped]
        return Scope((*kept, grant), has_environment=self.has_environment)

    def run(self, function: Callable[[], object]) -> None:
        """Calls a function in this scope."""
        with within(self):
            function()


OUTSIDE = Scope(())
_variable = ContextVar("holdfast.scope", default=OUTSIDE)
current = _variable.get
"""Returns the scope of the calling code, on any thread but the package's."""


def enter(grant: Grant) -> None:
    """Begins a block under a grant."""
    _variable.set(current().adding(grant))


def leave(block: object) -> None:
    """Removes the innermost grant of this block, if the scope has one."""
    scope = current()
    for nth, grant in reversed(list(enumerate(scope.grants))):
        if grant.block is block:
            others = scope.grants[:nth] + scope.grants[nth + 1 :]
            _variable.set(Scope(others, has_environment=scope.has_environment))
            return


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

    It leaves out the commands, blocks and turns around it, also for the tasks that start in it.
    An explicit fence still counts, such as that of ``turn.state``, and so does a block inside it.
    """
    return within(Scope((), has_environment=False))
