"""Decides which other masters are silent. It has no clock and does no IO.

A master is *silent* when its beats have stopped and its lease has ended. Both are needed: a master
that has lost only the cluster still beats, and one whose reactor is busy still has its lease.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Collection

    from holdfast.buildbot.shared.database.members import Sighting

STILL_MIN_S = 1.0
WITHOUT_CLUSTER_S = 600.0
"""After this time without a beat, a master is silent even if the cluster is unreachable. Buildbot
itself expires a master after ten minutes."""


@dataclass
class Peer:
    """Another member."""

    seen: Sighting
    still_s: float = 0.0
    """How long this master has seen the same row."""
    silent_s: float | None = None
    """How long it has been silent; None if it is not."""
    has_claims: bool = True
    """False once its claims have been freed during this silence."""

    @property
    def is_suspect(self) -> bool:
        """Whether only its lease could still show that it is alive."""
        # It has missed four beats, and its lease may end at any moment.
        limit = max(STILL_MIN_S, self.seen.member.lease_s * 2 / 3)
        return self.silent_s is None and self.still_s >= limit


class Peers:
    """The other members, as this master has seen them."""

    def __init__(self) -> None:
        self.by_id: dict[int, Peer] = {}

    def sighted(self, others: list[Sighting] | None, seconds: float) -> None:
        """Records the result of a database read. A failed read (None) resets all timers."""
        before, self.by_id = self.by_id, {}
        for seen in others or ():
            peer = before.get(seen.member.masterid)
            if peer is None or peer.seen != seen:
                peer = Peer(seen)
            else:
                peer.still_s += seconds
                if peer.silent_s is not None:
                    peer.silent_s += seconds
            self.by_id[seen.member.masterid] = peer

    def suspects(self) -> list[Peer]:
        """Returns the peers whose leases must be checked in the cluster."""
        return [peer for peer in self.by_id.values() if peer.is_suspect]

    def judge(self, suspects: list[Peer], leases: Collection[int] | None) -> None:
        """Records the ids of the live leases, or None if the cluster did not answer."""
        for peer in suspects:
            if leases is None:
                is_silent = peer.still_s >= WITHOUT_CLUSTER_S
            else:
                is_silent = peer.seen.member.lease_id not in leases
            if is_silent:
                peer.silent_s = 0.0

    def is_silent(self, masterid: int) -> bool:
        """Whether a member is silent, or its epoch has ended."""
        peer = self.by_id.get(masterid)
        return peer is not None and (peer.silent_s is not None or peer.seen.member.epoch is None)

    def is_due(self, peer: Peer) -> bool:
        """Whether a peer's builds must be taken over now."""
        member = peer.seen.member
        if member.epoch is not None:
            return peer.silent_s is not None and peer.silent_s >= member.build_grace_s
        # A take-over has begun. It is due again if the heir is gone or is this master.
        return not any(
            other.seen.member.epoch == member.heir and other.silent_s is None
            for other in self.by_id.values()
        )
