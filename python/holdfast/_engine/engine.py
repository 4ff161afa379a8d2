"""The engine: reads, exactly-once writes and streams, as futures that any flavour can wait for.

Nothing here blocks or connects in a constructor. The caller's thread only hands the request over. A
future's callbacks run on the engine's thread, which serves every call, renewal and timer of the
process, so they must be short and never wait. A request must not be changed until its future is
done.

The engine uses one cluster at a time (see ``pool``). A call that carries ids goes only to the
cluster that issued them, as far as that is known (see ``told``).
"""

from __future__ import annotations

import os
from functools import partial
from typing import TYPE_CHECKING, Any, Callable, TypeVar

from holdfast._engine import arguments, grants, lapses, task
from holdfast._engine.deadline import Deadline
from holdfast._engine.pending import Pending
from holdfast._engine.promise import FullPromise
from holdfast._engine.runtime import Runtime
from holdfast._engine.stream import Exchange, Stream
from holdfast._wire import calls
from holdfast._wire.call import Req, Res
from holdfast._wire.cluster_pb2 import CloseSessionRequest
from holdfast.errors import HoldfastError, OtherCluster

if TYPE_CHECKING:
    from collections.abc import Sequence
    from concurrent.futures import Future

    from holdfast._engine.ending import End
    from holdfast._wire.call import Call, ExchangeCall, StreamCall

__all__ = ["Engine", "Exchange", "Pending", "Stream"]

SESSION_IDLE_MAX = 86_400.0
"""Longest idle time that the cluster grants a session, in seconds."""

T = TypeVar("T")


