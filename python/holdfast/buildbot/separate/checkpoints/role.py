"""Decides when this master takes, keeps and gives up the role. :mod:`.duties` does the work.

::

    STANDBY -> CHANGING -> ACTIVE <-> PAUSED -> STANDBY
                           ACTIVE -> CHANGING -> STANDBY, at a stop or for the preferred master

A master whose ``standby=True`` was removed goes from ``STANDBY`` to ``OFF``. It passes through
``ACTIVE`` if it was the last active one.
"""

from __future__ import annotations

import contextlib
import enum
import math
from typing import TYPE_CHECKING, Callable, NamedTuple

from twisted.internet import defer

from holdfast.buildbot.core.claim import ClaimLost
from holdfast.buildbot.core.notes import note, note_failure
from holdfast.buildbot.core.outage import cause_of
from holdfast.buildbot.separate.checkpoints import notices
from holdfast.buildbot.separate.checkpoints.succession import Verdict, is_replaced, judge
from holdfast.buildbot.separate.checkpoints.suspects import STRIKES_MAX, suspects
from holdfast.buildbot.separate.checkpoints.tenure import ROLE
from holdfast.errors import HoldfastError, LimitReached

if TYPE_CHECKING:
    from holdfast.buildbot.core.claim import Claim
    from holdfast.buildbot.core.ownership import Ownership
    from holdfast.buildbot.separate.checkpoints.duties import Duties
    from holdfast.buildbot.separate.checkpoints.journal import Checkpoint, Journal
    from holdfast.buildbot.separate.checkpoints.succession import Head, Own
    from holdfast.buildbot.separate.checkpoints.tenure import Tenure
    from holdfast.lease import LeaseHolder

HEAD_START_S = 8.0
"""How long the role is left to its last holder after an outage, and to a named heir, in seconds."""
SUSPECT_S = 300.0
"""How long the role is left to a master whose build may kill each master in turn, in seconds."""
HOME_S = 30.0
"""How long the preferred master stands by before it asks for the role, in seconds."""
WISH_S = 2.0
"""How often the preferred master repeats its request, in seconds.

A request is valid for twice as long.
"""
LOOK_S = 5.0
"""How often a master that cannot go on reads the checkpoint again, in seconds."""
FAILING_S = 10.0
"""How long the active master may fail to use its database, in seconds."""
REST_MAX_S = 300.0
"""The pause after a master has failed in the role doubles up to this many seconds.
It is reset when the master has not failed for as long."""
CHOICE_S = 30.0
"""How long an operator's decision file waits for the role, in seconds.

An old file must not decide a later case.
"""
KEEP, DROP = "holdfast-keep-work", "holdfast-drop-work"
"""The files with which an operator decides, in the master's directory."""


class State(enum.Enum):
    """What a master does."""

    STANDBY = enum.auto()
    CHANGING = enum.auto()
    """The master has the unfinished work, but accepts no more, and starts no step."""
    ACTIVE = enum.auto()
    PAUSED = enum.auto()
    """The master has lost the claim, and knows of no heir."""
    OFF = enum.auto()


class Look(NamedTuple):
    """What a master has read from a cluster and from its database."""

    cluster: str
    own: Own
    journal: Journal
    checkpoint: Checkpoint
    head: Head | None
    damage: str | None = None


