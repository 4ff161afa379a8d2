"""The connections of one process to a cluster, and the ids that it has leased.

Objects keep their ids in memory and in files, and another cluster issues the same ids for other
objects. So a store stays with the first cluster that answers. If another cluster replaces that one,
all calls fail.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, NoReturn

from holdfast._engine import clock
from holdfast._engine.engine import Engine
from holdfast._engine.plans import header_of
from holdfast._engine.waiting import result_of
from holdfast._wire.call import Req, Res
from holdfast.errors import (
    HoldfastError,
    NotApplied,
    OtherCluster,
    OutcomeUnknown,
    Reason,
    Refused,
    SessionExpired,
)
from holdfast.persistence.errors import StoreRefused, StoreUnavailable, UnissuedId
from holdfast.persistence.ids import IdBlocks

if TYPE_CHECKING:
    from collections.abc import Generator

    from google.protobuf.message import Message

    from holdfast._wire.call import Call, StreamCall
    from holdfast.persistence.cluster.location import Location


@dataclass
class Home:
    """The cluster that issued a store's ids. A forked child and a pickled copy keep it."""

    cluster: str = ""
    """Its id; empty until it has answered."""


class Link:
    """Makes calls to a cluster, and converts their errors."""

    def __init__(self, location: Location, home: Home) -> None:
        self.location = location
        self._home = home
        self.engine = Engine(
            location.endpoints,
            deadline=location.wait,
            session_idle=location.session_idle,
            credential=location.credential,
        )
        self.ids = IdBlocks()

    @property
    def cluster(self) -> str | None:
        """The id of the only cluster that calls may go to; None until one has answered."""
        return self._home.cluster or None

    def write(self, call: Call[Req, Res], request: Req, deadline: float | None = None) -> Res:
        """Makes a write exactly once.

        If the session had expired, so that the write was not applied, it is repeated.

        Raises:
            HoldfastError: The error of the engine.
        """
        try:
            return self._write(call, request, deadline)
        except SessionExpired:
            return self._write(call, request, deadline)

    def prepare(self, call: Call[Req, Res], request: Req) -> Res:
        """Makes a write that precedes a save, and so changes no object, even if it is applied.

        Raises:
            HoldfastError: The error of the engine, but never an unknown outcome.
        """
        try:
            return self.write(call, request)
        except OutcomeUnknown as error:
            raise NotApplied(error.summary, error.attempts, error.header) from error

    def parts(self, call: StreamCall[Req, Res], request: Req) -> Generator[Res, None, None]:
        """The responses of a stream from any node, all at one revision.

        Raises:
            Unavailable: No node answered, or the stream broke, ended early or stalled.
            Refused: The node refused or ended the stream.
        """
        stream = result_of(self.engine.stream(call, request, cluster=self.cluster))
        self._note(stream.first)
        try:
            yield from stream
        finally:
            stream.cancel()

    def explain(self, began: float, error: HoldfastError) -> NoReturn:
        """Raises the store's error for an error of the engine.

        Args:
            began: The start of the call, by ``clock.monotonic``.
            error: The error of the engine.
        """
        name = self.location.name
        if isinstance(error, OtherCluster):
            why = (
                f"another cluster has replaced {self.cluster}, which issued the ids of this store; "
                "create a new store to use the new cluster"
            )
            raise StoreRefused(name, error.reason, why) from error
        if isinstance(error, Refused):
            if error.reason == Reason.UNISSUED_ID and "object_id" in error.fields:
                raise UnissuedId(error.fields["object_id"], name) from error
            if error.reason == Reason.TLS_REQUIRED:
                why = "the cluster is secured; write holdfast+tls:///NAMESPACE?credential=PATH"
                raise StoreRefused(name, error.reason, why) from error
            raise StoreRefused(name, error.reason, error.message) from error
        waited = clock.monotonic() - began
        raise StoreUnavailable(name, waited, str(error), error.applied) from error

    def _write(self, call: Call[Req, Res], request: Req, deadline: float | None) -> Res:
        writing = self.engine.write(call, request, deadline=deadline, cluster=self.cluster)
        response = result_of(writing)
        self._note(response)
        return response

    def _note(self, response: Message) -> None:
        if not self._home.cluster:
            self._home.cluster = header_of(response).cluster_id


def is_worth_another(error: HoldfastError) -> bool:
    """Whether a stream broke or was read too slowly, so that another attempt can succeed."""
    return not isinstance(error, Refused) or error.reason == Reason.SLOW_READER
