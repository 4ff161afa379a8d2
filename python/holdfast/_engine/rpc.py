"""gRPC calls on an HTTP/2 connection (the protocol: "gRPC over HTTP2" in grpc's documentation).

Invariants:
- A status says *not sent* only if the request certainly never reached the node's code: nothing was
  written, or HTTP/2 says that the stream was not processed.
- A truncated response is a fault, never an empty response.
"""

from __future__ import annotations

import base64
import binascii
import struct
import threading
import urllib.parse
from collections import deque
from concurrent.futures import Future
from typing import TYPE_CHECKING

from hpack import HeaderTuple

from holdfast._engine import task
from holdfast._engine.promise import Promise

if TYPE_CHECKING:
    from holdfast._engine.http2 import Connection, Fault, Stream

OK, CANCELLED, UNKNOWN, INVALID_ARGUMENT, DEADLINE_EXCEEDED, NOT_FOUND = 0, 1, 2, 3, 4, 5
RESOURCE_EXHAUSTED, FAILED_PRECONDITION, ABORTED = 8, 9, 10
UNIMPLEMENTED, INTERNAL, UNAVAILABLE = 12, 13, 14
PERMISSION_DENIED, UNAUTHENTICATED = 7, 16

MESSAGE_BYTES_MAX = 260 << 20
"""Largest accepted message, in bytes. One read returns at most 256 values of 1 MiB, plus their
names."""
_CLUSTER = "holdfast-cluster"
"""The metadata key that names a call's cluster. Any other cluster refuses the call."""
_LEVEL = "holdfast-level"
"""The metadata key that names the feature level that a call needs."""
_CLOSED = "the connection has just been closed"
_PREFIX = struct.Struct(">BI")
_TIMEOUT_MS_MAX = 99_999_999
"""Longest time-out that the header can hold, in milliseconds: eight digits."""


class Status(Exception):
    """The status of a call that was not carried out.

    Args:
        code: the gRPC status code.
        message: human-readable text.
        details: encoded ``google.rpc.Status``; set only if the status came from a node.
        is_sent: False if the call certainly never reached a node's code.
        bug: the exception in the client that broke the connection.
    """

    def __init__(
        self,
        code: int,
        message: str,
        details: bytes | None = None,
        *,
        is_sent: bool = True,
        bug: Exception | None = None,
    ) -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.details = details
        self.is_sent = is_sent
        self.bug = bug


class Headers:
    """Builds and caches the request headers of one connection."""

    def __init__(self, authority: str, user_agent: str, scheme: str = "http") -> None:
        self._before = [_field(":method", "POST"), _field(":scheme", scheme)]
        self._behind = [
            _field(":authority", authority),
            _field("te", "trailers"),
            _field("content-type", "application/grpc"),
            _field("user-agent", user_agent),
        ]
        self._blocks: dict[tuple[str, str], list[HeaderTuple]] = {}

    def block(
        self, path: str, seconds: float | None, cluster: str = "", level: int = 0
    ) -> list[HeaderTuple]:
        """Returns the headers of a call.

        Args:
            path: the call's path.
            seconds: the time-out; None for no limit.
            cluster: the only cluster that may serve it; empty for any.
            level: the feature level that it needs; 0 for any.
        """
        block = self._blocks.get((path, cluster))
        if block is None:
            block = [*self._before, _field(":path", path), *self._behind]
            if cluster:
                block.append(_field(_CLUSTER, cluster))
            self._blocks[path, cluster] = block
        if level:
            block = [*block, _field(_LEVEL, str(level))]
        if seconds is None:
            return block
        timeout_ms = min(max(int(seconds * 1000), 1), _TIMEOUT_MS_MAX)
        return [*block, HeaderTuple(b"grpc-timeout", b"%dm" % timeout_ms)]


def _field(name: str, value: str) -> HeaderTuple:
    return HeaderTuple(name.encode(), value.encode())


def enveloped(message: bytes) -> bytes:
    """Frames a message for a stream: uncompressed, with a length prefix."""
    return _PREFIX.pack(0, len(message)) + message


def _unbase64(text: str) -> bytes | None:
    """Decodes a binary header, with or without padding. None if it is empty or invalid."""
    try:
        return base64.b64decode(text + "=" * (-len(text) % 4)) if text else None
    except binascii.Error:
        return None


class Incoming:
    """The part of a response received so far."""

    def __init__(self) -> None:
        self._http_status = ""
        self._trailers: dict[str, str] = {}
        self._buffer = bytearray()

    @property
    def buffered(self) -> int:
        """Number of buffered bytes of an incomplete message."""
        return len(self._buffer)

    def take_headers(self, fields: list[tuple[bytes, bytes]]) -> None:
        headers = {str(name, "latin-1"): str(value, "latin-1") for name, value in fields}
        if ":status" in headers:
            self._http_status = headers[":status"]
        if "grpc-status" in headers:
            self._trailers = headers

    def take_data(self, data: bytes) -> list[bytes]:
        """Buffers the bytes and returns the messages that they complete.

        Raises:
            Status: a message is compressed or too long.
        """
        buffer: bytes | bytearray = data
        if self._buffer:
            buffer = self._buffer
            buffer += data
        messages = []
        at = 0
        while len(buffer) - at >= _PREFIX.size:
            compressed, size = _PREFIX.unpack_from(buffer, at)
            if compressed or size > MESSAGE_BYTES_MAX:
                what = "compressed" if compressed else f"{size} bytes long"
                raise Status(INTERNAL, f"the response is {what}")
            if len(buffer) - at < _PREFIX.size + size:
                break
            at += _PREFIX.size
            messages.append(bytes(memoryview(buffer)[at : at + size]))
            at += size
        if buffer is self._buffer:
            del self._buffer[:at]
        elif at < len(data):
            self._buffer += memoryview(data)[at:]
        return messages

    def status(self, fault: Fault | None) -> Status | None:
        """The status that the call ended with; None if that is OK."""
        if fault is not None:
            is_sent = not fault.is_unprocessed
            return Status(UNAVAILABLE, fault.message, is_sent=is_sent, bug=fault.bug)
        if "grpc-status" not in self._trailers:
            what = f"HTTP status {self._http_status}" if self._http_status else "nothing"
            return Status(UNKNOWN, f"the call ended with {what} and without a gRPC status")
        code = self._trailers["grpc-status"]
        message = urllib.parse.unquote(self._trailers.get("grpc-message", ""))
        if not code.isdecimal():
            return Status(UNKNOWN, f"gRPC status {code!r}: {message}")
        if int(code) == OK:
            missing = bool(self._buffer)
            return Status(INTERNAL, "the response is incomplete") if missing else None
        details = _unbase64(self._trailers.get("grpc-status-details-bin", ""))
        return Status(int(code), message or f"gRPC status {code}", details)


