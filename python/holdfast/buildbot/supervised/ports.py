"""Listens on the supervisor's sockets, and accepts connections only while this master is active."""

from __future__ import annotations

import errno
import os
import select
import socket
import weakref
from typing import TYPE_CHECKING, Any, Callable

from twisted.internet import task, tcp, unix
from twisted.internet.error import CannotListenError
from twisted.web.http import HTTPChannel

from holdfast.buildbot import adapter
from holdfast.buildbot.core.timers import steady
from holdfast.buildbot.supervisor import sockets

if TYPE_CHECKING:
    from holdfast.buildbot.adapter.patches import Patches
    from holdfast.buildbot.supervised.connection import Connection

Call = Callable[..., Any]

LAST_REQUEST_S = 0.2
"""How long a kept connection may bring another request, whose answer then closes it, in seconds.
Closing a busy connection at any other moment could lose a request.
"""


class Ports:
    """All listening ports of this process."""

    def __init__(self, reactor: Any, patches: Patches, connection: Connection) -> None:
        self._reactor = reactor
        self._patches = patches
        self._connection = connection
        self._names: dict[Any, str | None] = {}
        """The ports, with the names of their borrowed sockets."""
        self._channels: weakref.WeakSet[Any] = weakref.WeakSet()
        self._is_accepting = False
        patches.wrap(tcp.Port, adapter.supervised.LISTEN_TCP, self._listen_tcp)
        patches.wrap(unix.Port, adapter.supervised.LISTEN_UNIX, self._listen_unix)
        patches.wrap(unix.Port, adapter.supervised.CLOSE_UNIX, self._close_unix)
        patches.wrap(HTTPChannel, adapter.supervised.KEEP_ALIVE, self._keep_alive)

    def in_use(self) -> list[str]:
        """Returns the names of the borrowed sockets that are open."""
        self._names = {port: name for port, name in self._names.items() if _is_open(port)}
        return sorted(filter(None, self._names.values()))

    def accept(self, is_accepting: bool) -> None:
        """Begins or ends accepting connections."""
        if is_accepting == self._is_accepting:
            return
        self._is_accepting = is_accepting
        for port in filter(_is_open, self._names):
            port.startReading() if is_accepting else port.stopReading()
        if not is_accepting:
            task.deferLater(steady(self._reactor), LAST_REQUEST_S, self._close_kept_connections)

    def renew(self) -> None:
        """Exchanges the Unix sockets for those that the supervisor has now."""
        for port, name in list(self._names.items()):
            if name and isinstance(port, unix.Port) and _is_open(port):
                self._exchange(port, self._connection.borrow(name, port.mode, self.in_use()))

    def _exchange(self, port: Any, lent: socket.socket) -> None:
        port.stopReading()
        with lent:
            os.dup2(lent.fileno(), port.fileno(), inheritable=False)
        if self._is_accepting:
            port.startReading()

    def _listen_tcp(self, listen: Call, port: Any) -> None:
        if adapter.supervised.has_socket(port):
            self._start(listen, port, None)
        elif port.port:
            name = sockets.name_of(port.addressFamily, port.interface, port.port)
            self._borrow(port, name, 0, port.interface, port.port)
            self._start(listen, port, name)
        else:
            # Only this master knows the port that the system chooses.
            listen(port)

    def _listen_unix(self, listen: Call, port: Any) -> None:
        name = None
        if not adapter.supervised.has_socket(port):
            path = os.fsdecode(adapter.supervised.path_of(port))
            name = sockets.name_of(socket.AF_UNIX, path)
            self._borrow(port, name, port.mode, None, path)
        port.wantPID, port.backlog = False, sockets.BACKLOG
        self._start(listen, port, name)

    def _close_unix(self, _close: Call, port: Any, reason: Any) -> None:
        tcp.Port.connectionLost(port, reason)  # type: ignore[no-untyped-call]

    def _borrow(self, port: Any, name: str, mode: int, interface: str | None, where: Any) -> None:
        try:
            if name in (needed := self.in_use()):
                raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
            adapter.supervised.give_socket(port, self._connection.borrow(name, mode, needed))
        except OSError as error:
            raise CannotListenError(interface, where, error) from None  # type: ignore[no-untyped-call]

    def _start(self, listen: Call, port: Any, name: str | None) -> None:
        listen(port)
        self._names[port] = name
        self._connection.tell(ports=self.in_use())
        if not self._is_accepting:
            port.stopReading()

    def _keep_alive(self, check: Call, channel: Any, request: Any, version: bytes) -> bool:
        if self._is_accepting:
            self._channels.add(channel)
            return bool(check(channel, request, version))
        request.setHeader(b"Connection", b"close")
        return False

    def _close_kept_connections(self) -> None:
        for channel in () if self._is_accepting else list(self._channels):
            self._channels.discard(channel)
            if not channel.requests:
                if _is_silent(channel.transport):
                    channel.loseConnection()
            # A websocket has taken its connection away.
            elif channel.transport is not None:
                channel.requests[-1].setHeader(b"Connection", b"close")
                channel.persistent = False


def _is_open(port: Any) -> bool:
    return bool(port.connected and not port.disconnecting)


def _is_silent(transport: Any) -> bool:
    """Whether a connection is open, and no request is waiting to be read."""
    # TLS wraps the connection.
    connection = getattr(transport, "transport", transport)
    if not getattr(connection, "connected", False):
        return False
    waiting = select.poll()
    waiting.register(connection.fileno(), select.POLLIN)
    return not waiting.poll(0)
