"""An engine's per-process state: its connections and its session.

A forked child creates its own at the first call, and never touches its parent's.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any, Callable, TypeVar

from holdfast._engine import attempts, clock, fences, lapses, level, loop, rpc, stray, task
from holdfast._engine.answer import raise_if_all_denied
from holdfast._engine.attempts import Run
from holdfast._engine.ending import Ends
from holdfast._engine.endpoint import ConnectError
from holdfast._engine.fences import Around, Choice, Fenced, Target
from holdfast._engine.pending import Pending
from holdfast._engine.plans import Plan, Unary, header_of
from holdfast._engine.pool import Pool
from holdfast._engine.session import Sessions, before_sending
from holdfast._engine.stray import STRAY_OR_BLANK
from holdfast._engine.stream import Exchange, Stream
from holdfast._wire import calls
from holdfast._wire.call import Res
from holdfast._wire.cluster_pb2 import ListMembersRequest, ListNamespacesRequest
from holdfast._wire.common_pb2 import ReadOptions
from holdfast.errors import (
    Attempt,
    OtherCluster,
    Refused,
    SessionExpired,
    Unavailable,
    other_cluster,
)

if TYPE_CHECKING:
    from collections.abc import Awaitable, Sequence
    from concurrent.futures import Future

    from google.protobuf.message import Message

    from holdfast._engine.deadline import Deadline
    from holdfast._engine.endpoint import Link
    from holdfast._engine.grants import Grant
    from holdfast._engine.session import Seq
    from holdfast._wire.call import Call, ExchangeCall, Req, StreamCall
    from holdfast._wire.common_pb2 import ResponseHeader

R = TypeVar("R")
_RENEWALS = frozenset({calls.KEEP_ALIVE.path, calls.KEEP_CREATING.path})
_IN_ANY_NAMESPACE = frozenset({calls.IMPORT.path, calls.REMOVE_NAMESPACE.path})
"""The calls that take a stray namespace even if it does not exist."""


class Runtime:
    """An engine's connections and session in one process.

    The engine and all operations in progress refer to it. Its connections close when the last
    reference is gone.
    """

    def __init__(
        self,
        endpoints: Sequence[str],
        session_idle: float,
        connected_as: Runtime | None,
        parent: Runtime | None = None,
        credential: str | None = None,
        inherited: Sequence[Grant] = (),
    ) -> None:
        self.pid = os.getpid()
        # Keeps the owner of the connections alive.
        self._connected_as = connected_as
        if connected_as is not None:
            self.pool: Pool = connected_as.pool
        else:
            self.pool = Pool(loop.here(), endpoints, parent.pool if parent else None, credential)
            for address in _learned_from(endpoints) if parent is None else ():
                self.pool.note_confirmed(address)
            # This runs in the loop's next round, at the latest with the next connection probe.
            self.pool.loop.call_when_freed(self, self.pool.close)
        self.sessions = Sessions(self, session_idle)
        self.ends = Ends()
        self.takes_any_name = False
        """See ``Engine.takes_any_name``."""
        self.has_net = True
        """See ``Engine.has_net``."""
        # The stray namespaces that were found to exist. They stay usable when they become empty.
        self._found: set[str] = set() if connected_as is None else connected_as._found
        self.on_stale_fence: set[Callable[[int, int], None]] = (
            set() if connected_as is None else connected_as.on_stale_fence
        )
        """Called with the change source and the token of a refused fence, before the writer is."""
        self._token_changes = self.pool.token_changes
        self._grants = inherited
        self._lapses = lapses.here()

    def grants_around(self) -> Around | None:
        """The grants that the writes of the running coroutine may get, if there are any."""
        scope = task.running_scope
        if not scope.has_environment:
            return Around(scope.grants, ()) if scope.grants else None
        lapsed = self._lapses.now() if self.has_net else ()
        if self._grants or scope.grants or lapsed:
            return Around((*self._grants, *scope.grants), lapsed)
        return None

    def is_other_cluster(self, cluster: str | None) -> bool:
        """Whether a call bound to this cluster can never be carried out."""
        return self.pool.is_other_cluster(cluster)

    def learn(self, answer: Res) -> Res:
        """Records the ids in an answer if the pool tracks them. Returns the answer."""
        told = self.pool.told
        if told is not None and header_of(answer).cluster_id == self.pool.cluster:
            told.take_in(answer)
        return answer

    async def read(
        self,
        call: Call[Req, Res],
        request: Req,
        deadline: Deadline,
        cluster: str | None = None,
        reach_by: Deadline | None = None,
    ) -> Res:
        """Makes a call that is safe to repeat."""
        if stray.is_stray(namespace := _namespace_of(call.path, request), STRAY_OR_BLANK):
            await self.check_namespace(namespace, deadline, reach_by)
        plan = Unary(call, request, self.pool.cluster_of(request, cluster), self.pool.levels)
        if plan.level:
            plan.cluster = await self._require(plan.level, deadline, plan.cluster, reach_by)
        return self.learn(await self._run(plan, deadline, reach_by))

    async def ask(
        self, address: str, call: Call[Req, Res], request: Req, deadline: Deadline
    ) -> Res:
        """Asks one node, once, whichever cluster it belongs to."""
        plan = Unary(call, request, "", self.pool.levels)
        return await attempts.run_at(self.pool, plan, self.pool.at(address), deadline)

    async def write(
        self, call: Call[Req, Res], request: Req, deadline: Deadline, cluster: str | None = None
    ) -> Res:
        """Makes a write, exactly once."""
        while True:
            only_cluster = self.pool.cluster_of(request, cluster)
            token_changes = self.pool.token_changes
            pending = await self.begin(call, request, deadline, only_cluster)
            try:
                return await pending.run(Run.ONLY, deadline)
            except OtherCluster:
                # It certainly changed nothing in the replaced cluster.
                if only_cluster:
                    raise
            except SessionExpired:
                # It certainly changed nothing in the session of a credential that was replaced.
                if token_changes == self.pool.token_changes:
                    raise
            finally:
                # The outcome is unknown or the call was cancelled, and the caller cannot resend it.
                pending.give_up()

    async def begin(
        self, call: Call[Req, Res], request: Req, deadline: Deadline, cluster: str | None = None
    ) -> Pending[Req, Res]:
        """Numbers a write without sending it. May open a session."""
        try:
            await self.check_namespace(_namespace_of(call.path, request), deadline)
            if needed := level.needed(request):
                cluster = await self._require(needed, deadline, cluster)
        except Unavailable as error:
            raise before_sending(error) from None
        seq = await self.number(call, deadline, cluster)
        choice = None
        if (around := self.grants_around()) is not None and fences.is_write(request):
            try:
                choice = await self._choose(request, around, seq.session.cluster, deadline)
            except BaseException:
                seq.decide(was_carried_out=False)
                raise
        return Pending(self, call, Fenced(request, choice), seq, deadline.remaining())

    async def _choose(
        self, request: Message, around: Around, cluster: str, deadline: Deadline
    ) -> Choice:
        takes_foreign = False
        if fences.has_foreign(request, around, cluster):
            try:
                takes_foreign = await self.has_level(level.FENCE_NAMESPACES, deadline)
            except Unavailable as error:
                raise before_sending(error) from None
        return Choice(request, around, Target(cluster, self.pool, takes_foreign))

    async def number(self, call: Call[Req, Res], deadline: Deadline, cluster: str | None) -> Seq:
        """Allots the number of a write."""
        self._check(cluster)
        if self._token_changes != self.pool.token_changes:
            # A session belongs to the credential that opened it.
            self._token_changes = self.pool.token_changes
            self.sessions.take()
        seq = None
        while seq is None:
            session = await self.sessions.current(deadline)
            self._check(cluster)
            until = deadline.at_most(session.call_seconds_max)
            seq = await session.allot(until, is_renewal=call.path in _RENEWALS)
        return seq

    async def has_level(self, wanted: int, deadline: Deadline) -> bool:
        """Whether the client's cluster has a feature level, for a choice between two requests.

        Only a yes is remembered, so a no costs a call.

        Raises:
            Unavailable: it had to ask, and got no answer.
        """
        levels = self.pool.levels
        if levels.of(self.pool.cluster) < wanted:
            await self.read(calls.LIST_MEMBERS, ListMembersRequest(), deadline)
        return levels.of(self.pool.cluster) >= wanted

    async def _require(
        self, needed: int, deadline: Deadline, cluster: str | None, reach_by: Deadline | None = None
    ) -> str:
        """Returns ``cluster``, or else the client's, once it has told that it has this level.

        Raises:
            Refused: as ``UPGRADE_PENDING``.
        """
        meant = cluster or self.pool.cluster
        if self.pool.levels.of(meant) >= needed:
            return meant
        # The read is linearizable, because a node may lag.
        listed = await self.read(
            calls.LIST_MEMBERS, ListMembersRequest(), deadline, cluster, reach_by
        )
        if listed.header.cluster_level < needed:
            raise level.upgrade_pending(listed.header)
        return listed.header.cluster_id

    def note_stale(self, source: int, token: int) -> None:
        """Tells the handles of a claim that its fence was refused."""
        for tell in list(self.on_stale_fence):
            tell(source, token)

    async def stream(
        self,
        call: StreamCall[Req, Res],
        request: Req,
        deadline: Deadline,
        cluster: str | None = None,
    ) -> Stream[Res]:
        """Opens a stream of responses at any node."""
        await self.check_namespace(_namespace_of(call.path, request), deadline)
        plan = _Opening(self, call, request, cluster)
        try:
            return await self._run(plan, deadline)
        except Refused:
            for stream in plan.opened:
                stream.cancel()
            raise

    async def exchange(
        self,
        call: ExchangeCall[Req, Res],
        deadline: Deadline,
        avoid: str | None,
        cluster: str | None = None,
    ) -> Exchange[Req, Res]:
        """Opens a bidirectional stream to a node. Uses `avoid` only as a last resort."""
        self._check(cluster)
        attempts, denials = {}, {}
        endpoints = sorted(self.pool.in_order(), key=lambda endpoint: endpoint.address == avoid)
        for endpoint in endpoints:
            if deadline.has_passed():
                break
            try:
                link = endpoint.link or await endpoint.connect()
                return Exchange(call, link, self, cluster)
            except (ConnectError, rpc.Status) as error:
                endpoint.mark_bad()
                attempts[endpoint.address] = Attempt(endpoint.address, None, str(error))
                denials[endpoint.address] = getattr(error, "denial", None)
        raise_if_all_denied(denials)
        summary = f"{call.service}.{call.name} found no connection"
        raise Unavailable(summary, [attempts[address] for address in sorted(attempts)])

    def _run(
        self, plan: Plan[R], deadline: Deadline, reach_by: Deadline | None = None
    ) -> Awaitable[R]:
        """Makes a call that may be the client's first. Writes first open a session through here."""
        if self.pool.endpoint_check.is_certain:
            return attempts.run(self.pool, plan, deadline, Run.ONLY, reach_by)
        return self._run_first(plan, deadline, reach_by)

    async def _run_first(self, plan: Plan[R], deadline: Deadline, reach_by: Deadline | None) -> R:
        endpoint_check, began = self.pool.endpoint_check, clock.monotonic()
        try:
            response = await attempts.run(self.pool, plan, deadline, reach_by=reach_by)
        except Refused:
            await endpoint_check.check(clock.monotonic() - began)
            raise
        except Unavailable:
            endpoint_check.refuse_if_noted()
            raise
        await endpoint_check.check(clock.monotonic() - began)
        return response

    async def check_namespace(
        self, name: str, deadline: Deadline, reach_by: Deadline | None = None
    ) -> None:
        """Refuses a stray namespace unless it exists; see ``stray``."""
        if name in self._found or self.takes_any_name or not stray.is_stray(name, STRAY_OR_BLANK):
            return
        # A local read comes first, so that local reads in this namespace need no quorum.
        for local in (True, False):
            request = ListNamespacesRequest(read=ReadOptions(local=local), only_name=name)
            listed = await self.read(calls.LIST_NAMESPACES, request, deadline, None, reach_by)
            if any(one.name == name for one in listed.namespaces):
                self._found.add(name)
                return
        raise stray.refusal("namespace", name, STRAY_OR_BLANK)

    def _check(self, cluster: str | None) -> None:
        """Raises OtherCluster if a call bound to this cluster can never be carried out."""
        if self.pool.is_other_cluster(cluster):
            raise other_cluster(cluster or "", self.pool.cluster)


