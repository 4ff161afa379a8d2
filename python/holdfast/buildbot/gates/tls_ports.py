"""Ports with TLS beside a master's plain ones, for the proxies of ``holdfast-site``.

With both kinds, the proxies can turn to TLS one at a time. While a plain port is closed, the other
one ends each connection before its handshake, so a proxy can still send the request elsewhere.
"""

from __future__ import annotations

import functools
from pathlib import Path
from typing import Any, Callable

from buildbot import config
from buildbot.util.service import BuildbotService
from OpenSSL import crypto
from twisted.internet import defer, protocol, ssl
from twisted.protocols.tls import TLSMemoryBIOFactory

from holdfast.buildbot.gates import ports
from holdfast.buildbot.gates.services import Ungated


class TlsPorts(Ungated, BuildbotService):
    """Listens from the master's start to its stop. A change of the arguments needs a restart.

    Args:
        certificate: a PEM file with a self-signed certificate and its key. Clients need the same.
        ports: the numbers for ``pb`` and ``www``.
    """

    name = "holdfast-tls-ports"

    def checkConfig(self, certificate: str, ports: dict[str, int]) -> None:  # noqa: N802
        """Reads the certificate."""
        self._numbers = ports
        self._listening: list[Any] = []
        try:
            own = ssl.PrivateCertificate.loadPEM(Path(certificate).read_bytes())  # type: ignore[no-untyped-call]
        except (OSError, crypto.Error) as error:
            config.error(f"Holdfast: cannot load the certificate {certificate}: {error}")
        else:
            self._options = own.options(own)

    def startService(self) -> Any:  # noqa: N802
        """Opens the ports."""
        for name, plain in (("pb", self._for_workers), ("www", self._for_web)):
            factory = _Beside(plain, self._options)
            port = self.master.reactor.listenTCP(self._numbers[name], factory, ports.BACKLOG)
            self._listening.append(port)
        return super().startService()

    def stopService(self) -> defer.Deferred[Any]:  # noqa: N802
        """Closes the ports, and keeps their connections."""
        closing = [defer.maybeDeferred(port.stopListening) for port in self._listening]
        self._listening = []
        return defer.gatherResults([*closing, defer.maybeDeferred(super().stopService)])

    def _for_workers(self) -> Any:
        number = self.master.config.protocols["pb"]["port"]
        return ports.open_factory(self.master.pbmanager, number)

    def _for_web(self) -> Any:
        www = self.master.www
        return www.site if www.port_service is not None and www.port_service.running else None


class _Beside(protocol.ServerFactory):
    """``plain`` returns the factory of the plain port, or None while that is closed."""

    def __init__(self, plain: Callable[[], Any], options: Any) -> None:
        self._plain = plain
        self._secured = functools.cache(functools.partial(TLSMemoryBIOFactory, options, False))

    def buildProtocol(self, addr: Any) -> Any:  # noqa: N802
        factory = self._plain()
        return None if factory is None else self._secured(factory).buildProtocol(addr)
