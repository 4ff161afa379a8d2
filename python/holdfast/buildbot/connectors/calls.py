"""Calls to the cluster, for code that runs on a reactor.

A call with ``cluster`` is sent only to that cluster, and raises ``OtherCluster`` if the cluster has
been replaced.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, TypeVar

from google.protobuf.message import Message

from holdfast.twisted import deferred_of

if TYPE_CHECKING:
    from concurrent.futures import Future

    from twisted.internet.defer import Deferred

    from holdfast._wire.call import Call
    from holdfast.client import Client

Req = TypeVar("Req", bound=Message)
Res = TypeVar("Res", bound=Message)


class Calls:
    """Calls of one client with the same timeout, as Deferreds.

    They fire on the thread of Twisted's own reactor, not of ``master.reactor``: Buildbot's tests
    use a fake one, which would fire them on the client's thread.

    Args:
        client: makes the calls; belongs to the caller.
        deadline: the timeout of a call, in seconds.
    """

    def __init__(self, client: Client, deadline: float) -> None:
        self.namespace = client.namespace
        self._engine = client.engine
        self._deadline = deadline

    def read(self, call: Call[Req, Res], request: Req, cluster: str | None = None) -> Deferred[Res]:
        """Makes a read-only call; see ``Engine.read``."""
        return deferred_of(self.start_read(call, request, cluster))

    def write(
        self, call: Call[Req, Res], request: Req, cluster: str | None = None
    ) -> Deferred[Res]:
        """Makes a write, which is applied once; see ``Engine.write``."""
        return deferred_of(self.start_write(call, request, cluster))

    def start_read(
        self, call: Call[Req, Res], request: Req, cluster: str | None = None
    ) -> Future[Res]:
        """Like :meth:`read`, but for other threads."""
        return self._engine.read(call, request, deadline=self._deadline, cluster=cluster)

    def start_write(
        self, call: Call[Req, Res], request: Req, cluster: str | None = None
    ) -> Future[Res]:
        """Like :meth:`write`, but for other threads."""
        return self._engine.write(call, request, deadline=self._deadline, cluster=cluster)
