"""Closes the web port of a stopping master without losing a hook.

Buildbot closes the port together with all other services, and exits without waiting for requests.
The proxy can send a hook elsewhere only if its connection is refused.
"""

from __future__ import annotations

import contextlib
import socket
from typing import TYPE_CHECKING, Any

from twisted.internet import task, tcp
from twisted.web.http import HTTPChannel

from holdfast.buildbot import adapter
from holdfast.buildbot.core.loops import wait_until
from holdfast.buildbot.core.timers import steady

if TYPE_CHECKING:
    from buildbot.master import BuildMaster

ARRIVAL_S = 0.3
"""How long a request may take to follow its connection, in seconds."""
ANSWER_S = 10.0
"""How long a stop waits for the requests in progress, in seconds."""


async def close(master: BuildMaster) -> None:
    """Refuses new connections, and waits until no ``POST`` is being handled."""
    www, reactor = master.www, master.reactor
    if www.port_service is None:
        return
    for port in reactor.getReaders():
        is_web = isinstance(port, tcp.Port) and port.factory is www.site
        # A socket from systemd stays open for the next start.
        if is_web and not adapter.ports.is_inherited(port):
            _accept_the_rest(port)
    service, www.port_service = www.port_service, None
    service.disownServiceParent()
    await answered(reactor)


async def answered(reactor: Any) -> None:
    """Waits until no ``POST`` is being handled. The port must have stopped accepting."""
    await task.deferLater(steady(reactor), ARRIVAL_S)
    await wait_until(reactor, lambda: not any(map(_is_posting, reactor.getReaders())), ANSWER_S)


def _accept_the_rest(port: Any) -> None:
    """Accepts the waiting connections, which Twisted would reset when it closes the port."""
    port.doRead()
    # Only Linux can end the listening in this way.
    with contextlib.suppress(OSError):
        port.socket.shutdown(socket.SHUT_RD)


def _is_posting(connection: Any) -> bool:
    channel = adapter.ports.http_channel(connection)
    # A request has no method until its body is complete.
    return isinstance(channel, HTTPChannel) and any(
        one.method != b"GET" for one in channel.requests
    )
