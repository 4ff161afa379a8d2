"""The ports for workers, and the web port."""

from __future__ import annotations

from typing import Any

from twisted.application.service import Service
from twisted.internet import tcp
from twisted.python.failure import Failure

from holdfast.buildbot.adapter.parts import Part, Use

_DISPATCHER = Part("buildbot.worker.protocols.manager.base:BaseDispatcher")

Part("buildbot.master:BuildMaster").uses(Use.STANDBY, "pbmanager msgmanager")
Part("buildbot.www.service:WWWService").sets(Use.STANDBY, "port_service")
Part("twisted.spread.pb:Broker").sets(Use.STANDBY, "knownDialects")

_LISTENS_ITSELF = hasattr(_DISPATCHER.find(), "start_listening_port")
"""True in Buildbot 4.3. Later, a child service listens; see :func:`prepare`."""
_DISPATCHER.uses(Use.NEVER if _LISTENS_ITSELF else Use.STANDBY, "_service bound_port")

LISTEN = _DISPATCHER.hook(Use.STANDBY if _LISTENS_ITSELF else Use.NEVER, "start_listening_port()")
"""Only the active master listens for workers."""
GREET = Part("twisted.spread.pb:PBServerFactory").hook(Use.STANDBY, "buildProtocol(addr)")
"""The greeting tells the proxy whether this master is the only one with workers."""
LOG_IN = Part("twisted.cred.portal:Portal").hook(Use.STANDBY, "login(credentials, mind, *)")
"""A stopping master answers a login with an error, which ends the worker's process."""


@Part("twisted.internet.tcp:Port").uses(Use.STANDBY, "_shouldShutdown")
def is_inherited(port: Any) -> bool:
    """Whether another process, such as systemd, has opened a port's socket."""
    return not port._shouldShutdown


@Part("twisted.web.http:_GenericHTTPChannelProtocol").uses(Use.STANDBY, "_channel")
def http_channel(connection: Any) -> Any:
    """Returns the HTTP channel behind one of the reactor's readers, or None."""
    protocol = getattr(connection, "protocol", None)
    return getattr(getattr(protocol, "wrappedProtocol", protocol), "_channel", None)


def prepare(dispatcher: Any) -> None:
    """Gives a new dispatcher the ``port`` and the :data:`LISTEN` that it has in Buildbot 4.3."""
    if _LISTENS_ITSELF:
        return
    service = dispatcher._service
    service.disownServiceParent()
    dispatcher.port = None
    dispatcher.start_listening_port = lambda: _Port(dispatcher, service.endpoint)
    _Listener().setServiceParent(dispatcher)  # type: ignore[no-untyped-call]


def raise_backlog(port: Any, backlog: int) -> None:
    """Lets more connections wait at a port of :data:`LISTEN`, unless the site has set a number."""
    if isinstance(port, _Port):
        port = getattr(port._opening, "result", None)
    if isinstance(port, tcp.Port) and port.backlog == tcp.Port.backlog:
        port.socket.listen(backlog)


class _Listener(Service):
    """Opens and closes its dispatcher's port."""

    parent: Any

    def startService(self) -> None:  # noqa: N802
        super().startService()  # type: ignore[no-untyped-call]
        self.parent.port = self.parent.start_listening_port()

    def stopService(self) -> Any:  # noqa: N802
        super().stopService()  # type: ignore[no-untyped-call]
        port, self.parent.port = self.parent.port, None
        return port.stopListening()


class _Port:
    """Listens on an endpoint. If the endpoint fails synchronously, its error is raised at once."""

    def __init__(self, dispatcher: Any, endpoint: Any) -> None:
        def opened(port: Any) -> Any:
            dispatcher.bound_port = getattr(port.getHost(), "port", None)
            return port

        self._opening = endpoint.listen(dispatcher.serverFactory).addCallback(opened)
        if isinstance(getattr(self._opening, "result", None), Failure):
            failure = self._opening.result
            self._opening.addErrback(lambda _: None)
            failure.raiseException()

    def stopListening(self) -> Any:  # noqa: N802
        return self._opening.addCallback(lambda port: port.stopListening())