class Role:
    """The state of one master. Calls of :meth:`round` must not overlap."""

    def __init__(
        self,
        duties: Duties,
        ownership: Ownership,
        board: notices.Board,
        seconds: Callable[[], float],
        *,
        is_ending: bool,
    ) -> None:
        self._duties, self._ownership, self._board = duties, ownership, board
        self._now, self._is_ending = seconds, is_ending
        self.state = State.STANDBY
        self.tenure: Tenure | None = None
        self.site: Head | None = None
        """A head of the site that this master leads or stands by for; None if it can do neither."""
        self.obstacle: str | None = None
        """Why this master cannot go on or hand over, and what to do about it."""
        self.is_stopping = False
        self._lease: LeaseHolder | None = None
        self._look: tuple[object, float, Look] | None = None
        self._outage_at = self._rest_until = self._wished_at = -math.inf
        self._ready_at = self._failing_at = self._chosen_at = math.inf
        self._rest_s = 0.0
        self._attempted: Head | None = None
        """The last checkpoint that this master has tried to adopt."""
        self._vacancy: tuple[object, float] = (None, 0.0)
        """The claim after which this master first found the role free, and when."""
        self._wish: tuple[object, float] = (None, -math.inf)

    @property
    def has_claim(self) -> bool:
        """Whether this master has the work and the claim, as far as it knows."""
        return self.tenure is not None and self.tenure.has_claim

    @property
    def is_active(self) -> bool:
        """Whether this master may work, as far as it knows."""
        return self.state is State.OFF or (self.state is State.ACTIVE and self.has_claim)

    async def round(self) -> None:
        """Takes the next decision."""
        if self.state is State.OFF or self.is_stopping:
            return
        lease = self._ownership.lease
        if lease is None or self._lease not in (None, lease):
            self._outage_at, self._ready_at = self._now(), math.inf
        self._lease = lease
        try:
            if self.tenure is not None and self.is_active:
                await self._serve(self.tenure)
            elif self.tenure is not None:
                await self._pause(self.tenure)
            elif self._now() >= self._rest_until or self._is_chosen():
                await self._stand_by()
            self._failing_at = math.inf
        except ClaimLost:
            pass  # The next round pauses.
        except LimitReached as error:
            self._say(
                f"no build starts, because the cluster has no room for a checkpoint: {error}. "
                "Raise the quota, free some space, or cancel waiting builds"
            )
        except HoldfastError as error:
            self._say(f"waits for the cluster: {error}")
        except Exception as error:
            await self._fail(error)

    async def stop(self) -> None:
        """Gives up the role permanently. Set :attr:`is_stopping` first, and end the rounds."""
        if self.tenure is not None:
            await self._hand_over(self.tenure, "this master is stopping")
        await self._ownership.withdraw(ROLE)

    async def _serve(self, tenure: Tenure) -> None:
        await self._duties.serve(tenure)
        self._discard_choice()
        wish = self._board.get(notices.WISH)
        if wish != self._wish[0]:
            self._wish = (wish, self._now())
        head = tenure.head
        heir = self._duties.preferred(head.first)
        is_fresh = self._now() < self._wish[1] + 2 * WISH_S
        is_wanted = is_fresh and (wish.get("master"), wish.get("tenure")) == (heir, head.tenure)
        why = _mismatch(self._duties.digest(head), wish.get("digest")) if is_wanted else None
        self._say(why and f"stays active although {heir} is preferred, because {why}")
        if self._is_ending:
            await self._duties.turn_off(tenure)
            await self._turn_off(keeps_work=True)
        elif is_wanted and why is None and self._duties.is_idle:
            await self._hand_over(tenure, f"{heir} is preferred", heir)

    async def _pause(self, tenure: Tenure) -> None:
        if self.state is State.ACTIVE:
            self.state, self._look = State.PAUSED, None
            self._say("has lost its claim on the role; no step starts until it has the claim again")
            self._duties.pause()
            await self._ownership.withdraw(ROLE)
        with contextlib.suppress(ClaimLost):
            await tenure.checkpoint()
        if self._lease is None:
            return
        await self._ownership.claim(ROLE, 0)
        claim = self._ownership.claim_of(ROLE)
        look = await self._read(self._lease, claim)
        if look.damage or is_replaced(tenure.head, look.head, look.cluster):
            await self._stand_down(tenure, look.damage or "another master has taken over")
        elif claim is not None:
            await self._duties.resume(tenure, look, claim)
            self._activate(tenure)

    async def _stand_by(self) -> None:
        lease, claim = self._lease, self._ownership.claim_of(ROLE)
        if not self._duties.is_ready:
            await self._ownership.withdraw(ROLE)
            return
        if lease is None:
            await self._wait_for_a_person("it has no lease in the cluster", is_passing=True)
            return
        look = await self._read(lease, claim)
        head, verdict = look.head, await self._judge(look)
        if self._is_ending and head and verdict in (Verdict.ADOPT, Verdict.OFF, Verdict.SCHEMA):
            is_last = head.master in (look.own.name, look.own.membership.master)
            if not is_last or verdict is not Verdict.ADOPT:
                await self._turn_off(keeps_work=is_last)
                return
        if head and verdict is Verdict.ADOPT:
            if await self._should_yield(head, look, has_claim=claim is not None):
                await self._ownership.withdraw(ROLE)
                return
        elif verdict is not Verdict.FOUND and (self._is_ending or not self._is_chosen()):
            self.site, self._ready_at = None, math.inf
            await self._wait_for_a_person(": ".join(filter(None, (verdict.value, look.damage))))
            return
        if claim is None:
            await self._ownership.claim(ROLE, 0)
        else:
            await self._take(look if verdict is Verdict.ADOPT else look._replace(head=None), claim)

    async def _read(self, lease: LeaseHolder, claim: Claim | None) -> Look:
        """Reads the checkpoint: always under a claim, and otherwise if it may have a new writer."""
        cause, now = (lease, self._board.get(notices.ACTIVE)), self._now()
        if claim is None and self._look is not None:
            before, at, look = self._look
            if before == cause and (self.obstacle is None or now < at + LOOK_S):
                return look
        look = await self._duties.look(lease)
        self._look = (cause, now, look)
        return look

    async def _judge(self, look: Look) -> Verdict:
        has_failed = look.head is not None and look.head == self._attempted
        if look.damage or (has_failed and self._is_chosen()):
            return Verdict.UNREADABLE
        outdated = self._board.get(notices.OUTDATED).get("tenure")
        verdict = judge(look.head, look.own, look.cluster, outdated)
        if look.head and verdict is Verdict.OUTDATED and look.head.tenure != outdated:
            await self._board.put(notices.OUTDATED, tenure=look.head.tenure)
        return verdict

    async def _should_yield(self, head: Head, look: Look, *, has_claim: bool) -> bool:
        """Joins a site. Returns whether to leave the role to another master for now."""
        if not has_claim and (self.site is None or self.site.tenure != head.tenure):
            await self._duties.join(head, look)
        now, me, last = self._now(), look.own.name, (head.tenure, head.fence)
        self.site, self._ready_at = head, min(self._ready_at, now)
        if has_claim and self._vacancy[0] != last:
            self._vacancy = (last, now)
        vacant_s = now - self._vacancy[1] if self._vacancy[0] == last else math.inf
        if head.master != me and head.is_suspect and vacant_s < SUSPECT_S:
            self._say(
                f"leaves the role to {head.master} for {SUSPECT_S:g} s, because a master was lost "
                f"three times, each time while running {suspects(look.checkpoint, STRIKES_MAX)}. "
                f"Not to wait, {self._duties.how(KEEP)}"
            )
            return not self._is_chosen()
        self._say(None)
        self._discard_choice()
        is_due = now >= max(self._ready_at + HOME_S, self._wished_at + WISH_S)
        preferred = self._duties.preferred(me if look.own.has_founded(head) else None)
        if is_due and not has_claim and preferred == me:
            self._wished_at, digest = now, self._duties.digest(head)
            await self._board.put(
                notices.WISH, master=me, tenure=head.tenure, at=now, digest=digest
            )
        if head.heir not in (None, me) and vacant_s < HEAD_START_S:
            return True
        return head.master != me and now < self._outage_at + HEAD_START_S

    async def _wait_for_a_person(self, cause: str, *, is_passing: bool = False) -> None:
        await self._ownership.withdraw(ROLE)
        duties, how = self._duties, self._duties.how
        if self._is_ending and (duties.has_file(KEEP) or duties.has_file(DROP)):
            await self._turn_off(keeps_work=duties.has_file(KEEP))
        elif self._is_ending:
            self._say(
                f"builds nothing, because it cannot learn whether it was the last active master: "
                f"{cause}. If it was, {how(KEEP)}; if not, {how(DROP)}"
            )
        elif is_passing:
            self._say(f"cannot take over: {cause}")
        else:
            self._say(
                f"cannot take over: {cause}. If no master is active, and the site should go on "
                f"from this master's database, {how(KEEP)}"
            )

    def _is_chosen(self) -> bool:
        if self._now() > self._chosen_at + CHOICE_S:
            self._discard_choice()
        is_chosen = self._duties.has_file(KEEP)
        self._chosen_at = min(self._chosen_at, self._now()) if is_chosen else math.inf
        return is_chosen

    def _discard_choice(self) -> None:
        for name in self._duties.remove_files():
            note(f"{name} is removed without effect, because the site can go on without a choice")

    async def _take(self, look: Look, claim: Claim) -> None:
        """Adopts a checkpoint. Without a head, creates a site from this master's database."""
        self._look, self._attempted = None, look.head
        tenure = await self._duties.adopt(look, claim)
        self._duties.remove_files()
        if self.is_stopping:
            return
        self.tenure, self.site, self.state = tenure, tenure.head, State.CHANGING
        await self._duties.start()
        self._activate(tenure)

    def _activate(self, tenure: Tenure) -> None:
        if self.tenure is tenure and not self.is_stopping:
            self.state, self.site, self._look = State.ACTIVE, tenure.head, None
            self._chosen_at, self._ready_at = math.inf, math.inf
            self._say(None)
            self._duties.open()
            note("this master is the active one")

    async def _hand_over(self, tenure: Tenure, why: str, heir: str | None = None) -> None:
        self.state = State.CHANGING
        self._duties.close()
        try:
            await tenure.finish(heir=heir)
        except HoldfastError as error:
            note(f"the last checkpoint is only in this master's database: {error}")
        finally:
            await self._stand_down(tenure, why)

    async def _stand_down(self, tenure: Tenure, why: str) -> None:
        if self.tenure is not tenure:
            return
        note(f"no longer active: {why}")
        self.state, self.tenure, self._look = State.STANDBY, None, None
        self._say(None)
        tenure.end()
        self._duties.close()
        self._duties.pause()
        # What follows may hang, and must not keep the role from the others.
        await self._ownership.withdraw(ROLE)
        await self._duties.end(tenure, why)

    async def _turn_off(self, *, keeps_work: bool) -> None:
        await self._duties.leave(keeps_work=keeps_work)
        self._duties.remove_files()
        was_running = self.tenure is not None
        self.state, self.tenure, self._look = State.OFF, None, None
        self._say(None)
        await self._ownership.withdraw(ROLE)
        if not was_running:
            await self._duties.start()
        self._duties.open()
        owner = "this master" if keeps_work else "the last active master"
        note(f"standby is off; the unfinished work stays with {owner}")

    async def _fail(self, error: Exception) -> None:
        """Leaves the role to others if this master cannot adopt, or use its database or ports."""
        now = self._now()
        if self._failing_at > now:
            self._failing_at = now
            note_failure(defer.fail(error), "following the role")
        if self.state in (State.ACTIVE, State.PAUSED) and now < self._failing_at + FAILING_S:
            return
        if self.tenure is not None:
            await self._stand_down(self.tenure, "this master has failed")
        await self._ownership.withdraw(ROLE)
        if now > self._rest_until + REST_MAX_S:
            self._rest_s = 0.0
        self._rest_s = min(max(LOOK_S, 2 * self._rest_s), REST_MAX_S)
        self._rest_until, self._ready_at = self._now() + self._rest_s, math.inf
        self.site, self._look = None, None
        self._say(
            f"cannot take over: {cause_of(error)}. It tries again; twistd.log has the details. If "
            f"no master can adopt the checkpoint, {self._duties.how(KEEP)}"
        )

    def _say(self, obstacle: str | None) -> None:
        # The details after the colon may differ in each round.
        kinds = {(one or "")[:40] for one in (obstacle, self.obstacle)}
        if obstacle is not None and len(kinds) > 1:
            note(obstacle)
        self.obstacle = obstacle


def _mismatch(mine: str | None, theirs: str | None) -> str | None:
    """Says why a master with the other digest might ignore work that this master would build."""
    if mine is None or theirs is None:
        return (
            "their configurations cannot be compared. Give both the same release of Holdfast, "
            "and look for errors in twistd.log"
        )
    if mine != theirs:
        return (
            "their configurations differ. Give both the same files, and reconfigure them. If the "
            "files are the same, start all masters with PYTHONHASHSEED=0"
        )
    return None
