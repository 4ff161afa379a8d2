"""Acknowledges a change, a forced build or a try job only when the cluster has it.

The active master empties the inbox before it adds a change, so that changes keep their order.
"""

from __future__ import annotations

import contextlib
import functools
import math
import secrets
import time
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Optional

from buildbot.schedulers.forcesched import ForceScheduler
from buildbot.schedulers.trysched import Try_Userpass
from twisted.internet import task

from holdfast.buildbot import adapter
from holdfast.buildbot.core.claim import ClaimLost
from holdfast.buildbot.core.loops import spawn
from holdfast.buildbot.core.mutex import Lock
from holdfast.buildbot.core.notes import note, note_error
from holdfast.buildbot.core.outage import PAUSE_S, is_outage
from holdfast.buildbot.core.timers import steady
from holdfast.buildbot.polling.pollers import can_catch_up
from holdfast.buildbot.separate.checkpoints import notices, refusals
from holdfast.buildbot.separate.checkpoints.inbox import Change, Inbox, described
from holdfast.buildbot.separate.checkpoints.records import PIECE_BYTES, Shelf
from holdfast.buildbot.separate.checkpoints.refusals import Refusal
from holdfast.buildbot.separate.checkpoints.role import State
from holdfast.buildbot.separate.poll import adding, finder
from holdfast.errors import HoldfastError, LimitReached

if TYPE_CHECKING:
    from collections.abc import Iterator

    from buildbot.master import BuildMaster

    from holdfast._engine.context import Context
    from holdfast.buildbot.adapter.gate import Call
    from holdfast.buildbot.adapter.patches import Patches
    from holdfast.buildbot.separate.checkpoints.role import Role
    from holdfast.buildbot.separate.checkpoints.succession import Head
    from holdfast.buildbot.separate.checkpoints.tenure import Tenure
    from holdfast.buildbot.separate.poll import Poll

STALL_S = 4.0
"""After a longer stall of this master, the proxy may have sent later hooks to another one."""
SOCKETS_S = 1.5
"""How long it takes after a stall to read the hooks that wait in the sockets, in seconds."""
EVENTS_MAX = 10_000
"""The most events that wait for the role: a day of a busy Gerrit."""
_NO_ROOM = "the Holdfast cluster cannot store this now, so nothing was changed"
_UNCONFIRMED = "the Holdfast cluster has not confirmed this, so it may or may not be built"


@dataclass
class _Push:
    """The changes of one hook, while Buildbot submits them."""

    is_added: bool
    """Whether the changes go into this master's database, and not into the inbox."""
    changes: list[Change] = field(default_factory=list)
    is_over: bool = False


_push: ContextVar[Optional[_Push]] = ContextVar("holdfast_push", default=None)  # noqa: UP045


