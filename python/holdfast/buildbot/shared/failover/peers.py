"""Decides which other masters are silent. It has no clock and does no IO.

A master is *silent* when its beats have stopped and its lease has ended. Both are needed: a master
that has lost only the cluster still beats, and one that has lost only the database keeps its lease
for a while.

With ``standby=True``, silence costs a master its builds, so it gets its whole lease. But if the
lease ends before it could expire, the master's connection has closed, and it is dead.

A twin is silent exactly when its supervisor says that its process has ended.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from holdfast.buildbot.core.supervision import Supervision
    from holdfast.buildbot.shared.database.members import Leases, Member, Sighting

STILL_MIN_S = 1.0
WITHOUT_CLUSTER_S = 600.0
"""After this time without a beat, a master is silent even if the cluster is unreachable. Buildbot
itself expires a master after ten minutes."""
DEAD_S = 2.0
"""A master whose connection has closed is dead after this time without a beat."""
PING_S = 9.0
"""After this time, a node may have closed the connection of a master that is only frozen."""
LEASES_AFTER_OUTAGE = 2


@dataclass
class Peer:
    """Another member."""

    seen: Sighting
    is_excused: bool = False
    """Whether the peer has written no beat since this master's start or database outage.

    The peer may have had the same outage.
    """
    still_s: float = 0.0
    """How long this master has seen the same row."""
    silent_s: float | None = None
    """How long the peer has been silent; None if it is not."""
    has_claims: bool = True
    """False once the peer's claims have been freed during this silence."""

    @property
    def is_suspect(self) -> bool:
        """Whether the peer's beats have stopped, so only its lease could show it to be alive."""
        member = self.seen.member
        # It has missed four beats, and its lease may end at any moment.
        expiry_s = member.lease_s * 2 / 3
        if self.silent_s is not None or self.still_s < STILL_MIN_S:
            return False
        if not member.has_standby:
            return self.still_s >= expiry_s
        if self.is_excused:
            return self.still_s >= LEASES_AFTER_OUTAGE * member.lease_s
        is_early = member.lease_id is not None and DEAD_S <= self.still_s < min(expiry_s, PING_S)
        return is_early or self.still_s >= member.lease_s


class Peers:
    """The other members, as this master has seen them. ``has_standby`` is this master's setting."""

    def __init__(
        self, *, has_standby: bool = False, supervision: Supervision | None = None
    ) -> None:
        self._supervision = supervision
        self.by_id: dict[int, Peer] = {}
        self._has_standby = has_standby
        self._was_blind = True
        self._beaten: set[str] = set()
        self._died: set[int] = set()

    def sighted(self, others: list[Sighting] | None, seconds: float) -> None:
        """Records the result of a database read. A failed read (None) resets all timers."""
        before, self.by_id = self.by_id, {}
        for seen in others or ():
            peer = before.get(seen.member.masterid)
            if peer is None or peer.seen != seen:
                is_proven = not self._was_blind or self.is_living_twin(seen.member)
                if is_proven and seen.member.epoch is not None:
                    self._beaten.add(seen.member.epoch)
                if peer is not None and seen.member.epoch is None:
                    self._note_death(peer)
                peer = Peer(seen, is_excused=self._was_blind)
            else:
                peer.still_s += seconds
                if peer.silent_s is not None:
                    peer.silent_s += seconds
            self.by_id[seen.member.masterid] = peer
        self._was_blind = others is None

    def has_beaten(self, epoch: str) -> bool:
        """Whether an epoch was seen writing to this database, or held this directory's lock."""
        return epoch in self._beaten or self._has_same_lock(epoch)

    def is_lively(self, masterid: int) -> bool:
        """Whether a member has just written a beat, or is a live twin."""
        peer = self.by_id.get(masterid)
        # The end of an epoch changes the row too, but is no beat.
        if peer is None or peer.seen.member.epoch is None:
            return False
        if self._is_twin(peer):
            return self.is_living_twin(peer.seen.member)
        return not peer.is_excused and peer.still_s < DEAD_S

    def is_living_twin(self, member: Member) -> bool:
        """Whether this master's supervisor runs a member."""
        supervision, epoch = self._supervision, member.epoch
        if supervision is None or epoch is None or not self._is_of_this_directory(member):
            return False
        return not supervision.has_ended(epoch)

    def has_only_living_twins(self) -> bool:
        """Whether there are other members, and the supervisor would announce the death of each."""
        members = [one.seen.member for one in self.by_id.values()]
        return bool(members) and all(map(self.is_living_twin, members))

    def is_alone(self) -> bool:
        """Whether no other member is lively."""
        return not any(map(self.is_lively, self.by_id))

    def is_foreign(self, member: Member) -> bool:
        """Whether another member, which is not a twin, has just written a beat."""
        return self.is_lively(member.masterid) and not self._is_twin(self.by_id[member.masterid])

    def suspects(self) -> list[Peer]:
        """Returns the peers whose leases must be checked in the cluster."""
        return [peer for peer in self.by_id.values() if peer.is_suspect and not self._is_twin(peer)]

    def judge_twins(self) -> None:
        """Records which twins have ended."""
        for peer in filter(self._is_twin, self.by_id.values()):
            epoch = peer.seen.member.epoch
            assert self._supervision is not None, "only a supervised master has twins"
            if peer.silent_s is None and epoch and self._supervision.has_ended(epoch):
                peer.silent_s = 0.0
                self._note_death(peer)

    def judge(self, suspects: list[Peer], leases: Leases | None) -> None:
        """Records the live leases, or None if the cluster did not answer."""
        for peer in suspects:
            member = peer.seen.member
            if leases is None:
                is_silent = peer.still_s >= WITHOUT_CLUSTER_S
            elif leases.is_foreign(member):
                # The lease has ended with its cluster, which says nothing about the master.
                is_silent = peer.still_s >= member.lease_s
            else:
                is_silent = not leases.has(member)
            if is_silent:
                peer.silent_s = 0.0
                self._note_death(peer)

    def has_died_beside(self, masterid: int) -> bool:
        """Whether a master with a standby has run beside this one, and has then fallen silent."""
        return masterid in self._died

    def is_silent(self, masterid: int) -> bool:
        """Whether a member is silent, or its epoch has ended."""
        peer = self.by_id.get(masterid)
        return peer is not None and (peer.silent_s is not None or peer.seen.member.epoch is None)

    def is_due(self, peer: Peer) -> bool:
        """Whether a peer's builds must be taken over now."""
        member = peer.seen.member
        if member.epoch is not None:
            # Only a master that can take the role gains by ending the epoch at once.
            grace_s = 0 if member.has_standby and self._has_standby else member.build_grace_s
            return peer.silent_s is not None and peer.silent_s >= grace_s
        # A take-over has begun. It is due again if the heir is gone or is this master.
        return not any(
            other.seen.member.epoch == member.heir and other.silent_s is None
            for other in self.by_id.values()
        )

    def _is_twin(self, peer: Peer) -> bool:
        return self._is_of_this_directory(peer.seen.member)

    def _is_of_this_directory(self, member: Member) -> bool:
        """Whether a member ran in this directory.

        The lock counts too, because a new container has another host name, and so another home.
        """
        is_at_home = self._supervision is not None and member.home == self._supervision.home
        return is_at_home or self._has_same_lock(member.epoch)

    def _has_same_lock(self, epoch: str | None) -> bool:
        return bool(epoch and self._supervision and self._supervision.has_same_lock(epoch))

    def _note_death(self, peer: Peer) -> None:
        member = peer.seen.member
        if member.has_standby and member.epoch in self._beaten:
            self._died.add(member.masterid)
