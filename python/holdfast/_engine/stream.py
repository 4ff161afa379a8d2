"""Streamed responses and requests.

A broken stream does not resume on another node, which would be at a different revision. Watches
resume by opening a new stream (``watch``).
"""

from __future__ import annotations

import os
from concurrent.futures import CancelledError, Future
from typing import TYPE_CHECKING, Generic

from holdfast._engine import answer, rpc, task
from holdfast._engine.answer import Answer, Fate
from holdfast._engine.task import wait
from holdfast._wire.call import Req, Res
from holdfast.errors import Attempt, HoldfastError, Unavailable

if TYPE_CHECKING:
    from collections.abc import Iterator

    from holdfast._engine.endpoint import Link
    from holdfast._engine.runtime import Runtime
    from holdfast._wire.call import ExchangeCall, StreamCall

SILENCE_SECONDS = 30.0
"""Silence after which a stream counts as broken."""


class Stream(Generic[Res]):
    """A stream of responses. Iterating blocks; :meth:`receive` does not.

    If the response type has ``is_last``, the stream is complete only once that is set.

    Args:
        call: the method.
        link: the node that answers.
        request: the only request; None if requests are streamed.
        runtime: owns the connection.
        cluster: the only cluster that may serve it; None for the client's current one.
    """

    first: Res
    """The first response, which the iteration begins with."""

    def __init__(
        self,
        call: StreamCall[Req, Res] | ExchangeCall[Req, Res],
        link: Link,
        request: bytes | None,
        runtime: Runtime,
        cluster: str | None = None,
    ) -> None:
        # Keeps the runtime alive, and with it the connection.
        self._runtime = runtime
        self._link = link
        self.endpoint = link.authority
        """The node that answers, as ``host:port``."""
        self._response = call.response
        self._name = f"{call.service}.{call.name}"
        self._says_last = "is_last" in call.response.DESCRIPTOR.fields_by_name
        # No time-out, because it would apply to the whole stream.
        headers = link.headers.block(call.path, None, cluster or runtime.pool.cluster)
        self._messages = rpc.stream(link.connection, headers, request)
        self._is_first_due = False
        self._is_over = False

    def receive(self, *, silence: float = SILENCE_SECONDS) -> Future[Res | None]:
        """The next response, or None after the last. Only one call may be pending.

        Args:
            silence: the stream counts as broken after this many seconds without a response.

        Raises:
            Unavailable: the stream broke.
            Refused: the node ended it.
        """
        return task.start(lambda: self._receive(silence))

    def __iter__(self) -> Iterator[Res]:
        return self

    def __next__(self) -> Res:
        try:
            response = self.receive().result()
        except BaseException:
            self.cancel()
            raise
        if response is None:
            raise StopIteration
        return response

    def cancel(self) -> None:
        """Ends the stream. A waiter gets ``CancelledError``."""
        self._is_over = True
        # Always defer this: the garbage collector may end a watch in the middle of a frame.
        if os.getpid() == self._runtime.pid:
            self._runtime.pool.loop.call_soon(self._messages.cancel)

    async def begin(self) -> None:
        """Waits for the first response.

        Raises:
            Status: the stream ended without a response.
        """
        try:
            message = await wait(self._messages.receive())
        except CancelledError:
            self.cancel()
            raise
        except rpc.Status as status:
            self._link.note_failure(status)
            raise status.bug or status from None
        if message is None:
            raise rpc.Status(rpc.ABORTED, "the stream ended early")
        self.first = self._decode(message)
        self._is_first_due = True

    async def _receive(self, silence: float) -> Res | None:
        if self._is_first_due:
            self._is_first_due = False
            return self._note(self.first)
        if self._is_over:
            return None
        try:
            message = await task.within(silence, self._messages.receive())
        except TimeoutError:
            self.cancel()
            raise self._broke_off(Answer(Fate.UNKNOWN, answer.SILENCE)) from None
        except rpc.Status as status:
            self._is_over = True
            self._link.note_failure(status)
            raise status.bug or self._broke_off(answer.read(status)) from None
        if message is not None:
            return self._note(self._decode(message))
        self._is_over = True
        if self._says_last:
            raise self._broke_off(Answer(Fate.UNKNOWN, "the stream ended early"))
        return None

    def _decode(self, message: bytes) -> Res:
        response = self._response()
        response.ParseFromString(message)
        return response

    def _note(self, response: Res) -> Res:
        if self._says_last and response.is_last:  # type: ignore[attr-defined]
            self._is_over = True
        return self._runtime.learn(response)

    def _broke_off(self, said: Answer) -> HoldfastError:
        pool = self._runtime.pool
        said = pool.hear(pool.at(self.endpoint), said)
        if said.fate == Fate.REFUSED:
            return said.error()
        attempt = Attempt(self.endpoint, said.reason, said.message)
        return Unavailable(f"{self._name} broke off", [attempt], said.header)


class Exchange(Stream[Res], Generic[Req, Res]):
    """A stream of requests and responses."""

    def __init__(
        self,
        call: ExchangeCall[Req, Res],
        link: Link,
        runtime: Runtime,
        cluster: str | None = None,
    ) -> None:
        super().__init__(call, link, None, runtime, cluster)

    def send(self, request: Req) -> Future[None]:
        """Sends a request. The future is done when the connection has accepted it.

        A sender that waits for the future never queues more than the node accepts.

        Raises:
            Unavailable: the stream has ended.
        """
        encoded = request.SerializeToString()
        return task.start(lambda: self._send(encoded, is_last=False))

    def finish(self) -> Future[None]:
        """Closes the sending side."""
        return task.start(lambda: self._send(None, is_last=True))

    async def _send(self, request: bytes | None, *, is_last: bool) -> None:
        stream = self._messages.stream
        if stream is None or self._messages.has_ended or self._is_over:
            raise self._broke_off(Answer(Fate.UNKNOWN, "the stream has ended"))
        taken: Future[None] = Future()
        data = b"" if request is None else rpc.enveloped(request)
        stream.send(data, is_last=is_last, taken=lambda: task.settle(taken, None))
        await wait(taken)
