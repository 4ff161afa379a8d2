"""How each kind of call is sent. ``attempts`` decides when, and to which node."""

from __future__ import annotations

import abc
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from holdfast._engine import level, rpc
from holdfast._engine.hedge import Kind
from holdfast._wire.call import Res

if TYPE_CHECKING:
    from concurrent.futures import Future

    from google.protobuf.message import Message

    from holdfast._engine.endpoint import Link
    from holdfast._engine.level import Levels
    from holdfast._engine.session import Seq
    from holdfast._wire.call import Call, Req, StreamCall
    from holdfast._wire.common_pb2 import ResponseHeader

R = TypeVar("R")


class Plan(abc.ABC, Generic[R]):
    """How a call is sent."""

    kind = Kind.READ
    call: Call[Any, Any] | StreamCall[Any, Any]
    cluster: str | None
    """The only cluster that may serve the call. None: the client's current one. Empty: any."""
    size: int | None = None
    """Size of the request in bytes; None if the response is streamed."""

    @property
    def name(self) -> str:
        """For messages: ``State.GetState``."""
        return f"{self.call.service}.{self.call.name}"

    @abc.abstractmethod
    def send(self, link: Link, cluster: str, seconds: float, *, is_resent: bool) -> Future[Any]:
        """Sends an attempt for a cluster (empty: any), with a time-out in seconds."""

    @abc.abstractmethod
    def read(self, result: Any) -> R:
        """Extracts the response from the result of :meth:`send`."""

    @abc.abstractmethod
    def header(self, response: R) -> ResponseHeader:
        """The header of a response."""


class Unary(Plan[Res]):
    """A call with one response, whose attempts are all alike."""

    call: Call[Any, Res]

    def __init__(
        self, call: Call[Req, Res], request: Req, cluster: str | None, levels: Levels
    ) -> None:
        self.call = call
        self.cluster = cluster
        self.level = level.needed(request)
        self._levels = levels
        self._request: Message = request
        self._encoded = request.SerializeToString()
        self.size = len(self._encoded)

    def send(self, link: Link, cluster: str, seconds: float, *, is_resent: bool) -> Future[bytes]:
        path = self._levels.path(self.call, self._request, cluster)
        request = self._again() if is_resent else self._encoded
        if not self.call.by_itself:
            answered = link.pipeline.call(path, seconds, request, cluster, self.level)
            if answered is not None:
                return answered
        headers = link.headers.block(path, seconds, cluster, self.level)
        return rpc.unary(link.connection, headers, request)

    def read(self, result: bytes) -> Res:
        return self.call.response.FromString(result)

    def header(self, response: Res) -> ResponseHeader:
        return header_of(response)

    def _again(self) -> bytes:
        """The request of a further attempt."""
        return self._encoded


class Write(Unary[Res]):
    """A write under its number. Further attempts are marked as resent."""

    kind = Kind.WRITE

    def __init__(
        self, call: Call[Req, Res], request: Req, seq: Seq, levels: Levels, *, is_resent: bool
    ) -> None:
        seq.stamp(request, is_resent=is_resent)
        super().__init__(call, request, seq.session.cluster, levels)
        self._seq = seq

    def _again(self) -> bytes:
        self._seq.stamp(self._request, is_resent=True)
        return self._request.SerializeToString()


def header_of(response: Message) -> ResponseHeader:
    """The header that every response has."""
    header: ResponseHeader = response.header  # type: ignore[attr-defined]
    return header
