"""A claim on a change source, and the poll that runs under it.

A claim is valid while its lease is live and the cluster has not given the change source to another
master. Everything that only the owner may do first checks :meth:`Claim.is_live`, which reads the
clock and never waits.

Buildbot's functions do not know which poll calls them. So each poll runs in its own context, in
which :data:`current` names the poll. Twisted keeps the context over every ``yield`` and ``await``.

Code that reacts to a new change, such as a scheduler, runs in the context of the call that adds the
change, and does not belong to the poll. In that context :data:`adding` names the poll instead.
"""

from __future__ import annotations

from contextvars import ContextVar, copy_context
from typing import TYPE_CHECKING, Any, Callable, Optional

from twisted.internet import defer

from holdfast.errors import Refused

if TYPE_CHECKING:
    from holdfast.buildbot.marks import Marks
    from holdfast.changesources import Fence
    from holdfast.lease import LeaseHolder


class ClaimLost(Refused):
    """This master does not own the change source, so nothing was changed."""

    def __init__(self, source: str) -> None:
        message = f"this master no longer owns change source {source!r}"
        super().__init__("CLAIM_LOST", message, {"source": source})


class Claim:
    """The ownership of one change source under one lease."""

    def __init__(self, source: str, fence: Fence, lease: LeaseHolder) -> None:
        self.source = source
        self.fence = fence
        """Sent with each write under the claim."""
        self.lease = lease
        self._is_revoked = False

    def is_live(self) -> bool:
        """Whether the claim is still valid."""
        return not self._is_revoked and self.lease.is_live

    def check(self) -> None:
        """Raises :class:`ClaimLost` unless the claim is still valid."""
        if not self.is_live():
            raise ClaimLost(self.source)

    def revoke(self) -> None:
        """Ends the claim: it was released, or granted to another master."""
        self._is_revoked = True


class Poll:
    """One poll of a change source, or its activation."""

    def __init__(self, claim: Claim, marks: Marks, poller: Any = None) -> None:
        self.claim = claim
        self.marks = marks
        self._poller = poller
        self.is_broken = False
        """Whether a change or a state was refused. Pollers that catch the error would store that
        they have seen all changes."""
        self.failure: str | None = None
        """Why it is broken, if the cause is on this master, so that another one may do better."""
        self.found = 0
        """The number of changes that it has found, and whose marks are not removed yet."""
        self.held: dict[tuple[int, str], Any] = {}
        """The state that it has stored, by object id and key; written when the poll has ended."""
        self.is_partial = False
        """Whether the state does not cover the whole poll, because Buildbot stopped it early."""
        self.is_over = False
        """Whether it has ended. Code that it started may still run."""

    @property
    def is_stopping(self) -> bool:
        """Whether Buildbot has asked it to end early."""
        return self._poller is not None and not self._poller.running

    def fail(self, cause: str) -> None:
        """Breaks the poll: it adds and stores nothing more, and a later one repeats it."""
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


def run_in(
    variable: ContextVar[Poll | None],
    poll: Poll,
    function: Callable[..., Any],
    *args: Any,
    **kw: Any,
) -> defer.Deferred[Any]:
    """Runs a function in a context in which only this variable names the poll."""
    context = copy_context()
    for one in (current, adding):
        context.run(one.set, poll if one is variable else None)
    return context.run(defer.maybeDeferred, function, *args, **kw)
