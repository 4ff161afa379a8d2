"""The scripted peer of one HTTP/2 connection.

Incoming data goes through h2, so that a test sees events. The peer can send arbitrary frames.
"""

from __future__ import annotations

import contextlib
import socket
import ssl
from collections.abc import Iterable
from concurrent.futures import Future
from dataclasses import dataclass
from typing import TypeVar

from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import Event, SettingsAcknowledged, StreamEnded
from hpack import Encoder
from hyperframe.frame import DataFrame, Frame, HeadersFrame

from tests.support.cluster import wait_until
from tests.support.internals import Connection, Credential, Tls, loop
from tests.support.scale import HANG
from tests.support.tls import CA, TOKEN, server_context

E = TypeVar("E", bound=Event)


class Peer:
    """The server's end; takes one socket of a connected pair."""

    def __init__(self, sock: socket.socket) -> None:
        self._sock = sock
        self._sock.settimeout(HANG)
        self.h2 = H2Connection(H2Configuration(client_side=False, header_encoding="utf-8"))
        self.encoder = Encoder()
        """For frames that the test makes itself."""
        self.seen: list[Event] = []
        """All events received so far."""
        self.h2.initiate_connection()
        self.flush()

    def flush(self) -> None:
        """Sends h2's pending output."""
        self._sock.sendall(self.h2.data_to_send())

    def read(self) -> list[Event]:
        """The next events, at least one."""
        events: list[Event] = []
        while not events:
            data = self._sock.recv(1 << 20)
            assert data, "the connection was closed"
            events = self.h2.receive_data(data)
            self.flush()
        self.seen += events
        return events

    def await_event(self, kind: type[E], count: int = 1, stream_id: int | None = None) -> E:
        """Reads until this many events of a kind have arrived in total; returns the last.

        With ``stream_id``, only that stream's events count.
        """
        while True:
            found = [
                event
                for event in self.seen
                if isinstance(event, kind)
                and (stream_id is None or getattr(event, "stream_id", 0) == stream_id)
            ]
            if len(found) >= count:
                return found[-1]
            self.read()

    def await_requests(self, count: int) -> None:
        """Reads until this many requests are complete."""
        self.await_event(StreamEnded, count)

    def answer(self, stream_id: int, data: bytes = b"") -> None:
        """Sends a well-formed response to a request."""
        self.h2.send_headers(stream_id, [(":status", "200")])
        if data:
            self.h2.send_data(stream_id, data)
        self.h2.send_headers(stream_id, [("grpc-status", "0")], end_stream=True)
        self.flush()

    def send(self, *frames: Frame) -> None:
        """Sends frames, bypassing h2's checks."""
        self.send_bytes(b"".join(frame.serialize() for frame in frames))

    def send_bytes(self, data: bytes) -> None:
        """Sends bytes."""
        self._sock.sendall(data)

    def headers(
        self, stream_id: int, fields: Iterable[tuple[str, str | bytes]], *flags: str
    ) -> HeadersFrame:
        """Returns a headers frame. Send each exactly once, in the order they were created."""
        block = self.encoder.encode(list(fields))
        return HeadersFrame(stream_id, block, flags=["END_HEADERS", *flags])

    def response(self, stream_id: int, data: bytes = b"") -> list[Frame]:
        """Returns the frames of a well-formed response."""
        return [
            self.headers(stream_id, [(":status", "200")]),
            DataFrame(stream_id, data),
            self.headers(stream_id, [("grpc-status", "0")], "END_STREAM"),
        ]

    def await_close(self) -> None:
        """Reads until the client has closed the connection."""
        try:
            while data := self._sock.recv(1 << 20):
                self.seen += self.h2.receive_data(data)
                self.flush()
        except (ConnectionError, ssl.SSLEOFError):
            pass  # The client had not read everything that was sent.

    def close(self) -> None:
        """Closes the connection."""
        self._sock.close()


@dataclass
class Pair:
    """A client connection and its peer."""

    connection: Connection
    socket: socket.socket
    """The connection's socket."""
    peer: Peer

    def close(self) -> None:
        """Closes both ends."""
        self.connection.close("the test is over")
        wait_until(lambda: self.socket.fileno() < 0, "the connection's socket is closed")
        self.peer.close()


def connected(*, is_secured: bool = False) -> Pair:
    """Returns a connection that has completed its handshake."""
    ours, theirs = socket.socketpair()
    ours.setblocking(False)
    tls = Tls(Credential("ci.credential", (), CA, TOKEN)) if is_secured else None
    if tls is not None:
        theirs.setblocking(False)
        theirs = server_context().wrap_socket(
            theirs, server_side=True, do_handshake_on_connect=False
        )
        while not tls.shake_hands(ours):
            with contextlib.suppress(ssl.SSLWantReadError):
                theirs.do_handshake()
    made: Future[Connection] = Future()
    loop.here().call_soon(lambda: made.set_result(Connection(loop.here(), ours, tls)))
    pair = Pair(made.result(HANG), ours, Peer(theirs))
    pair.peer.await_event(SettingsAcknowledged)
    return pair
