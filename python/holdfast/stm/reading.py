"""Reads of variables, and their deadlines."""

from __future__ import annotations

from typing import TYPE_CHECKING

from holdfast._engine import clock
from holdfast._engine.waiting import result_of
from holdfast._wire import calls, common_pb2, stm_pb2
from holdfast._wire.call import Call

from .value import from_wire

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from holdfast._engine.allowed import Allowed
    from holdfast._engine.fences import Explicit
    from holdfast.client import Client

    from .value import Variable

_GET = calls.GET_VARIABLES
_GET_ONE = Call(_GET.service, _GET.name, _GET.request, _GET.response)
"""The same call in the pipeline, at half the cost. One variable is no larger than a value."""


class Reader:
    """Reads the variables of a namespace. Threads can share it.

    Args:
        client: has the namespace and the deadline.
        allow_pickle: which pickles to load and store.
    """

    def __init__(self, client: Client, *, allow_pickle: bool | Allowed) -> None:
        self.client = client
        self.allow_pickle = allow_pickle
        self.fence: Explicit = None
        """The claims and locks that a writer of these variables must hold."""

    def get(
        self,
        keys: Sequence[bytes],
        deadline: float | None = None,
        *,
        local: bool = False,
        cluster: str | None = None,
        budget: float | None = None,
    ) -> tuple[int, list[Variable]]:
        """Reads variables by encoded key, in this order; returns their revision, too.

        ``deadline`` is in seconds from now. ``budget`` is the time in seconds after which to give
        up if no node can be reached. ``cluster`` is the only cluster to read from, None for any.
        Raises Unavailable, OtherCluster if another cluster has replaced that one, or Refused if
        there are too many variables.
        """
        return self._get(keys, deadline, cluster, budget, local=local, only_versions=False)

    def versions(
        self, keys: Sequence[bytes], deadline: float | None = None, *, cluster: str | None = None
    ) -> tuple[int, list[Variable]]:
        """As :meth:`get`, without the values."""
        return self._get(keys, deadline, cluster, None, local=False, only_versions=True)

    def _get(
        self,
        keys: Sequence[bytes],
        deadline: float | None,
        cluster: str | None,
        budget: float | None,
        *,
        local: bool,
        only_versions: bool,
    ) -> tuple[int, list[Variable]]:
        request = stm_pb2.GetVariablesRequest(
            read=common_pb2.ReadOptions(local=local),
            namespace=self.client.namespace,
            keys=keys,
            only_versions=only_versions,
        )
        call = _GET_ONE if len(keys) == 1 else _GET
        reading = self.client.engine.read(
            call, request, deadline=deadline, cluster=cluster, reach_within=budget
        )
        response = result_of(reading)
        read_from = response.header.cluster_id
        found = [
            from_wire(read_from, variable, not only_versions, self.allow_pickle)
            for variable in response.variables
        ]
        return response.header.revision, found

    def listing(
        self, key_prefix: bytes, *, only_keys: bool = False
    ) -> Iterator[tuple[int, list[Variable]]]:
        """Lists the variables with a prefix of their encoded keys, in parts, at one revision.

        There is at least one part, and each has that revision. Raises Unavailable if the stream
        breaks, and Refused if the program reads nothing for 10 s.
        """
        request = stm_pb2.ListVariablesRequest(
            namespace=self.client.namespace, key_prefix=key_prefix, only_keys=only_keys
        )
        stream = result_of(self.client.engine.stream(calls.LIST_VARIABLES, request))
        try:
            for response in stream:
                header, rows = response.header, response.variables
                cluster, allow_pickle = header.cluster_id, self.allow_pickle
                found = [from_wire(cluster, row, not only_keys, allow_pickle) for row in rows]
                yield header.revision, found
                if response.is_last:
                    return
        finally:
            stream.cancel()


def until(seconds: float) -> float:
    """The time on the monotonic clock ``seconds`` from now."""
    return clock.monotonic() + seconds


def remaining(deadline: float) -> float:
    """The seconds until a time on the monotonic clock; 0 if it has passed."""
    return max(0.0, deadline - clock.monotonic())
