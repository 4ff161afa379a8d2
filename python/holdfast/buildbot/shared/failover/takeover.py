"""Takes over from silent masters: their claims at once, their builds after the grace period.

Every master tries. A member row names the one heir that may clean up, and each write by that heir
checks the row. So the restarted master, or the next heir, can take the work over at any point and
start again.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any, Callable

from holdfast.buildbot.core.loops import SWEEP_S, Loop, spawn
from holdfast.buildbot.core.notes import note
from holdfast.buildbot.core.outage import Withheld
from holdfast.buildbot.core.timers import steady
from holdfast.buildbot.shared.database.scope import guarded
from holdfast.buildbot.shared.failover.cleanup import clean_up

if TYPE_CHECKING:
    import sqlalchemy as sa
    from buildbot.master import BuildMaster

    from holdfast.buildbot.shared.database.members import Membership, Sighting
    from holdfast.buildbot.shared.failover.peers import Peer, Peers
    from holdfast.buildbot.shared.link import Link
    from holdfast.buildbot.shared.messages.senders import Senders
    from holdfast.buildbot.shared.services.claims import Claims

PERIOD_S = 0.2
"""How often the cluster is asked about a suspect, in seconds."""
EXPIRY_S = 600
"""After this time without a heartbeat, Buildbot expires a master without the plugin."""
TAKEN_OVER = ("holdfast", "builds", "taken")
"""The message that tells a master its epoch has ended, in case it cannot reach the database."""


class Superseded(Withheld):
    """Another master continues this takeover."""


class Takeovers:
    """Watches the peers, and takes over from them."""

    def __init__(
        self,
        master: BuildMaster,
        membership: Membership,
        peers: Peers,
        senders: Senders,
        claims: Claims,
        link: Callable[[], Link],
    ) -> None:
        self._master = master
        self._membership = membership
        self._peers = peers
        self._senders = senders
        self._claims = claims
        self._link = link
        self.loop = Loop(master.reactor, "watching the other masters", self._round, PERIOD_S)
        self._busy: set[int] = set()
        """The masters that this master is currently taking over from."""
        self.last: dict[str, Any] | None = None
        """This master's last takeover, for operators."""

    async def expire(self, forceHouseKeeping: bool = False) -> None:  # noqa: ARG002, N803
        """Replaces Buildbot's ``expireMasters``, and expires only masters without the plugin.

        Buildbot would also expire live members after a database outage.
        """
        db = self._master.db
        members = await db.pool.do(self._membership.ids)
        too_old = self._master.reactor.seconds() - EXPIRY_S
        for other in await db.masters.getMasters():
            if other.active and other.id not in members and other.last_active.timestamp() < too_old:
                await self._master.data.updates.masterStopped(name=other.name, masterid=other.id)

    def taken_over(self, _key: Any, message: Any) -> None:
        """Exits if an heir in this database has ended this master's epoch."""
        # Checked here, too, because WAMP names no sender.
        is_member = self._senders.is_beating(message.get("heir"))
        if is_member and message.get("epoch") == self._membership.epoch:
            self._membership.exit()

    async def _round(self) -> None:
        self._peers.judge_twins()
        self.loop.period = SWEEP_S if self._peers.has_only_living_twins() else PERIOD_S
        suspects = self._peers.suspects()
        if suspects:
            self._peers.judge(suspects, await self._link().live_leases())
        for masterid, peer in self._peers.by_id.items():
            is_due = self._peers.is_due(peer)
            has_work = is_due or (peer.silent_s is not None and peer.has_claims)
            if has_work and masterid not in self._busy:
                self._busy.add(masterid)
                spawn(self._take(peer, is_due), f"taking over from {peer.seen.member.name}")

    async def _take(self, peer: Peer, is_due: bool) -> None:
        seen, pool = peer.seen, self._master.db.pool
        masterid = seen.member.masterid
        try:
            if seen.is_stock:
                await pool.do_with_transaction(self._membership.remove, masterid, seen.text)
                note(f"{seen.member.name} now runs without the plug-in: Buildbot's rules apply")
            elif is_due:
                await self._take_builds(seen)
            else:
                await self._take_claims(seen)
            peer.has_claims = False
        except Superseded:
            note(f"{seen.member.name} is back, or another master takes over from it")
        finally:
            # The row would look unchanged until the next beat.
            steady(self._master.reactor).callLater(1.0, self._busy.discard, masterid)

    async def _take_claims(self, seen: Sighting) -> None:
        member = seen.member
        guard = self._guard(member.masterid, seen.text)
        freed = await guarded(guard, self._claims.free, member.masterid)
        note(
            f"{member.name} is silent: its schedulers and change sources are free, and its builds "
            f"are given up in {member.build_grace_s:g} s"
        )
        if freed:
            self._taken(member.name, "claims")

    async def _take_builds(self, seen: Sighting) -> None:
        master, member = self._master, seen.member
        text = await master.db.pool.do_with_transaction(self._membership.inherit, seen)
        if text is None:
            return
        note(f"taking over the builds of {member.name}")
        # In a copy of a database, the row belongs to a master that is alive on the original.
        if self._senders.is_beating(member.epoch):
            master.mq.produce(TAKEN_OVER, {"epoch": member.epoch, "heir": self._membership.epoch})
        guard = self._guard(member.masterid, text)
        await guarded(guard, self._claims.free, member.masterid)
        name = (await master.db.masters.getMaster(member.masterid)).name
        requests = await guarded(guard, clean_up, master, member.masterid, name)
        await master.db.pool.do_with_transaction(self._membership.remove, member.masterid, text)
        note(f"took over from {member.name}: {len(requests)} build requests are built again")
        self._taken(member.name, "builds")
        await self._link().forget(member.masterid)

    def _guard(self, masterid: int, text: str) -> Callable[[sa.Connection], None]:
        def guard(conn: sa.Connection) -> None:
            if not self._membership.is_unchanged(conn, masterid, text):
                raise Superseded

        return guard

    def _taken(self, name: str, what: str) -> None:
        self.last = {"from": name, "at": int(time.time()), "what": what}