class Intake:
    """Intercepts ``addChange`` and ``addBuildset``."""

    def __init__(
        self,
        master: BuildMaster,
        patches: Patches,
        role: Role,
        board: notices.Board,
        context: Context,
    ) -> None:
        self._master, self._role, self._board, self._context = master, role, board, context
        self._clock = steady(master.reactor)
        self._inboxes: dict[str, Inbox] = {}
        self._in_order = Lock()
        self._events, self._events_held = Lock(), 0
        self._ticked_at, self._woke_at = math.inf, -math.inf
        self._mail: tuple[int, object] = (0, {})
        """The claim and the notice for which the inbox was last emptied."""
        self._emptied_by: Tenure | None = None
        self.in_hand = 0
        """How many callers wait for their answer."""
        self._add = master.data.updates.addChange
        patches.wrap(master.data.updates, adapter.database.ADD_CHANGE, self._add_change)
        patches.wrap(master.data.updates, adapter.database.ADD_BUILDSET, self._add_buildset)
        refusals.install(master, patches, self._submit, lambda: role.state is State.STANDBY)

    async def tick(self) -> None:
        """Notices stalls. Call it at least once a second."""
        before, self._ticked_at = self._ticked_at, self._clock.seconds()
        if self._ticked_at > before + STALL_S:
            self._woke_at = self._ticked_at

    def warnings(self) -> list[str]:
        """Returns warnings about the pushes that remain in the inbox."""
        return [one for inbox in self._inboxes.values() for one in inbox.warnings]

    async def collect(self, tenure: Tenure, *, is_last: bool = False) -> None:
        """Empties the inbox, if it may have something new."""
        mail = (tenure.head.fence, self._board.get(notices.MAIL))
        if is_last or (mail != self._mail and not await self._is_waking()):
            async with self._in_order:
                await self._collect(tenure)
            self._mail = mail

    async def _is_waking(self) -> bool:
        await self.tick()
        return bool(self._clock.seconds() < self._woke_at + SOCKETS_S)

    def _inbox(self, head: Head) -> Inbox:
        address = f"{head.cluster}/{head.site}"
        if address not in self._inboxes:
            shelf = Shelf(self._context.of(head.cluster), "inbox")
            self._inboxes = {address: Inbox(shelf, address, self._clock.seconds)}
        return self._inboxes[address]

    async def _collect(self, tenure: Tenure) -> None:
        inbox = self._inbox(tenure.head)
        pushes = await inbox.pushes()
        tenure.taken = {one.name: tenure.taken.get(one.name, 0) for one in pushes}
        for push in pushes:
            for change in push.changes[tenure.taken[push.name] :]:
                with tenure.fenced():
                    # Outside the caller's context, which may be that of a poll.
                    outage = await spawn(self._add_posted(change), "emptying the inbox")
                if outage is not None:
                    raise outage
                tenure.taken[push.name] += 1
            await tenure.checkpoint()
            with tenure.fenced() as (_, fence):
                await inbox.remove(push, fence)
        self._emptied_by = tenure

    async def _add_posted(self, change: Change) -> Exception | None:
        try:
            await self._add(**change)
        except Exception as error:
            if is_outage(error):
                return error
            note_error(error, f"adding change {described(change)}, which a standby has accepted")
        return None

    async def _add_change(self, add: Call, /, *args: Any, **kwargs: Any) -> Any:
        change = {**dict(zip(adapter.database.ADD_CHANGE.parameters or (), args)), **kwargs}
        push = _push.get()
        if self._role.state is State.OFF:
            return await add(*args, **kwargs)
        if push is None or push.is_over:
            submit = functools.partial(self._add_change, add, *args, **kwargs)
            if can_catch_up(self._master.change_svc.namedServices.get(finder.get())):
                return await self._submit([change], submit)
            return await self._hold(change, submit)
        push.changes.append(change)
        return await add(*args, **kwargs) if push.is_added else None

    async def _hold(self, change: Change, submit: Call) -> Any:
        """Adds an event that no master would find again, once it is clear who has the role."""
        role, tenure = self._role, self._role.tenure
        if self._events_held >= EVENTS_MAX:
            note(f"change {described(change)} is dropped: {EVENTS_MAX:,} events are waiting")
            return None
        self._events_held += 1
        try:
            async with self._events:
                while role.tenure is tenure and not role.is_stopping:
                    try:
                        if role.is_active or role.state not in (State.ACTIVE, State.PAUSED):
                            return await self._submit([change], submit)
                    except Refusal as refusal:
                        if str(refusal) != refusals.NOT_ACTIVE:
                            return None  # The log says what becomes of it.
                    await task.deferLater(self._clock, PAUSE_S)
        finally:
            self._events_held -= 1
        note(f"change {described(change)} is dropped, because this master is no longer active")
        return None

    async def _submit(self, changes: list[Change], submit: Call) -> Any:
        """Calls a function that adds changes, and returns when the cluster has them all."""
        role, poll, is_old = self._role, adding.get(), await self._is_waking()
        with self._holding():
            async with self._in_order:
                if poll is not None:
                    await self._make_way()
                elif role.state is not State.OFF:
                    await self._admit(changes, is_old=is_old)
                if role.state is State.OFF:
                    return await submit()
                if poll is not None and not role.is_active:
                    poll.give_up()
                    raise ClaimLost(poll.claim.source)
                tenure = None if role.state is State.CHANGING else role.tenure
                push = _Push(is_added=tenure is not None)
                token = _push.set(push)
                try:
                    result = await submit()
                finally:
                    push.is_over = True
                    _push.reset(token)
                if tenure is None:
                    await self._post(push.changes, is_old=is_old)
                    return result
            if poll is None:
                await self._confirm(tenure, [f"change {described(one)}" for one in push.changes])
            else:
                await self._confirm_poll(tenure, poll)
        return result

    async def _make_way(self, hook: list[Change] | None = None) -> None:
        """Empties the inbox, unless the claim ends first. Only a poll waits for free quota."""
        role = self._role
        while role.tenure is not None and role.is_active:
            try:
                return await self._collect(role.tenure)
            except HoldfastError as error:
                if hook is not None and isinstance(error, LimitReached):
                    raise _refusal(hook, _NO_ROOM, error) from None
            await task.deferLater(self._clock, PAUSE_S)
        return None

    async def _admit(self, changes: list[Change], *, is_old: bool) -> None:
        """Refuses a hook that would overtake an earlier one, or fill the cluster."""
        role, text = self._role, repr(changes)
        # What an heir finds in the inbox is older than anything in its sockets.
        is_heir = role.is_active and role.tenure is not None and role.tenure is not self._emptied_by
        if not is_old or is_heir:
            await self._make_way(changes)
            if role.state is State.PAUSED and self._mail[1] != self._board.get(notices.MAIL):
                raise _refusal(changes, refusals.NOT_ACTIVE)
        if len(text) > PIECE_BYTES and role.site is not None and role.state is not State.PAUSED:
            try:
                if (tenure := role.tenure) is not None:
                    await tenure.checkpoint()
                    await tenure.sweep()
                await self._inbox(role.site).check_room(text)
            except HoldfastError as error:
                raise _refusal(changes, _NO_ROOM, error) from None

    async def _post(self, changes: list[Change], *, is_old: bool) -> None:
        site, now = self._role.site, int(time.time())
        if site is None:
            raise _refusal(changes, "this master is not ready; holdfast status says why")
        if is_old:
            raise _refusal(changes, "this master has stalled, and later changes may be built")
        dated = [{**one, "when_timestamp": one.get("when_timestamp") or now} for one in changes]
        try:
            await self._inbox(site).post(dated)
            await self._board.put(notices.MAIL, id=secrets.token_hex(8))
        except HoldfastError as error:
            raise _refusal(changes, _UNCONFIRMED, error) from None
        if self._role.site is None:
            # The standby may have been turned off meanwhile.
            raise _refusal(changes, _UNCONFIRMED)

    async def _confirm(self, tenure: Tenure, work: list[str]) -> None:
        tenure.unconfirmed += work
        try:
            await tenure.checkpoint()
        except HoldfastError as error:
            if self._role.state is not State.OFF:
                for one in work:
                    note(f"{one} is built only if this master stays the active one: {error}")
                raise Refusal(_UNCONFIRMED) from None

    async def _confirm_poll(self, tenure: Tenure, poll: Poll) -> None:
        """Waits as long as the claims last, because the next poll would add the change again."""
        while self._role.state is not State.OFF:
            with contextlib.suppress(HoldfastError):
                return await tenure.checkpoint()
            await task.deferLater(self._clock, PAUSE_S)
            if not self._role.is_active:
                poll.give_up()
            poll.check()
        return None

    async def _add_buildset(self, add: Call, /, *args: Any, **kwargs: Any) -> Any:
        role, tenure, name = self._role, self._role.tenure, kwargs.get("scheduler")
        scheduler = self._master.scheduler_manager.namedServices.get(name)
        is_triggered = kwargs.get("parent_buildid") and name != "rebuild"
        # An heir repeats these, and a checkpoint would wait for the scheduler that waits for it.
        if role.state is State.OFF or is_triggered or adapter.checkpoints.is_working(scheduler):
            return await add(*args, **kwargs)
        has_user = scheduler is None or isinstance(scheduler, (ForceScheduler, Try_Userpass))
        if tenure is None or (has_user and not role.is_active):
            raise Refusal(refusals.NOT_ACTIVE)
        with self._holding():
            added = await add(*args, **kwargs)
            try:
                await self._confirm(tenure, [f"buildset {added[0]} of {name!r}"])
            except Refusal:
                # An error would end the loop of a site's own scheduler.
                if has_user:
                    raise
        return added

    @contextlib.contextmanager
    def _holding(self) -> Iterator[None]:
        self.in_hand += 1
        try:
            yield
        finally:
            self.in_hand -= 1


def _refusal(changes: list[Change], answer: str, cause: Exception | None = None) -> Refusal:
    """Returns the refusal for the caller. The cause names the nodes, so it goes only to the log."""
    for one in changes:
        note(f"change {described(one)} is refused: {cause or answer}")
    return Refusal(answer)
