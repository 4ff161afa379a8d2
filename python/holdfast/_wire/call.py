"""The kinds of calls. The calls themselves are generated into ``_wire/calls.py``."""

from __future__ import annotations

from typing import TYPE_CHECKING, Generic, TypeVar

if TYPE_CHECKING:
    from google.protobuf.message import Message

Req = TypeVar("Req", bound="Message")
Res = TypeVar("Res", bound="Message")


class _Rpc(Generic[Req, Res]):
    def __init__(
        self,
        service: str,
        name: str,
        request: type[Req],
        response: type[Res],
        *,
        by_itself: bool = False,
    ) -> None:
        self.service = service
        self.name = name
        self.path = f"/holdfast.v1.{service}/{name}"
        self.request = request
        self.response = response
        self.by_itself = by_itself

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.service}.{self.name})"


class Call(_Rpc[Req, Res]):
    """A request that gets one response.

    A call with a large request or response gets a separate stream, so that it does not delay the
    calls on the shared one (``pipeline``).
    """


class StreamCall(_Rpc[Req, Res]):
    """A request that gets a stream of responses."""


class ExchangeCall(_Rpc[Req, Res]):
    """A stream of requests that gets a stream of responses."""
