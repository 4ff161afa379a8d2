"""A claim on a change source in the cluster.

A claim is valid while its lease is live and the cluster has not given the change source to another
master. Every owner-only operation first checks :meth:`Claim.is_live`, which reads the clock and
never waits.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from holdfast.buildbot.core.logins import without_logins
from holdfast.errors import Reason, Refused

if TYPE_CHECKING:
    from holdfast.held_claim import HeldClaim


class ClaimLost(Refused):
    """This master does not own the change source, so nothing was changed."""

    def __init__(self, source: str) -> None:
        source = without_logins(source)
        message = f"this master no longer owns change source {source!r}"
        super().__init__(Reason.CLAIM_LOST, message, {"source": source})


class Claim:
    """The ownership of one change source under one lease."""

    def __init__(self, source: str, held: HeldClaim) -> None:
        self.source = source
        self.held = held
        self.fence = held.fence
        """Sent with each write under the claim."""
        self.lease = held.lease

    def is_live(self) -> bool:
        """Whether the claim is still valid."""
        return self.held.is_live

    def check(self) -> None:
        """Raises :class:`ClaimLost` unless the claim is still valid."""
        if not self.is_live():
            raise ClaimLost(self.source)

    def revoke(self) -> None:
        """Ends the claim at once, and releases it in the background."""
        self.held.give_up()
