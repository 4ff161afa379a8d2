"""Steers Buildbot's activity poll, with which a scheduler or change source claims itself.

See ``ClusteredBuildbotService`` in ``buildbot/util/service.py``.
"""

from __future__ import annotations

import inspect
from typing import Any

from buildbot.util import poll
from buildbot.util.service import ClusteredBuildbotService
from twisted.internet import defer

from holdfast.buildbot.adapter.parts import Part, Use

_SERVICE = Part("buildbot.util.service:ClusteredBuildbotService")
_POLLER = Part("buildbot.util.poll:Poller")

_SERVICE.uses(Use.ALWAYS, "serviceid")
_SERVICE.sets(Use.ALWAYS, "active")
_POLLER.uses(Use.ALWAYS, "running")

CLAIM = _SERVICE.hook(Use.SHARED, "_claimService()")
"""Buildbot's claim is not fenced."""
RELEASE = _SERVICE.hook(Use.ALWAYS, "_unclaimService()")
"""Buildbot releases the claim of any master, not only its own."""
ACTIVATE = _SERVICE.hook(Use.ALWAYS, "activate()")
"""An activation reads and writes state, so it runs under the claim."""
DEACTIVATE = _SERVICE.hook(Use.ALWAYS, "deactivate()")
"""A deactivation must wait for running work, and may write state."""
START_AGAIN = _SERVICE.hook(Use.SHARED, "startService()")
"""A service that has stopped itself would come back with Buildbot's own claim."""
STOP = _SERVICE.hook(Use.ALWAYS, "stopService()")
"""A service is handed over before it stops."""
RECONFIGURE = _SERVICE.hook(Use.SHARED, "reconfigServiceWithSibling(sibling)")
"""A reconfiguration must not overlap an activation."""
POLL = _POLLER.hook(Use.ALWAYS, "fn")
"""Each poll runs under the claim. Buildbot's timer holds the function, not the service's method."""


def running(manager: Any) -> list[ClusteredBuildbotService]:
    """Returns the running services of a manager that one master claims at a time."""
    return [
        service
        for service in manager
        if isinstance(service, ClusteredBuildbotService) and service.running
    ]


@_SERVICE.uses(Use.ALWAYS, "_stopActivityPolling")
async def rest(service: ClusteredBuildbotService) -> None:
    """Stops Buildbot's activity poll of a service, and waits for any claim in progress."""
    polling = service._stopActivityPolling()
    if polling is not None:
        await polling


@_SERVICE.uses(Use.ALWAYS, "_activityPollCall _startActivityPolling")
def wake(service: ClusteredBuildbotService) -> None:
    """Lets an idle service claim its change source at once."""
    if service.running and not service.active and service._activityPollCall is None:
        service._startActivityPolling()


@_SERVICE.uses(Use.ALWAYS, "_activityPollCall")
def claim_now(service: ClusteredBuildbotService) -> None:
    """Runs Buildbot's activity poll of a service now, instead of up to five minutes later."""
    timer = getattr(service._activityPollCall, "call", None)
    if timer is not None and timer.active():
        timer.reset(0)
    # Without a timer, the service is active, or an activity poll is running.


@Part("buildbot.util.poll").uses(Use.ALWAYS, "_Descriptor")
def polls_of(service: ClusteredBuildbotService) -> list[poll.Poller]:
    """Returns the methods of a service that Buildbot calls regularly, such as ``doPoll``."""
    kind = type(service)
    return [
        getattr(service, name)
        for name in dir(kind)
        if isinstance(inspect.getattr_static(kind, name), poll._Descriptor)
    ]


def poll_now(service: ClusteredBuildbotService) -> None:
    """Makes a poller poll. In a site's other sources, ``force`` may mean anything."""
    has_timer = polls_of(service) or any(isinstance(x, poll.Poller) for x in vars(service).values())
    if has_timer and callable(getattr(service, "force", None)):
        service.force()


@_POLLER.uses(Use.ALWAYS, "_currently_executing _run_complete_deferreds")
async def finish_polls(service: ClusteredBuildbotService) -> None:
    """Waits until no poll of a service is running. Deactivate it before the next reactor turn.

    A GitPoller that is deactivated during a poll stores only the branches that it has reached. It
    then treats the other branches as new and skips their commits (Buildbot 4.3.0).
    """
    for poller in polls_of(service):
        if poller._currently_executing:
            ended: defer.Deferred[None] = defer.Deferred()
            poller._run_complete_deferreds.append(ended)
            await ended


@_POLLER.uses(Use.ALWAYS, "_currently_executing")
def is_executing(poller: poll.Poller) -> bool:
    """Whether a poll is running."""
    return bool(poller._currently_executing)


@_SERVICE.uses(Use.SEPARATE, "_activityPollCall _activityPollDeferred")
async def finish_claim(service: ClusteredBuildbotService) -> None:
    """Waits for the end of the activity poll, which includes the activation."""
    if service._activityPollCall is not None:
        await service._activityPollDeferred


@_SERVICE.uses(Use.SEPARATE, "_activityPollCall _startActivityPolling")
def claim_again(service: ClusteredBuildbotService) -> bool:
    """Runs the activity poll now. Returns False if one is running, which may fail."""
    if service._activityPollCall is None:
        service._startActivityPolling()
    elif service._activityPollCall.call is None:
        return False
    else:
        claim_now(service)
    return True


@_SERVICE.uses(Use.SEPARATE, "_unclaimService")
async def release(service: ClusteredBuildbotService) -> None:
    """Releases the claim of a deactivated service."""
    await defer.maybeDeferred(service._unclaimService)
