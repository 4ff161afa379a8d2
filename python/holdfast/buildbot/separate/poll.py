"""A poll that runs under a claim.

Buildbot's functions do not know which poll calls them. So each poll runs in its own context, in
which :data:`current` refers to the poll. Twisted keeps the context across every ``yield`` and
``await``.

Code that reacts to a new change, such as a scheduler, runs in the context of the call that adds the
change, but is not part of the poll. In that context, :data:`adding` refers to the poll instead.
"""

from __future__ import annotations

from contextvars import ContextVar, copy_context
from typing import TYPE_CHECKING, Any, Callable, Optional

from twisted.internet import defer

from holdfast.buildbot.core.claim import Claim, ClaimLost

if TYPE_CHECKING:
    from holdfast.buildbot.separate.marks import Marks


class Poll:
    """One poll of a change source, or its activation."""

    def __init__(self, claim: Claim, marks: Marks, poller: Any = None) -> None:
        self.claim = claim
        self.marks = marks
        self._poller = poller
        self.is_broken = False
        """Whether a change or a state write was refused. Pollers that catch the error would record
        all changes as seen."""
        self.failure: str | None = None
        """Why the poll is broken, if the cause is local and another master may succeed."""
        self.found = 0
        """The number of changes found whose marks are not removed yet."""
        self.held: dict[tuple[int, str], Any] = {}
        """The state that the poll has set, by object id and key; written when the poll ends."""
        self.is_partial = False
        """Whether the state does not cover the whole poll, because Buildbot stopped it early."""
        self.is_delivering = False
        """Whether the poll is waiting for the schedulers."""
        self.is_over = False
        """Whether the poll has ended. Code that it started may still be running."""

    @property
    def is_stopping(self) -> bool:
        """Whether Buildbot has asked the poll to end early."""
        return self._poller is not None and not self._poller.running

    def give_up(self) -> None:
        """Refuses all further writes of the poll."""
        self.is_broken = True

    def fail(self, cause: str) -> None:
        """Marks the poll as broken: it adds and stores nothing more, and a later poll redoes it."""
        self.is_broken = True
        self.failure = self.failure or cause

    def check(self) -> None:
        """Raises :class:`ClaimLost` unless the poll may continue."""
        if self.is_broken or not self.claim.is_live():
            self.is_broken = True
            raise ClaimLost(self.claim.source)


current: ContextVar[Optional[Poll]] = ContextVar("holdfast_poll", default=None)  # noqa: UP045
"""The poll to which the running code belongs; None outside of polls."""
adding: ContextVar[Optional[Poll]] = ContextVar("holdfast_adding", default=None)  # noqa: UP045
"""The poll whose change is being added."""
finder: ContextVar[Optional[str]] = ContextVar("holdfast_finder", default=None)  # noqa: UP045
"""The change source whose change is being added. None for a hook."""
alone: ContextVar[bool] = ContextVar("holdfast_alone", default=False)
"""Whether the running code belongs to a change source that has no claim."""


def run_with(
    values: dict[ContextVar[Any], Any], function: Callable[..., Any], /, *args: Any, **kw: Any
) -> defer.Deferred[Any]:
    """Runs a function in a context where some variables have other values."""
    context = copy_context()
    for variable, value in values.items():
        context.run(variable.set, value)
    return context.run(defer.maybeDeferred, function, *args, **kw)


def run_in(variable: ContextVar[Poll | None], poll: Poll, /, *call: Any, **kw: Any) -> Any:
    """Runs a function in a context where only this variable refers to the poll."""
    values: dict[Any, Any] = {current: None, adding: None, finder: poll.claim.source, alone: False}
    return run_with({**values, variable: poll}, *call, **kw)
