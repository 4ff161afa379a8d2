"""Stops and starts a service of ``c['services']`` in a master that keeps running.

Buildbot's IRC bot (4.3.0) expects the process to end after its stop. It takes the closed connection
for a lost one, and reconnects. It also keeps a client for each configuration that it has had, and a
second start would connect them all. The cancellers of builds never mark themselves as stopped, and
``StatsService`` registers its back ends again at each start.
"""

from __future__ import annotations

from typing import Any

from buildbot.reporters.irc import IRC, IrcStatusFactory
from buildbot.statistics.stats_service import StatsService
from buildbot.util.service import AsyncMultiService

from holdfast.buildbot import adapter
from holdfast.buildbot.adapter.patches import Patches


async def start(service: Any, parent: Any) -> None:
    """Starts a service that is new, or that :func:`stop` has stopped."""
    kind = type(service)
    name = f"{kind.__module__}.{kind.__name__}"
    service.objectid = await parent.master.db.state.getObjectId(service.name, name)
    # A service subscribes when it is configured, and unsubscribes when it stops.
    service.configured = False
    try:
        await service.setServiceParent(parent)
    except Exception:
        forget_unless_started(service, parent)
        raise


def forget_unless_started(service: Any, parent: Any) -> None:
    """Removes a service whose start has failed.

    Otherwise its parent would fail to stop it, and no reconfiguration would start it.
    """
    if not service.running and parent.namedServices.get(service.name) is service:
        del parent.namedServices[service.name]
        parent.services.remove(service)
        service.parent = None


async def stop(service: Any) -> None:
    """Stops a service, and removes it from its parent."""
    spent = _hang_up(service) if isinstance(service, IRC) else []
    await service.disownServiceParent()
    if service.running:
        await AsyncMultiService.stopService(service)
    for child in spent:
        service.services.remove(child)
    for storage in service.registeredStorageServices if isinstance(service, StatsService) else ():
        for capture in storage.captures:
            capture.parent_svcs.clear()


def _hang_up(bot: Any) -> list[Any]:
    """Ends a bot's connections permanently; returns the child services that belong to them."""
    spent = []
    for client in bot:
        for factory in getattr(client, "args", ()):
            if isinstance(factory, IrcStatusFactory):
                factory.shutdown()
                Patches().set(factory, adapter.services.IRC_CONNECTING, _stop_connecting)
                spent += [client, factory.p]
    return [child for child in bot if child in spent]


def _stop_connecting(connector: Any) -> None:
    connector.stopConnecting()
