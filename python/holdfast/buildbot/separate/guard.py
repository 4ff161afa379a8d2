"""Guards a change source, so that it is active only while this master owns it.

Buildbot claims a change source once and never checks the claim again (see
``ClusteredBuildbotService`` in ``buildbot/util/service.py``). A guard adds the following:

- Each poll starts by checking the claim, and runs in a context that identifies the poll.
- When the claim is lost, the change source is deactivated and claims again, as it does at startup.
- When the claim is granted, the timer of Buildbot's activity poll fires at once, and the change
  source polls at once. The guard never calls the activity poll itself, because two concurrent calls
  would activate the change source twice.
- When Buildbot stops the change source, the claim is released, or the master leaves the queue.
- When a poll cannot add a change or exceeds ``poll_limit``, the claim is given up. The master
  claims again after the poll has ended and a pause has passed, so it carries on if no other master
  takes over.
- A poller that keeps failing is given up too, if another master waits for it. So is one whose poll
  is overdue without ``poll_limit``, or while it waits for a scheduler. All masters may be that
  slow, so the next poll gets twice the time.
- Where sources move only with the active master's role, a failing poller stays, and an overdue poll
  is cancelled.
- A hung poll is cancelled after ten times ``poll_limit``, or when it is overdue and keeps the
  change source from stopping.

Everything runs on the reactor's thread.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Any, Callable, Protocol

from buildbot.changes.base import ReconfigurablePollingChangeSource
from buildbot.changes.gerritchangesource import GerritChangeSource
from twisted.internet import defer, task

from holdfast.buildbot import adapter
from holdfast.buildbot.adapter.activity import claim_now, polls_of
from holdfast.buildbot.adapter.patches import Patches
from holdfast.buildbot.core.claim import ClaimLost
from holdfast.buildbot.core.cluster import RETRY_S, is_final
from holdfast.buildbot.core.loops import spawn
from holdfast.buildbot.core.notes import note, note_failure
from holdfast.buildbot.core.outage import PAUSE_S, cause_of, is_our_outage
from holdfast.buildbot.core.timers import steady
from holdfast.buildbot.polling.pollers import poller_of
from holdfast.buildbot.polling.running_poll import LIMITS_MAX, RunningPoll
from holdfast.buildbot.separate.poll import Poll, current, finder, run_in, run_with
from holdfast.errors import HoldfastError

if TYPE_CHECKING:
    from buildbot.util.service import ClusteredBuildbotService

    from holdfast.buildbot.core.claim import Claim
    from holdfast.buildbot.polling.poll_times import PollTimes
    from holdfast.buildbot.separate.marks import Marks
    from holdfast.buildbot.separate.owned_state import OwnedState

PAUSE_MAX_S = 60.0
"""The pause before the next claim doubles with each failed poll, up to this many seconds."""


class Layout(Protocol):
    """What a guard, and the code that adds changes, ask of ``Separate``."""

    @property
    def has_role(self) -> bool:
        """Whether the change sources move only together with the role of the active master."""

    @property
    def is_leaving(self) -> bool:
        """Whether the master is stopping, and leaves new changes to the others."""

    async def has_waiters(self, claim: Claim) -> bool:
        """Whether another master is known to wait for a change source."""

    async def may_poll(self, source: str) -> bool:
        """Whether the claim still has the right name. Raises ``HoldfastError``."""


class Guard:
    """Guards one change source, until :meth:`remove`.

    Args:
        service: the change source.
        claim_of: returns its live claim, or None; reads the clock.
        withdraw: called when Buildbot has stopped the service, to release the claim.
        give_up: releases the claim, or leaves the queue, while the service runs.
        times: times the polls.
        marks: the marks of the changes that its polls have added.
        state: writes the state that a poll has stored, when the poll has ended.
        layout: says whether the change source may move.
    """

    def __init__(
        self,
        service: ClusteredBuildbotService,
        claim_of: Callable[[], Claim | None],
        withdraw: Callable[[], defer.Deferred[None]],
        give_up: Callable[[], None],
        times: PollTimes,
        marks: Marks,
        state: OwnedState,
        layout: Layout,
    ) -> None:
        self.service = service
        self._claim_of = claim_of
        self._withdraw = withdraw
        self._give_up = give_up
        self._times = times
        self._marks = marks
        self._state = state
        self._layout = layout
        self._poller = poller_of(service)
        self._poller.on_poll = self._polled
        self._limits = 1
        """For how many times the limit a poll may keep the source from a master that waits."""
        self._is_pushed = False
        self._is_resting = False
        self._is_stopping = False
        """Whether Buildbot is stopping the change source, which may still store its state."""
        self._stepping_down: defer.Deferred[None] | None = None
        self._patches = Patches()
        self._running: set[RunningPoll] = set()
        self._pause = 0.0
        """The pause before the next claim, in seconds; 0 unless the last poll has failed."""
        self._claim_timer: Any = None
        self._install()

    @property
    def is_idle(self) -> bool:
        """Whether the change source is inactive, and is not being deactivated."""
        return not (self.service.active or self._is_stopping) and self._stepping_down is None

    @property
    def is_poller(self) -> bool:
        """Whether the change source only polls. Any other source may listen."""
        return isinstance(self.service, ReconfigurablePollingChangeSource)

    async def is_awaited(self) -> bool:
        """Whether this master owns the source, and another master is known to wait for it."""
        claim = self._claim_of()
        return claim is not None and await self._layout.has_waiters(claim) and claim.is_live()

    def push(self) -> None:
        """Lets Buildbot's activity poll run now, because the claim was granted."""
        self._is_pushed = True
        claim_now(self.service)

    def claim_later(self, seconds: float) -> None:
        """Schedules another claim after a pause. Buildbot would wait five minutes."""
        self._cancel_claim()
        self._claim_timer = steady(self.service.master.reactor).callLater(
            seconds, self._claim_again
        )

    def step_down(self) -> defer.Deferred[None]:
        """Deactivates the change source, which then claims again.

        Fires when the change source is inactive.
        """
        done: defer.Deferred[None] = defer.Deferred()
        if self._stepping_down is None and self.service.active:
            self._stepping_down = defer.Deferred.fromCoroutine(self._deactivate())
            note_failure(self._stepping_down, f"{self.service.name!r} steps down")
            self._stepping_down.addCallback(self._stepped_down)
        if self._stepping_down is None:
            done.callback(None)
        else:
            self._stepping_down.chainDeferred(done)
        return done

    def move(self) -> None:
        """Gives up the claim or the place in its queue, and claims again at once."""
        self._give_up()
        if self.is_idle:
            self.claim_later(0)
        else:
            self.step_down()

    def rest(self) -> defer.Deferred[None]:
        """Deactivates the change source, which does not claim again by itself."""
        self._wind_down()
        return self.step_down()

    def remove(self) -> None:
        """Restores the service."""
        self._cancel_claim()
        self._patches.undo()
        self._poller.remove()

    def _install(self) -> None:
        service, patches = self.service, self._patches
        for poller in polls_of(service):
            patches.set(poller, adapter.activity.POLL, self._guarded(poller))
        patches.wrap(service, adapter.activity.ACTIVATE, self._activated)
        patches.wrap(service, adapter.activity.STOP, self._stopped)
        if isinstance(service, GerritChangeSource):
            # Its events come from a process, outside the context of the activation.
            patches.wrap(service, adapter.pollers.GERRIT_EVENT, self._event)

    def _event(self, receive: Callable[[Any], Any], event: Any) -> Any:
        return run_with({finder: self.service.name}, receive, event)

    def _guarded(self, poller: Any) -> Callable[[Any], Any]:
        function = poller.fn

        async def poll(instance: Any) -> None:
            claim = self._claim_of()
            if claim is None:
                return
            try:
                if not await self._layout.may_poll(claim.source):
                    return
                await self._marks.load(claim)
            except HoldfastError as error:
                note(f"{self.service.name!r} does not poll: {error}")
                return
            if not claim.is_live() or (self.is_poller and self._layout.is_leaving):
                return
            await self._timed(Poll(claim, self._marks, poller), function, instance)

        return lambda instance: defer.Deferred.fromCoroutine(poll(instance))

    async def _timed(self, poll: Poll, function: Callable[[Any], Any], instance: Any) -> None:
        running = RunningPoll(self.service, poll.give_up)
        patience = self._limits * self._times.limit

        async def run() -> str | None:
            self._poller.take_failure()
            await self._run(poll, running.start, function, instance)
            if poll.is_broken:
                # The poll does not count as finished.
                raise ClaimLost(poll.claim.source)
            self._pause, self._limits = 0.0, 1
            failure = self._poller.take_failure()
            if failure is None or poll.found or poll.held:
                await self._marks.settle(poll)
            return failure

        def overdue() -> None:
            poll.is_broken = True
            if self._layout.has_role:
                running.cancel_after(0)
                return
            if not self._is_resting:
                running.cancel_after(LIMITS_MAX * patience)
            self._hand_over()

        def at_limit() -> None:
            if not poll.is_delivering:
                overdue()

        async def give_way() -> None:
            clock = steady(self.service.master.reactor)
            await task.deferLater(clock, patience)
            while self._layout.has_role or not await self.is_awaited():
                await task.deferLater(clock, min(patience, PAUSE_MAX_S))
            note(f"{self.service.name!r} is given up, because its poll is overdue")
            overdue()
            self._limits *= 2

        self._running.add(running)
        if self._is_resting:
            running.cancel_after(self._times.limit)
        giving_way = spawn(give_way(), "timing a poll")
        try:
            with contextlib.suppress(ClaimLost):
                await self._times.timed(self.service, run, at_limit)
        finally:
            giving_way.cancel()
            self._running.discard(running)
            running.end()
            await self._move_if_failing()

    def _polled(self, failure: str | None) -> None:
        self._times.ended(self.service, failure)
        spawn(self._move_if_failing(), f"giving up {self.service.name!r}")

    async def _move_if_failing(self) -> None:
        may_move = not self._layout.has_role and self._times.should_move(self.service)
        if may_move and await self.is_awaited():
            self._times.moving(self.service)
            self._hand_over()

    async def _activated(self, activate: Callable[[], Any]) -> None:
        claim = self._claim_of()
        if claim is not None:
            poll = Poll(claim, self._marks)
            try:
                # Only the owner may store state, even during activation.
                await self._run(poll, self._activate, activate)
            except HoldfastError as error:
                if is_final(error) and not isinstance(error, ClaimLost):
                    raise
                # Buildbot would leave it partially active.
                note(f"{self.service.name!r} is not activated yet: {error}")
                self.step_down()
                return
            if poll.is_broken:
                return
            if polls_of(self.service):
                self._times.activated(self.service)
            else:
                self._pause = 0.0
            if poll.found:
                await self._marks.settle(poll)
        if self._is_pushed:
            adapter.activity.poll_now(self.service)
        self._is_pushed = False

    async def _activate(self, activate: Callable[[], Any]) -> None:
        await self._poller.activating()
        await activate()

    async def _run(self, poll: Poll, function: Callable[..., Any], *args: Any) -> None:
        """Runs a poll, and then writes the state that it has stored."""
        try:
            await run_in(current, poll, function, *args)
            if not poll.is_broken:
                await run_in(current, poll, self._poller.polled)
            if not poll.is_broken:
                poll.is_over = True
                await run_in(current, poll, self._state.store_held, poll)
        except ClaimLost:
            poll.is_broken = True
        except Exception as error:
            if is_our_outage(error):
                poll.fail(f"the database has failed: {cause_of(error)}")
            elif not poll.is_broken:
                if not (poll.is_over or isinstance(error, (HoldfastError, defer.CancelledError))):
                    # The site's code has failed. As on stock, the state that it has set stays.
                    poll.is_over = True
                    await run_in(current, poll, self._state.store_held, poll)
                raise
            elif not isinstance(error, defer.CancelledError):
                note_failure(defer.fail(error), f"polling {self.service.name!r}")
        # A broken poller remembers changes that were not added. Reactivating it reloads its state.
        if poll.failure is not None:
            note(f"{self.service.name!r} is given up, and its poll is repeated: {poll.failure}")
            self._hand_over()
        elif poll.is_broken:
            self.step_down()

    def _hand_over(self) -> None:
        """Gives up the claim at once; the change source claims again after a pause."""
        self._pause = min(max(PAUSE_S, 2 * self._pause), PAUSE_MAX_S)
        self._give_up()
        self.step_down()

    def _wind_down(self) -> None:
        """Stops claiming, and limits how long a poll can delay the deactivation."""
        self._is_resting = True
        for running in self._running:
            running.cancel_after(self._times.limit)

    async def _stopped(self, stop: Callable[[], Any]) -> None:
        self._is_stopping = True
        self._wind_down()
        if self._stepping_down is not None:
            await self.step_down()
        try:
            await stop()
        finally:
            await self._withdraw()

    async def _deactivate(self) -> None:
        service = self.service
        # A service that is being activated can only be stopped afterwards.
        await adapter.activity.finish_claim(service)
        if service.active:
            service.active = False
            # State that it stores now is refused if the claim is lost.
            with contextlib.suppress(ClaimLost):
                await defer.maybeDeferred(service.deactivate)

    def _stepped_down(self, _result: Any) -> None:
        self._stepping_down = None
        self._marks.forget()
        if self._pause:
            self.claim_later(self._pause)
        else:
            self._claim_again()

    def _claim_again(self) -> None:
        service = self.service
        if self._is_resting or not service.running or not self.is_idle:
            return
        if not adapter.activity.claim_again(service):
            self.claim_later(RETRY_S)

    def _cancel_claim(self) -> None:
        if self._claim_timer is not None and self._claim_timer.active():
            self._claim_timer.cancel()
