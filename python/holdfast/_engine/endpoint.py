"""One address of the cluster, with its connection and its recent failures.

Connecting, including the TLS handshake, is a separate step before a request is handed over. So a
failure there means that nothing was sent. Concurrent callers share one attempt to connect. A broken
connection is dropped, and the next call makes a new one.
"""

from __future__ import annotations

import contextlib
import errno
import os
import selectors
import socket
import sys
import threading
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any, Callable

from holdfast._engine import clock, names, rpc, task
from holdfast._engine.credential import Credential
from holdfast._engine.http2 import Connection
from holdfast._engine.pipeline import Pipeline
from holdfast._engine.task import wait
from holdfast._engine.tls import Tls
from holdfast.errors import AccessDenied

if TYPE_CHECKING:
    from holdfast._engine.loop import Loop

CONNECT_SECONDS = 1.0
"""Time-out of one attempt to connect to a node, and of its wait for a name lookup before that."""
_UNSENT_BYTES_MAX = 64 << 10
"""How much the kernel queues beyond the bytes in flight. By default that is megabytes: a probe
would wait behind them, and a completed send would say nothing about progress."""
_TCP_NOTSENT_LOWAT = 25
"""From ``linux/tcp.h``. A Python that was built with old headers has no name for it."""
_AVOID_FIRST = 1.0
"""How long an endpoint is avoided after its first failure. Doubles with each further failure."""
_AVOID_MAX = 10.0
"""Longest time that an endpoint is avoided, so that a recovered node is soon used again."""
_USER_AGENT = "holdfast-python"
_CLOSED = "the client was closed"
_CONNECTING = errno.EWOULDBLOCK if sys.platform == "win32" else errno.EINPROGRESS
"""What ``connect`` returns if the connection is not open yet."""


class ConnectError(Exception):
    """There is no connection, so nothing was sent."""

    def __init__(self, message: str, denial: AccessDenied | None = None) -> None:
        super().__init__(message)
        self.denial = denial
        """Set if retrying is useless without a different credential."""


class Link:
    """An open connection, with its request headers and the stream that small calls share."""

    def __init__(self, loop: Loop, connection: Connection, authority: str) -> None:
        self.connection = connection
        self.authority = authority
        scheme = "http" if connection.credential is None else "https"
        self.headers = rpc.Headers(authority, _USER_AGENT, scheme)
        self.pipeline = Pipeline(loop, self)

    def note_failure(self, status: rpc.Status) -> None:
        """Retires the connection after a refusal that a new connection might not get."""
        is_outdated = status.code == rpc.PERMISSION_DENIED and self._is_file_changed()
        if is_outdated or status.code == rpc.UNAUTHENTICATED:
            # Closing it would leave the outcomes of other writes on it unknown.
            self.connection.retire()
            self.pipeline.finish()

    def _is_file_changed(self) -> bool:
        used = self.connection.credential
        try:
            return used is not None and Credential.read(used.path) != used
        except AccessDenied:
            return False


