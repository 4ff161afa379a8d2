"""Guards a change source, so that it is active only while this master owns it.

Buildbot claims a change source once and never checks the claim again (see
``ClusteredBuildbotService`` in ``buildbot/util/service.py``). A guard adds this:

- Each poll starts with a check of the claim, and runs in a context that names it.
- When the claim is lost, the change source is deactivated and claims again, as after a start.
- When the claim is granted, the timer of Buildbot's activity poll fires at once, and the change
  source polls at once. The guard never calls the activity poll itself, because two at a time would
  activate the change source twice.
- When Buildbot stops the change source, the claim is released, or the master leaves the queue.

Everything runs on the reactor's thread.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Any, Callable

from twisted.internet import defer

from holdfast.buildbot.activity import claim_now, polls_of
from holdfast.buildbot.claim import ClaimLost, Poll, current, run_in
from holdfast.buildbot.cluster import is_final
from holdfast.buildbot.notes import note, note_failure
from holdfast.buildbot.pollers import poller_of
from holdfast.errors import HoldfastError

if TYPE_CHECKING:
    from buildbot.util.service import ClusteredBuildbotService

    from holdfast.buildbot.claim import Claim
    from holdfast.buildbot.marks import Marks
    from holdfast.buildbot.owned_state import OwnedState


class Guard:
    """Guards one change source, until :meth:`remove`.

    Args:
        service: the change source.
        claim_of: returns its live claim, or None; reads the clock.
        withdraw: called when Buildbot has stopped the service, to release the claim.
        marks: the marks of the changes that its polls have added.
        state: writes the state that a poll has stored, when the poll has ended.
    """

    def __init__(
        self,
        service: ClusteredBuildbotService,
        claim_of: Callable[[], Claim | None],
        withdraw: Callable[[], defer.Deferred[None]],
        marks: Marks,
        state: OwnedState,
    ) -> None:
        self.service = service
        self._claim_of = claim_of
        self._withdraw = withdraw
        self._marks = marks
        self._state = state
        self._poller = poller_of(service)
        self._is_pushed = False
        self._is_resting = False
        self._stepping_down: defer.Deferred[None] | None = None
        self._pollers: list[tuple[Any, Callable[[Any], Any]]] = []
        self._install()

    @property
    def is_idle(self) -> bool:
        """Whether the change source is inactive."""
        return not self.service.active and self._stepping_down is None

    def push(self) -> None:
        """Lets Buildbot's activity poll run now, because the claim was granted."""
        self._is_pushed = True
        claim_now(self.service)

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

    def rest(self) -> defer.Deferred[None]:
        """Deactivates the change source, which does not claim again by itself."""
        self._is_resting = True
        return self.step_down()

    def remove(self) -> None:
        """Restores the service."""
        for poller, function in self._pollers:
            poller.fn = function
        self._pollers = []
        self._poller.remove()
        del self.service.activate
        del self.service.stopService

    def _install(self) -> None:
        service = self.service
        for poller in polls_of(service):
            self._pollers.append((poller, poller.fn))
            poller.fn = self._guarded(poller)
        service.activate = self._activated(service.activate)
        service.stopService = self._stopped(service.stopService)

    def _guarded(self, poller: Any) -> Callable[[Any], Any]:
        function = poller.fn

        async def poll(instance: Any) -> None:
            claim = self._claim_of()
            if claim is None:
                return
            try:
                await self._marks.load(claim)
            except HoldfastError as error:
                note(f"{self.service.name!r} does not poll: {error}")
                return
            if not claim.is_live():
                return
            await self._run(Poll(claim, self._marks, poller), function, instance)

        return lambda instance: defer.Deferred.fromCoroutine(poll(instance))

    def _activated(self, activate: Callable[[], Any]) -> Callable[[], Any]:
        async def activated() -> None:
            claim = self._claim_of()
            if claim is not None:
                try:
                    # Only the owner may store state, also when it starts.
                    await self._run(Poll(claim, self._marks), self._activate, activate)
                except HoldfastError as error:
                    if is_final(error) and not isinstance(error, ClaimLost):
                        raise
                    # Buildbot would leave it partially active.
                    note(f"{self.service.name!r} is not activated yet: {error}")
                    self.step_down()
                    return
            if self._is_pushed and hasattr(self.service, "force"):
                self.service.force()
            self._is_pushed = False

        return lambda: defer.Deferred.fromCoroutine(activated())

    async def _activate(self, activate: Callable[[], Any]) -> None:
        await self._poller.activating()
        await defer.maybeDeferred(activate)

    async def _run(self, poll: Poll, function: Callable[..., Any], *args: Any) -> None:
        """Runs a poll, and then writes the state that it has stored."""
        await run_in(current, poll, function, *args)
        try:
            if not poll.is_broken:
                await run_in(current, poll, self._poller.polled)
                poll.is_over = True
                await run_in(current, poll, self._state.store_held, poll)
        except ClaimLost:
            poll.is_broken = True
        if poll.is_broken:
            # The poller remembers changes that were refused. It reads its state again when it is
            # activated again.
            self.step_down()
        else:
            await self._marks.settle(poll)

    def _stopped(self, stop: Callable[[], Any]) -> Callable[[], Any]:
        async def stopped() -> None:
            if self._stepping_down is not None:
                await self.step_down()
            try:
                await defer.maybeDeferred(stop)
            finally:
                await self._withdraw()

        return lambda: defer.Deferred.fromCoroutine(stopped())

    async def _deactivate(self) -> None:
        service = self.service
        if service._activityPollCall is not None:
            # It is still being activated, and can be stopped after that.
            await service._activityPollDeferred
        if service.active:
            service.active = False
            # State that it stores now is refused if the claim is lost.
            with contextlib.suppress(ClaimLost):
                await defer.maybeDeferred(service.deactivate)

    def _stepped_down(self, _result: Any) -> None:
        self._stepping_down = None
        service = self.service
        if service.running and not self._is_resting and service._activityPollCall is None:
            service._startActivityPolling()
