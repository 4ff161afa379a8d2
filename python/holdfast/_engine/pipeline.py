"""Multiplexes calls on one stream of a connection, and batches concurrent calls into a message.

The first call opens the stream, which lives as long as its connection. A call on an idle stream is
sent at once. Otherwise calls are batched and sent in the loop's next round. If the stream ends or
breaks, its unanswered calls count as lost and are retried (``attempts``).

A stream names the cluster that its calls are for, and the node checks that when the stream opens.
So calls for another cluster use a separate stream, as do the first calls, which name no cluster.

Invariant: every call on the stream gets either an answer or the stream's final status.
"""

from __future__ import annotations

import threading
from concurrent.futures import Future
from typing import TYPE_CHECKING

from google.protobuf.message import DecodeError

from holdfast._engine import rpc, task
from holdfast._engine.promise import Promise
from holdfast._wire.pipeline_pb2 import ExchangeRequest, ExchangeResponse

if TYPE_CHECKING:
    from holdfast._engine.endpoint import Link
    from holdfast._engine.http2 import Fault, Stream
    from holdfast._engine.loop import Loop

_PATH = "/holdfast.v1.Pipeline/Exchange"
_CALLS_MAX = 256
"""Most calls on one stream, equal to the node's limit. Further calls are sent separately."""
_REQUEST_BYTES_MAX = 64 << 10
"""Largest request on a shared stream, in bytes. Later calls have to wait for it."""
_MESSAGE_CALLS_MAX = 64
"""Most calls in one message."""


class Pipeline:
    """The shared stream of one connection. Thread-safe."""

    def __init__(self, loop: Loop, link: Link) -> None:
        self.loop = loop
        self._link = link
        # Held briefly, never during callbacks. Taken before the connection's lock.
        self._lock = threading.Lock()
        self._exchange: _Exchange | None = None

    def call(
        self, path: str, seconds: float, request: bytes, cluster: str = "", level: int = 0
    ) -> Future[bytes] | None:
        """Makes a call on the stream. Returns None if it must be sent separately.

        ``cluster`` is the only cluster that may serve it; empty means any. ``level`` is the feature
        level that it needs. Cancelling the future does not notify the node, which still carries out
        the call.

        Raises:
            Status: it was not carried out, as far as the node or the connection can tell.
        """
        if len(request) > _REQUEST_BYTES_MAX:
            return None
        with self._lock:
            exchange = self._exchange
            if exchange is not None and exchange.cluster != cluster:
                exchange.finish()
                exchange = self._exchange = None
            if exchange is None or exchange.has_ended:
                exchange = _Exchange(self, cluster)
                if not exchange.open(self._link):
                    return None
                self._exchange = exchange
            return exchange.put(path, seconds, request, level)

    def finish(self) -> None:
        """Ends the stream when the calls on it are answered."""
        with self._lock:
            exchange, self._exchange = self._exchange, None
            if exchange is not None:
                exchange.finish()

    def flush_soon(self, exchange: _Exchange) -> None:
        """Sends the queued calls in the loop's next round."""

        def flush() -> None:
            with self._lock:
                exchange.flush()

        self.loop.call_soon(flush)

    def take(self, exchange: _Exchange, number: int) -> Promise[bytes] | None:
        """Removes and returns the future of an answered call; None if it was abandoned."""
        with self._lock:
            return exchange.owed.pop(number, None)

    def end(self, exchange: _Exchange, status: rpc.Status) -> None:
        """Handles the end of the stream, whose remaining calls will not be answered."""
        with self._lock:
            exchange.has_ended = True
            owed, exchange.owed = exchange.owed, {}
        for answer in owed.values():
            task.fail(answer, status)


class _Exchange:
    """A stream with its unanswered and unsent calls."""

    def __init__(self, pipeline: Pipeline, cluster: str) -> None:
        self.cluster = cluster
        self._pipeline = pipeline
        self._incoming = rpc.Incoming()
        self._stream: Stream | None = None
        self._queue: list[ExchangeRequest] = []
        self._last = 0
        self.owed: dict[int, Promise[bytes]] = {}
        self.has_ended = False

    # The methods below are called with the pipeline's lock held.

    def open(self, link: Link) -> bool:
        """Opens the stream. Returns False if the connection accepts no new streams."""
        headers = link.headers.block(_PATH, None, self.cluster)
        self._stream = link.connection.open(headers, self, None)
        self.has_ended = self._stream is None
        return not self.has_ended

    def put(self, path: str, seconds: float, request: bytes, level: int) -> Future[bytes] | None:
        """Adds a call; None if there are too many."""
        if len(self.owed) >= _CALLS_MAX:
            return None
        self._last = number = self._last + 1
        answer: Promise[bytes] = Promise(self._pipeline.loop)
        is_alone, is_first = not self.owed, not self._queue
        self.owed[number] = answer
        if is_first or len(self._queue[-1].calls) == _MESSAGE_CALLS_MAX:
            self._queue.append(ExchangeRequest())
        call = self._queue[-1].calls.add()
        call.id, call.method, call.message = number, path, request
        call.timeout_ms, call.level = int(seconds * 1000) or 1, level
        if is_alone:
            self.flush()
        elif is_first:
            self._pipeline.flush_soon(self)
        return answer

    def flush(self) -> None:
        """Sends the queued calls."""
        if self._stream is None or self.has_ended:
            return
        queue, self._queue = self._queue, []
        for message in queue:
            self._stream.send(rpc.enveloped(message.SerializeToString()), is_last=False)

    def finish(self) -> None:
        """Closes the sending side. Calls already on the stream are still answered."""
        self.flush()
        if self._stream is not None and not self.has_ended:
            self._stream.send(b"", is_last=True)

    # The connection calls the methods below, on the loop's thread; see `http2.Handler`.

    def on_headers(self, fields: list[tuple[bytes, bytes]]) -> None:
        self._incoming.take_headers(fields)

    def on_data(self, stream: Stream, data: bytes) -> None:
        stream.consumed(len(data))
        try:
            for message in self._incoming.take_data(data):
                for piped in ExchangeResponse.FromString(message).answers:
                    answer = self._pipeline.take(self, piped.id)
                    if answer is None:
                        continue  # The caller has abandoned its call.
                    if piped.code == rpc.OK:
                        answer.settle(piped.message)
                    else:
                        status = rpc.Status(piped.code, piped.error, piped.details)
                        task.fail(answer, status)
        except DecodeError as error:
            stream.cancel()
            self._pipeline.end(self, rpc.Status(rpc.INTERNAL, f"a malformed response: {error}"))
        except rpc.Status as status:
            stream.cancel()
            self._pipeline.end(self, status)

    def on_end(self, fault: Fault | None) -> None:
        status = self._incoming.status(fault)
        if status is None:
            status = rpc.Status(rpc.UNAVAILABLE, "the node has ended the stream of calls")
        self._pipeline.end(self, status)