class Endpoint:
    """One address of the cluster. Thread-safe.

    Args:
        address: ``host:port``.
        is_learned: learned from a node rather than configured.
        credential: returns the credential for a new connection, or None for plain text.
    """

    def __init__(
        self,
        loop: Loop,
        address: str,
        credential: Callable[[], Credential | None],
        *,
        is_learned: bool,
    ) -> None:
        self.address = address
        self.is_learned = is_learned
        self.fault: str | None = None
        """Why a connection is permanently impossible, or None."""
        self.cluster = ""
        """The cluster that answered here last; empty until one has."""
        self.own_cluster = ""
        """The last cluster that answered here while it was the client's cluster."""
        self.connect_took = 0.0
        """Seconds that the last connection took to make; 0.0 before the first."""
        self.connected_at = 0.0
        """When it was made, by ``clock.monotonic``."""
        self._target: tuple[str, int] = ("", 0)
        try:
            self._target = split(address)
        except ValueError as error:
            self.fault = str(error)
        self._loop = loop
        self._credential = credential
        # Held briefly, never across a wait.
        self._lock = threading.Lock()
        self._link: Link | None = None
        self._connecting: Future[Link] | None = None
        self._closings = 0
        self._failures = 0
        self._avoid_until = 0.0
        self._silence = 0.0  # seconds that calls have waited since its last answer
        self._silence_until = 0.0

    @property
    def link(self) -> Link | None:
        """The open connection, if there is one."""
        link = self._link
        return link if link is not None and link.connection.is_open else None

    @property
    def is_new_name(self) -> bool:
        """Whether the first lookup of its host name has yet to end. Loop thread only."""
        return self.fault is None and names.of(self._target[0]).is_new

    async def await_name(self, seconds: float) -> None:
        """Waits up to ``seconds`` for that lookup."""
        if self.is_new_name:
            await names.of(self._target[0]).refresh(seconds)

    async def connect(self) -> Link:
        """Returns the open connection, connecting first if needed.

        Raises:
            ConnectError: no connection was made within the connect time-out.
        """
        with self._lock:
            link = self.link
            if link is not None:
                return link
            connecting, closings = self._connecting, self._closings
            is_mine = connecting is None
            if connecting is None:
                connecting = self._connecting = Future()
        if is_mine:
            own = task.start(self._connect())
            own.add_done_callback(lambda done: self._note_connected(connecting, done, closings))
        return await wait(task.follow(connecting))

    def mark_good(self) -> None:
        """Records an answer, so the endpoint is no longer avoided."""
        self._failures = 0
        self._avoid_until = 0.0
        self._silence = 0.0

    def note_silence(self, since: float, seconds_max: float) -> None:
        """Records a wait that began at ``since``; marks the endpoint bad at ``seconds_max``.

        Waits add up across calls, because each call may be answered elsewhere before the limit.
        Call this on the loop's thread.
        """
        now = clock.monotonic()
        self._silence += now - max(since, self._silence_until)
        self._silence_until = now
        if self._silence >= seconds_max:
            self._silence = 0.0
            self.mark_bad()

    def mark_bad(self) -> None:
        """Records a failure or time-out, so other endpoints are preferred for a while.

        Failures while the endpoint is already avoided are ignored, because they come from calls
        that began earlier.
        """
        with self._lock:
            now = clock.monotonic()
            if now < self._avoid_until:
                return
            avoid = min(_AVOID_FIRST * 2 ** min(self._failures, 8), _AVOID_MAX)
            self._failures += 1
            self._avoid_until = now + avoid

    @property
    def is_avoided(self) -> bool:
        """Whether other endpoints should be tried first."""
        return clock.monotonic() < self._avoid_until

    def close(self) -> None:
        """Closes the connection, even one still being made, and ends its calls."""
        with self._lock:
            link, self._link = self._link, None
            self._closings += 1
        if link is not None:
            link.connection.close(_CLOSED)

    def _note_connected(self, connecting: Future[Link], done: Future[Link], closings: int) -> None:
        error = done.exception()
        with self._lock:
            self._connecting = None
            is_closed = self._closings != closings
            if error is None:
                self._link = None if is_closed else done.result()
        if error is not None:
            task.fail(connecting, error)
            return
        if is_closed:
            done.result().connection.close(_CLOSED)
        task.settle(connecting, done.result())

    async def _connect(self) -> Link:
        if self.fault is not None:
            raise ConnectError(self.fault)
        host, port = self._target
        try:
            credential = self._credential()
            addresses = await names.of(host).look_up(port, CONNECT_SECONDS)
            attempt = task.start(self._open(addresses, credential))
            return await task.within(CONNECT_SECONDS, attempt)
        except TimeoutError:
            message = f"no connection within {CONNECT_SECONDS:.0f} s"
            raise ConnectError(message) from None
        except AccessDenied as denial:
            raise ConnectError(denial.message, denial) from None
        except OSError as error:
            raise ConnectError(str(error)) from None

    async def _open(self, addresses: names.Addresses, credential: Credential | None) -> Link:
        error = ConnectError(f"{self._target[0]} has no address")
        for family, address in addresses:
            # Leave time for another address if this one does not answer.
            seconds = CONNECT_SECONDS / min(len(addresses), 2)
            tls = None if credential is None else Tls(credential)
            began = clock.monotonic()
            try:
                connection = await task.within(seconds, _dial(self._loop, family, address, tls))
            except TimeoutError:
                error = ConnectError("no answer")
                continue
            except OSError as failure:
                error = ConnectError(failure.strerror or str(failure))
                continue
            self.connected_at = clock.monotonic()
            self.connect_took = self.connected_at - began
            return Link(self._loop, connection, self.address)
        raise error