def unary(connection: Connection, headers: list[HeaderTuple], request: bytes) -> Future[bytes]:
    """Sends a request that gets one response. Cancelling the future tells the node.

    Raises:
        Status: it was not carried out, as far as the node or the connection can tell.
    """
    call = _Unary()
    stream = connection.open(headers, call, enveloped(request))
    if stream is None:
        task.fail(call.response, Status(UNAVAILABLE, _CLOSED, is_sent=False))
        return call.response
    call.response.add_done_callback(lambda done: stream.cancel() if done.cancelled() else None)
    return call.response


class _Unary:
    """A call with one response."""

    def __init__(self) -> None:
        self.response: Future[bytes] = Promise()
        self._incoming = Incoming()
        self._message: bytes | None = None

    def on_headers(self, fields: list[tuple[bytes, bytes]]) -> None:
        self._incoming.take_headers(fields)

    def on_data(self, stream: Stream, data: bytes) -> None:
        stream.consumed(len(data))
        try:
            for message in self._incoming.take_data(data):
                self._message = message
        except Status as status:
            stream.cancel()
            task.fail(self.response, status)

    def on_end(self, fault: Fault | None) -> None:
        status = self._incoming.status(fault)
        if status is None and self._message is None:
            status = Status(INTERNAL, "the call ended without a response")
        if status is not None:
            task.fail(self.response, status)
        elif self._message is not None:
            task.settle(self.response, self._message)


class Messages:
    """The responses of a streaming call, returned one at a time.

    Unread responses occupy the stream's window, which makes the node wait.
    """

    def __init__(self) -> None:
        self._incoming = Incoming()
        self.stream: Stream | None = None
        """The underlying stream. Set before the first :meth:`receive`."""
        # Held briefly. Messages arrive on the loop's thread, and any thread may read them.
        self._lock = threading.Lock()
        self._arrived: deque[tuple[bytes, int]] = deque()
        self._waiting: Future[bytes | None] | None = None
        self._end: Status | None = None
        self.has_ended = False
        """No more messages will arrive."""

    def on_headers(self, fields: list[tuple[bytes, bytes]]) -> None:
        """See :class:`http2.Handler`."""
        self._incoming.take_headers(fields)

    def on_data(self, stream: Stream, data: bytes) -> None:
        """See :class:`http2.Handler`."""
        before = self._incoming.buffered
        try:
            messages = self._incoming.take_data(data)
        except Status as status:
            stream.cancel()
            self._finish(status)
            return
        # Return the window space of an incomplete message at once, without waiting for a reader.
        room = len(data)
        with self._lock:
            for message in messages:
                held = _PREFIX.size + len(message) - before
                before = 0
                room -= held
                self._arrived.append((message, held))
        if room:
            stream.consumed(room)
        self._hand_out()

    def on_end(self, fault: Fault | None) -> None:
        """See :class:`http2.Handler`."""
        self._finish(self._incoming.status(fault))

    def receive(self) -> Future[bytes | None]:
        """The next message, or None after the last. Only one call may be pending.

        Raises:
            Status: the stream ended with an error.
        """
        waiting: Future[bytes | None] = Future()
        with self._lock:
            self._waiting = waiting
        self._hand_out()
        return waiting

    def cancel(self) -> None:
        """Ends the stream. A waiter gets ``CancelledError``."""
        if self.stream is not None:
            self.stream.cancel()
        waiting = self._waiting
        if waiting is not None:
            waiting.cancel()

    def _finish(self, status: Status | None) -> None:
        with self._lock:
            self._end, self.has_ended = status, True
        self._hand_out()

    def _hand_out(self) -> None:
        with self._lock:
            waiting = self._waiting
            if waiting is None or not (self._arrived or self.has_ended):
                return
            self._waiting = None
            if waiting.done():
                return  # The reader gave up. Keep the messages for the next one.
            arrived = self._arrived.popleft() if self._arrived else None
        if arrived is not None:
            message, held = arrived
            if self.stream is not None:
                self.stream.consumed(held)
            task.settle(waiting, message)
        elif self._end is not None:
            task.fail(waiting, self._end)
        else:
            task.settle(waiting, None)


def stream(connection: Connection, headers: list[HeaderTuple], request: bytes | None) -> Messages:
    """Opens a call with a response stream, and sends its only request if one is given.

    Raises:
        Status: the connection accepts no new streams; nothing was sent.
    """
    messages = Messages()
    opened = connection.open(headers, messages, None if request is None else enveloped(request))
    if opened is None:
        raise Status(UNAVAILABLE, _CLOSED, is_sent=False)
    messages.stream = opened
    return messages
