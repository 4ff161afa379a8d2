"""Decides whose messages count. It has no clock and does no IO.

A copy of a database has the site id, the master ids and the member rows of the original. Only the
beats differ: a master rewrites its row in its own database alone. So a message counts once this
master has seen its sender's row change, and is held until then.

A sender is named ``MASTER/EPOCH``.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Callable, NamedTuple

from holdfast.buildbot.shared.messages.batches import AGE_MAX_S

if TYPE_CHECKING:
    from holdfast.buildbot.shared.database.members import Member

PROOF_S = 10.0
"""How long a batch waits for a beat of its sender, in seconds: five of the slowest beats. A master
that has left counts for as long, because its last messages follow the deletion of its row."""
HELD_BYTES_MAX = 32 << 20
"""The size limit of held batches, as for unsent ones. The oldest are dropped."""


def sender_name(masterid: int, epoch: str | None) -> str:
    """Returns the name under which a master sends."""
    return f"{masterid}/{epoch}"


class _Held(NamedTuple):
    sender: str
    value: bytes
    at: float
    watched_s: float


class Senders:
    """The masters that write beats to this database, and the held batches of all other senders.

    A member for which ``is_twin`` holds needs no beat: its supervisor vouches for it.
    """

    def __init__(self, is_twin: Callable[[Member], bool] = lambda _: False) -> None:
        self._is_twin = is_twin
        self._first: set[Member] | None = None
        """The rows of the first read. They do not show that their masters are alive."""
        self._beating: dict[str, tuple[Member, float]] = {}
        """The row of each sender, and when it was last read."""
        self._watched_s = 0.0
        """Time that passes only while the database answers."""
        self._held: deque[_Held] = deque()
        self._held_bytes = 0
        self._strangers: set[str] = set()

    def sighted(self, members: list[Member], seconds: float) -> None:
        """Records the rows of the other members, and the time since the last read."""
        self._watched_s += seconds
        if self._first is None:
            self._first = set(members)
        for one in members:
            if one.epoch is not None and (one not in self._first or self._is_twin(one)):
                self._beating[sender_name(one.masterid, one.epoch)] = (one, self._watched_s)
        oldest = self._watched_s - PROOF_S
        self._beating = {name: seen for name, seen in self._beating.items() if seen[1] >= oldest}

    def is_beating(self, epoch: str | None) -> bool:
        """Whether an epoch has been seen to beat in this database."""
        return any(member.epoch == epoch for member, _ in self._beating.values())

    def admit(self, sender: str, value: bytes, now: float) -> bool:
        """Returns whether a batch counts now. Otherwise holds it for :meth:`release`."""
        if sender in self._beating:
            return True
        self._held.append(_Held(sender, value, now, self._watched_s))
        self._held_bytes += len(value)
        while self._held_bytes > HELD_BYTES_MAX:
            self._held_bytes -= len(self._held.popleft().value)
        return False

    def release(self, now: float) -> tuple[list[tuple[str, bytes]], set[str]]:
        """Returns the held batches that count after a sighting, and the new unknown senders."""
        held, self._held = self._held, deque()
        batches, strangers = [], set()
        for one in (one for one in held if now - one.at <= AGE_MAX_S):
            if one.sender in self._beating:
                batches.append((one.sender, one.value))
            elif self._watched_s - one.watched_s <= PROOF_S:
                self._held.append(one)
            elif one.sender not in self._strangers:
                strangers.add(one.sender)
        self._held_bytes = sum(len(one.value) for one in self._held)
        self._strangers |= strangers
        return batches, strangers
