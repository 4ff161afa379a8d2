"""The ports for workers, and the web port."""

from __future__ import annotations

from typing import Any

from holdfast.buildbot.adapter.parts import Part, Use

_DISPATCHER = Part("buildbot.worker.protocols.manager.base:BaseDispatcher")

Part("buildbot.master:BuildMaster").uses(Use.STANDBY, "pbmanager msgmanager")
Part("buildbot.www.service:WWWService").uses(Use.STANDBY, "port_service")

LISTEN = _DISPATCHER.hook(Use.STANDBY, "start_listening_port()")
"""Only the active master listens for workers."""
GREET = Part("twisted.spread.pb:PBServerFactory").hook(Use.STANDBY, "buildProtocol(addr)")
"""The greeting tells the proxy whether this master is the only one with workers."""


@Part("twisted.internet.tcp:Port").uses(Use.STANDBY, "_shouldShutdown")
def is_inherited(port: Any) -> bool:
    """Whether another process, such as systemd, has opened a port's socket."""
    return not port._shouldShutdown


@Part("twisted.web.http:_GenericHTTPChannelProtocol").uses(Use.STANDBY, "_channel")
def http_channel(connection: Any) -> Any:
    """Returns the HTTP channel behind one of the reactor's readers, or None."""
    protocol = getattr(connection, "protocol", None)
    return getattr(getattr(protocol, "wrappedProtocol", protocol), "_channel", None)