class Engine:
    """The connections, session and deadline that all facades of one client share.

    Thread-safe. In a forked child or after unpickling, the engine gets new connections and a new
    session. A pickle has the settings and the path of the credential file, but never the token or
    the grants: it inherits those of the process that loads it.

    Args:
        endpoints: initial nodes, as ``host:port``; others are learned from their answers.
        deadline: the default time-out of a call, in seconds.
        session_idle: how long the cluster keeps the session without a write, in seconds: 10 to
            86,400. A write never takes longer than half of it.
        credential: the path of a credential file; None for plain text. Its endpoints are used if
            there are no others.
        connected_as: an engine whose connections and grants it shares.

    Raises:
        TypeError, ValueError: a time is not a number, or no call could succeed within ``deadline``.
        BadRequest: the grants are malformed.
    """

    takes_any_name = False
    """Whether stray names are passed on instead of refused. Set it before the first call."""
    has_net = True
    """Whether its writes carry the grants of ``lapses``. Set it before the first call."""

    def __init__(
        self,
        endpoints: Sequence[str],
        *,
        deadline: float,
        session_idle: float,
        credential: str | None = None,
        connected_as: Engine | None = None,
    ) -> None:
        self.endpoints = tuple(endpoints)
        self.credential = credential
        self.deadline = arguments.seconds("deadline", deadline)
        if self.deadline <= 0:
            raise ValueError(f"deadline is {deadline}; a call needs more than 0 seconds")
        self.session_idle = arguments.seconds("session_idle", session_idle)
        self._connected_as = connected_as
        self._grants: Sequence[grants.Grant] = (
            grants.from_environment() if connected_as is None else connected_as._grants
        )
        # The engines of leases (None), and of turns by their idle time. `setdefault` needs no lock.
        self._for_leases: dict[float | None, Engine] = {}
        # Keyed by process id, so that a fork needs no lock. A child keeps its parent's runtime but
        # never touches it: freeing it would take locks that the parent's threads may have held.
        self._runtimes: dict[int, Runtime] = {}

    def __getstate__(self) -> dict[str, Any]:
        return {**self.__dict__, "_runtimes": {}, "_for_leases": {}, "_grants": ()}

    def __setstate__(self, state: dict[str, Any]) -> None:
        self.__dict__.update(state)
        self._grants = grants.from_environment()

    def read(
        self,
        call: Call[Req, Res],
        request: Req,
        *,
        deadline: float | None = None,
        cluster: str | None = None,
        reach_within: float | None = None,
    ) -> Future[Res]:
        """Makes a call that is safe to repeat.

        Args:
            call: the method.
            request: its request.
            deadline: the time-out in seconds; None for the engine's default.
            cluster: the only cluster that may serve it; None for the engine's current one.
            reach_within: give up after this many seconds if no node is reachable; None: at the
                deadline.

        Raises:
            Unavailable: no node answered in time.
            OtherCluster: the engine uses a cluster other than ``cluster``.
            Refused: the cluster refused it.
        """
        reach_by = None if reach_within is None else Deadline(reach_within)
        until = self.until(deadline)
        return _hand_over(partial(self.runtime.read, call, request, until, cluster, reach_by))

    def write(
        self,
        call: Call[Req, Res],
        request: Req,
        *,
        deadline: float | None = None,
        cluster: str | None = None,
    ) -> Future[Res]:
        """Makes a write, exactly once, and fills ``request.context``. Arguments as for `read`.

        If the engine switches clusters, a write that was certainly not carried out is sent to the
        new one in a new session, unless it is bound to ``cluster``. Such a write also gets a new
        session when the credential file has a new token.

        Cancelling the future abandons the write. Nothing more is sent, and if anything was sent
        already, the outcome is unknown.

        Raises:
            NotApplied: it was definitely not carried out, but not refused either.
            OutcomeUnknown: it was sent, and got no answer by the deadline, or before another
                cluster replaced the one that it was sent to.
            OtherCluster: the engine uses a cluster other than ``cluster``.
            Refused: the cluster refused it; ``SessionExpired`` if its session was gone.
        """
        return _hand_over(partial(self.runtime.write, call, request, self.until(deadline), cluster))

    def begin(
        self,
        call: Call[Req, Res],
        request: Req,
        *,
        deadline: float | None = None,
        cluster: str | None = None,
    ) -> Future[Pending[Req, Res]]:
        """Numbers a write without sending it; see :class:`Pending`.

        Raises:
            NotApplied: there is no session by the deadline, or too many writes are undecided.
            OtherCluster: the engine uses a cluster other than ``cluster``.
        """
        return _hand_over(partial(self.runtime.begin, call, request, self.until(deadline), cluster))

    def stream(
        self,
        call: StreamCall[Req, Res],
        request: Req,
        *,
        deadline: float | None = None,
        cluster: str | None = None,
    ) -> Future[Stream[Res]]:
        """Opens a response stream on any node. The future is done at the first response.

        A broken stream does not resume on another node, which would be at a different revision. The
        deadline applies to the first response.

        Raises:
            Unavailable: no node answered in time.
            OtherCluster: the engine uses a cluster other than ``cluster``.
            Refused: the cluster refused it.
        """
        return _hand_over(
            partial(self.runtime.stream, call, request, self.until(deadline), cluster)
        )

    def exchange(
        self,
        call: ExchangeCall[Req, Res],
        *,
        avoid: str | None = None,
        deadline: float | None = None,
        cluster: str | None = None,
    ) -> Future[Exchange[Req, Res]]:
        """Opens a bidirectional stream to a node. Uses ``avoid`` only as a last resort.

        Raises:
            Unavailable: there is no connection to any node.
            OtherCluster: the engine uses a cluster other than ``cluster``.
        """
        return _hand_over(
            partial(self.runtime.exchange, call, self.until(deadline), avoid, cluster)
        )

    def ask(
        self, address: str, call: Call[Req, Res], request: Req, *, deadline: float | None = None
    ) -> Future[Res]:
        """Sends one attempt to the node at this address, whichever cluster it belongs to.

        Raises:
            Unavailable: it did not answer.
            Refused: it refused.
        """
        return _hand_over(partial(self.runtime.ask, address, call, request, self.until(deadline)))

    def at_close(self, end: End, namespace: str | None = None) -> Callable[[], None]:
        """Runs a coroutine function when the engine closes or the process exits; see ``ending``.

        Returns a function that unregisters it.
        """
        return self.runtime.ends.add(end, namespace)

    def close(self, *, deadline: float | None = None, namespace: str | None = None) -> Future[None]:
        """Runs the :meth:`at_close` functions, then closes the session and the connections.

        With a namespace, only the functions registered for it run. Calls in progress end. A later
        call reconnects.

        Raises:
            Unavailable: no node answered in time; the session then expires by itself.
        """
        return _hand_over(partial(self._close, self.until(deadline), namespace))

    def with_own_session(self, idle: float | None = None) -> Engine:
        """Returns an engine with the same connections and a separate session."""
        return Engine(
            self.endpoints,
            deadline=self.deadline,
            session_idle=idle or self.session_idle,
            credential=self.credential,
            connected_as=self,
        )

    @property
    def for_leases(self) -> Engine:
        """The engine with the session that all leases share; it is closed with this one."""
        return self._for_leases.get(None) or self._for_leases.setdefault(
            None, self.with_own_session()
        )

    def for_writes_of(self, seconds: float) -> Engine:
        """An engine whose session lets a write take this long, as far as the cluster allows.

        It is this engine if possible, and otherwise closed with it.
        """
        idle = min(2 * seconds, SESSION_IDLE_MAX)
        if idle <= self.session_idle:
            return self
        return self._for_leases.setdefault(idle, self.with_own_session(idle))

    def until(self, deadline: float | None) -> Deadline:
        """The deadline of a call that begins now and may take ``deadline`` seconds."""
        return Deadline(self.deadline if deadline is None else deadline)

    @property
    def runtime(self) -> Runtime:
        """The engine's state in this process."""
        pid = os.getpid()
        runtime = self._runtimes.get(pid)
        if runtime is None:
            other = None if self._connected_as is None else self._connected_as.runtime
            parents = list(self._runtimes.values())
            parent = parents[-1] if parents else None
            made = Runtime(
                self.endpoints, self.session_idle, other, parent, self.credential, self._grants
            )
            made.takes_any_name = self.takes_any_name if other is None else other.takes_any_name
            made.has_net = self.has_net if other is None else other.has_net
            runtime = self._runtimes.setdefault(pid, made)
        return runtime

    async def _close(self, deadline: Deadline, namespace: str | None) -> None:
        runtime = self._runtimes.get(os.getpid())
        if runtime is None:
            return
        lapses.here().note_close(self, namespace)
        await runtime.ends.run(namespace, deadline)
        # Leases of other namespaces continue and keep their session.
        others = [] if runtime.ends else list(self._for_leases.values())
        closing = [task.start(_end_session(one.runtime, deadline)) for one in [self, *others]]
        try:
            for one in closing:
                await task.first(one)
            for one in closing:
                one.result()
        finally:
            if self._connected_as is None:
                runtime.pool.close()


def _hand_over(operation: task.Make[T]) -> Future[T]:
    return task.hand_over(operation, None, FullPromise())


async def _end_session(runtime: Runtime, deadline: Deadline) -> None:
    session = runtime.sessions.take()
    try:
        if session is not None:
            request = CloseSessionRequest(session_id=session.id)
            await runtime.read(calls.CLOSE_SESSION, request, deadline, session.cluster)
    except OtherCluster:
        pass  # The session ended with its cluster.
    except HoldfastError as error:
        if not error.is_session_gone:
            raise