def split(address: str, default_port: int | None = None) -> tuple[str, int]:
    """Host and port of an address. An IPv6 address is written in brackets, and returned without.

    Raises:
        ValueError: it is not of the form ``host:port``, or ``host`` if there is a default port.
    """
    has_port = default_port is None or ":" in address.rpartition("]")[2]
    host, _, port = (address if has_port else f"{address}:{default_port}").rpartition(":")
    is_bracketed = host.startswith("[") and host.endswith("]")
    if is_bracketed:
        host = host[1:-1]
    is_host = host and not any(c in host for c in ("@/ []" if is_bracketed else "@/ []:"))
    if not (is_host and port.isascii() and port.isdigit() and 0 < int(port) < 65_536):
        raise ValueError(f"{address!r} is not of the form host:port")
    return host, int(port)


def _dial(loop: Loop, family: int, address: Any, tls: Tls | None) -> Future[Connection]:
    """Connects on the loop's thread. Cancelling the future closes the socket.

    Raises:
        OSError: the connection failed.
        AccessDenied: the node is not trusted.
    """
    dialled: Future[Connection] = Future()
    sock = socket.socket(family, socket.SOCK_STREAM)
    connected: list[Connection] = []

    def step(function: Callable[[], None]) -> Callable[..., None]:
        def run(_events: int = 0) -> None:
            try:
                function()
            except Exception as error:
                loop.close(sock)
                task.fail(dialled, error)

        return run

    @step
    def begin() -> None:
        if dialled.cancelled():
            loop.close(sock)
            return
        sock.setblocking(False)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if sys.platform == "linux":
            with contextlib.suppress(OSError):  # Some emulations of Linux lack the option.
                sock.setsockopt(socket.IPPROTO_TCP, _TCP_NOTSENT_LOWAT, _UNSENT_BYTES_MAX)
        code = sock.connect_ex(address)
        if code not in (0, _CONNECTING):
            raise _socket_error(code)
        loop.watch(sock, selectors.EVENT_WRITE, finish)

    @step
    def finish() -> None:
        if code := sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            raise _socket_error(code)
        shake_hands()

    @step
    def shake_hands() -> None:
        is_ready = tls is None or tls.shake_hands(sock)
        if dialled.cancelled():
            loop.close(sock)
        elif not is_ready:
            loop.watch(sock, selectors.EVENT_READ, shake_hands)
        else:
            connection = Connection(loop, sock, tls)
            connected.append(connection)
            task.settle(dialled, connection)
            if dialled.cancelled():
                connection.close("no call is waiting for the connection")

    def give_up() -> None:
        # Once the socket belongs to a connection, `shake_hands` closes it.
        if not connected:
            loop.close(sock)

    dialled.add_done_callback(lambda done: loop.call_soon(give_up) if done.cancelled() else None)
    loop.call_soon(begin)
    return dialled


def _socket_error(code: int) -> OSError:
    if sys.platform == "win32":
        # `os.strerror` does not know the codes of Winsock.
        import ctypes

        return ctypes.WinError(code)
    return OSError(code, os.strerror(code))
