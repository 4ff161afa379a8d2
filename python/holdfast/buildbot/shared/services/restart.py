"""Stops and starts a service of ``c['services']`` in a master that keeps running.

Buildbot's IRC bot (4.3.0) expects the process to end after its stop. It takes the closed connection
for a lost one, and reconnects. It also keeps a client for each configuration that it has had, and a
second start would connect them all.
"""

from __future__ import annotations

from typing import Any

from buildbot.reporters.irc import IRC, IrcStatusFactory


async def start(service: Any, parent: Any) -> None:
    """Starts a service that is new, or that :func:`stop` has stopped."""
    kind = type(service)
    name = f"{kind.__module__}.{kind.__name__}"
    service.objectid = await parent.master.db.state.getObjectId(service.name, name)
    # A service subscribes when it is configured, and unsubscribes when it stops.
    service.configured = False
    await service.setServiceParent(parent)


async def stop(service: Any) -> None:
    """Stops a service, and removes it from its parent."""
    spent = _hang_up(service) if isinstance(service, IRC) else []
    await service.disownServiceParent()
    for child in spent:
        service.services.remove(child)


def _hang_up(bot: Any) -> list[Any]:
    """Ends a bot's connections for good; returns the child services that belong to them."""
    spent = []
    for client in bot:
        for factory in getattr(client, "args", ()):
            if isinstance(factory, IrcStatusFactory):
                factory.shutdown()
                # The factory keeps no handle of a reconnection that it has already scheduled.
                factory.startedConnecting = lambda connector: connector.stopConnecting()
                spent += [client, factory.p]
    return [child for child in bot if child in spent]