class _Opening(Plan[Stream[Res]]):
    """Opens a stream of responses. The deadline is for the first one, so it has no time-out."""

    call: StreamCall[Any, Res]

    def __init__(
        self, runtime: Runtime, call: StreamCall[Req, Res], request: Req, cluster: str | None
    ) -> None:
        self.call = call
        self.cluster = cluster
        self.opened: list[Stream[Res]] = []
        self._runtime = runtime
        self._encoded = request.SerializeToString()

    def send(self, link: Link, *_: object, **__: object) -> Future[Stream[Res]]:
        return task.start(self._open_at(link))

    def read(self, result: Stream[Res]) -> Stream[Res]:
        return result

    def header(self, response: Stream[Res]) -> ResponseHeader:
        return header_of(response.first)

    async def _open_at(self, link: Link) -> Stream[Res]:
        stream = Stream(self.call, link, self._encoded, self._runtime, self.cluster)
        await stream.begin()
        self.opened.append(stream)
        return stream


def _namespace_of(path: str, request: Message) -> str:
    """The namespace to check before a request; empty if there is none."""
    return "" if path in _IN_ANY_NAMESPACE else getattr(request, "namespace", "")


def _learned_from(endpoints: Sequence[str]) -> list[str]:
    """The nodes that an enclosing ``holdfast lock`` or ``claim`` has learned from these endpoints.

    That list includes the endpoints. If it lacks one, a script has changed ``HOLDFAST_ENDPOINTS``,
    perhaps to another cluster, and no call may fall back to the inherited nodes.
    """
    given, learned = (
        os.environ.get(name, "").replace(",", " ").split()
        for name in ("HOLDFAST_ENDPOINTS", "HOLDFAST_LEARNED_ENDPOINTS")
    )
    return learned if given and given == list(endpoints) and set(given) <= set(learned) else []
