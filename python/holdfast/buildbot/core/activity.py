"""Steers Buildbot's activity poll, with which a scheduler or change source claims itself.

See ``ClusteredBuildbotService`` in ``buildbot/util/service.py``.
"""

from __future__ import annotations

import inspect
from typing import Any

from buildbot.util import poll
from buildbot.util.service import ClusteredBuildbotService
from twisted.internet import defer


def running(manager: Any) -> list[ClusteredBuildbotService]:
    """Returns the running services of a manager that one master claims at a time."""
    return [
        service
        for service in manager
        if isinstance(service, ClusteredBuildbotService) and service.running
    ]


async def rest(service: ClusteredBuildbotService) -> None:
    """Stops Buildbot's activity poll of a service, and waits for any claim in progress."""
    polling = service._stopActivityPolling()
    if polling is not None:
        await polling


def wake(service: ClusteredBuildbotService) -> None:
    """Lets an idle service claim its change source at once."""
    if service.running and not service.active and service._activityPollCall is None:
        service._startActivityPolling()


def claim_now(service: ClusteredBuildbotService) -> None:
    """Runs Buildbot's activity poll of a service now, instead of up to five minutes later."""
    timer = getattr(service._activityPollCall, "call", None)
    if timer is not None and timer.active():
        timer.reset(0)
    # Without a timer, the service is active, or an activity poll is running.


def polls_of(service: ClusteredBuildbotService) -> list[poll.Poller]:
    """Returns the methods of a service that Buildbot calls regularly, such as ``doPoll``."""
    kind = type(service)
    return [
        getattr(service, name)
        for name in dir(kind)
        if isinstance(inspect.getattr_static(kind, name), poll._Descriptor)
    ]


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
