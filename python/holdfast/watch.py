"""Watches: ordered streams of a namespace's changes that survive node failures.

A watch has one open stream to any node, and a cursor after the last change that it returned. When
the stream breaks or falls silent, the watch opens a new one from the cursor, on another node if
possible.

Invariants:
- The cursor advances only past changes that were returned, or past revisions that a node reports as
  having no matches. So no change is missed or repeated.
- A node without enough history ends the watch only if no other answering node has that history. A
  node that cannot serve, such as one that is cut off, delays that end only briefly.
- A cursor belongs to one cluster. If that cluster is replaced, the watch ends.
- A cancelled call restarts neither the search for a node nor the count of a stream's silence.
"""

from __future__ import annotations

import os
from collections import deque
from concurrent.futures import CancelledError
from dataclasses import replace
from typing import TYPE_CHECKING

from holdfast._engine import answer, arguments, clock, jitter, rpc, task
from holdfast._engine.answer import Answer, Fate
from holdfast._engine.deadline import Deadline
from holdfast._engine.endpoint import ConnectError
from holdfast._engine.errand import Errand
from holdfast._engine.pool import ForeignClusterError
from holdfast._engine.stream import Stream
from holdfast._engine.task import wait
from holdfast._events import (
    Change,
    ChangeSourceChanged,
    ChangeSourceFilter,
    CreatorChanged,
    Event,
    LockChanged,
    LockFilter,
    MasterChanged,
    MasterFilter,
    ObjectCreated,
    StateDeleted,
    StateFilter,
    StatePut,
    StoredObjectChanged,
    StoredObjectFilter,
    VariableChanged,
    VariableFilter,
    WatchFilter,
    decode_change,
    encode_filter,
)
from holdfast._wire import calls, watch_pb2
from holdfast.errors import Attempt, Compacted, Header, HoldfastError, Reason, Refused, Unavailable

if TYPE_CHECKING:
    from collections.abc import Sequence

    from holdfast._engine.context import Context
    from holdfast._engine.endpoint import Endpoint

__all__ = [
    "Change",
    "ChangeSourceChanged",
    "ChangeSourceFilter",
    "CreatorChanged",
    "Event",
    "LockChanged",
    "LockFilter",
    "MasterChanged",
    "MasterFilter",
    "ObjectCreated",
    "StateDeleted",
    "StateFilter",
    "StatePut",
    "StoredObjectChanged",
    "StoredObjectFilter",
    "VariableChanged",
    "VariableFilter",
    "Watch",
    "WatchFilter",
]

PROGRESS_SECONDS = 1.0
"""Default interval between progress messages on an idle stream, in seconds."""
_SILENCE_SECONDS = 4.0
"""Silence after which a stream counts as broken. A longer progress interval extends it."""
_PAUSE_FIRST = 0.02
"""Pause after all endpoints have failed, in seconds; doubles from round to round."""
_PAUSE_MAX = 0.4
"""Longest pause between rounds, in seconds."""
_REFUSED_ROUNDS_MAX = 7
"""Rounds for which a refusal waits for nodes that cannot serve yet: about a second in all."""
_ABOUT_NODE = frozenset({Reason.COMPACTED, Reason.TOO_MANY_WATCHES, Reason.UNIMPLEMENTED})
"""Refusals that are specific to one node. Another node may accept the watch."""


class Watch:
    """A stream of changes. The operations are coroutines; :meth:`close` ends the watch."""

    def __init__(
        self,
        context: Context,
        filters: Sequence[WatchFilter],
        from_revision: int | None,
        progress: float = PROGRESS_SECONDS,
    ) -> None:
        self._progress = progress
        self._filters = [encode_filter(one) for one in filters]
        # The watch is bound to one cluster, at the latest when its first stream opens.
        self._context = context.of(_home(context, self._filters, from_revision))
        # All matching changes up to here were returned. None until the first stream reports its
        # start.
        self._cursor = None if from_revision is None else max(0, from_revision - 1)
        # Changes after the cursor that were received but not yet returned, and the cursor's
        # position after the last of them.
        self._received: deque[Change] = deque()
        self._through = self._cursor or 0
        self._stream: Stream[watch_pb2.WatchResponse] | None = None
        self._last: str | None = None  # the last stream's endpoint; others are tried first
        self._sound: str | None = None  # that of a stream which was replaced; it is tried first
        self._report_at = 0  # the revision at which a node is to report its progress at once
        self._asked_at = 0  # the same, as the last stream was asked
        self._connecting: Errand[None] = Errand()
        self._waiting_since: float | None = None  # for the stream's next response
        self._is_closed = False
        self._pid = os.getpid()

    @classmethod
    async def open(
        cls,
        context: Context,
        filters: Sequence[WatchFilter],
        from_revision: int | None,
        progress: float = PROGRESS_SECONDS,
    ) -> Watch:
        """Opens a watch.

        Every change that is acknowledged after this returns will be reported.

        Raises:
            OtherCluster: a filter contains an id of a cluster that was replaced.
            HoldfastError: as :meth:`next`.
        """
        arguments.check("from_revision", from_revision, "int | None")
        watch = cls(context, filters, from_revision, progress)
        runtime = context.engine.runtime
        await runtime.check_namespace(context.namespace, context.deadline())
        try:
            await watch._connect()
        except Unavailable:
            runtime.pool.endpoint_check.refuse_if_noted()
            raise
        return watch

    @property
    def revision(self) -> int:
        """All changes up to this revision have been reported.

        A new watch from the next revision continues where this one left off.
        """
        return self._cursor or 0

    async def next(self) -> Change:
        """Waits for the next change and returns it. Only one call at a time.

        Raises:
            Unavailable: no node could be reached within the time-out of a call; calling again
                continues at the same position.
            Compacted: no node still has the changes from there on, or another cluster has replaced
                this one: read the state and watch from its revision.
            NotFound: a filter names the id of a removed object, master or change source.
        """
        await self.arrived()
        return self.take()

    @property
    def has_arrived(self) -> bool:
        """Whether there is a change to :meth:`take`."""
        return bool(self._received)

    async def arrived(self) -> None:
        """Waits until there is a change to :meth:`take`; errors as :meth:`next`."""
        while not self._received:
            await self._receive()

    def close(self) -> None:
        """Ends the watch. Pending calls for the next change raise ``CancelledError``."""
        self._is_closed = True
        self._break_off()

    def take(self) -> Change:
        """Returns the next change, which must already have arrived."""
        change = self._received.popleft()
        if not self._received:
            self._cursor = self._through
        elif self._received[0].revision > change.revision:
            self._cursor = change.revision
        return change

    def _report(self, revision: int) -> None:
        """Asks for a response as soon as the watch has reached a revision, even without a change.

        An open stream is replaced for that, and a pending ``_receive`` returns.
        """
        self._report_at = revision
        stream = self._stream
        if stream is not None and self._through < revision != self._asked_at:
            self._stream, self._sound = None, stream.endpoint
            stream.cancel()

    async def _receive(self) -> None:
        """Opens a stream, or else waits for one response, which may have no changes."""
        if self._pid != os.getpid():
            # The stream belongs to the parent, so this process opens its own.
            self._pid, self._stream = os.getpid(), None
        stream = self._stream
        if stream is None:
            self._waiting_since = None
            await self._connecting.run(self._connect)
            self._report(self._report_at)  # It may have been asked for meanwhile.
            return
        self._waiting_since = since = self._waiting_since or clock.monotonic()
        until = since + _SILENCE_SECONDS + self._progress - PROGRESS_SECONDS
        try:
            response = await wait(stream.receive(silence=until - clock.monotonic()))
        except HoldfastError:
            # The node is stopping, has dropped a slow reader, or is silent.
            response = None
        except CancelledError:
            if self._stream is stream or self._is_closed:
                raise
            return
        self._waiting_since = None
        if response is None:
            self._break_off()
            self._context.engine.runtime.pool.refresh()
        else:
            self._take_in(response)

    def _take_in(self, response: watch_pb2.WatchResponse) -> None:
        self._context.engine.runtime.pool.note_leader(response.header)
        self._through = max(self._through, response.header.revision)
        for event in response.events:
            change = decode_change(event)
            if change is not None:
                self._received.append(change)
        if not self._received:
            self._cursor = self._through

    def _break_off(self) -> None:
        stream, self._stream = self._stream, None
        if stream is not None:
            self._last, self._sound = stream.endpoint, None
            stream.cancel()

    async def _connect(self) -> None:
        """Opens a stream at any node, from the cursor on."""
        pool = self._context.engine.runtime.pool
        deadline = self._context.deadline()
        faults = pool.faults()
        if faults is not None:
            raise _unavailable({one: Attempt(one, None, faults[one]) for one in faults})
        attempts: dict[str, Attempt] = {}
        pause, refused_rounds = _PAUSE_FIRST, 0
        while True:
            refused: Answer | None = None
            others_may_answer = False
            denials = {}
            endpoints = self._in_order()
            for nth, endpoint in enumerate(endpoints):
                if self._is_closed:
                    raise CancelledError
                if pool.is_other_cluster(self._context.cluster):
                    raise _replaced(f"cluster {self._context.cluster}", pool.cluster)
                # Silent nodes must leave time to report a refusal.
                shares = 1 if refused is None else len(endpoints) - nth + 1
                said = await self._try(endpoint, Deadline(deadline.remaining() / shares))
                if said is None:
                    return
                attempts[endpoint.address] = Attempt(endpoint.address, said.reason, said.message)
                denials[endpoint.address] = said.denial
                if said.fate == Fate.REFUSED:
                    if said.reason not in _ABOUT_NODE:
                        raise said.error()
                    refused = said
                others_may_answer |= said.fate == Fate.ELSEWHERE
                if deadline.has_passed():
                    raise _unavailable(attempts)
            answer.raise_if_all_denied(denials)
            pausing = pause * jitter.uniform(0.5, 1.0)
            # Report a node's refusal only after all other nodes have been tried.
            if refused is not None:
                refused_rounds += 1
                is_late = deadline.remaining() - pausing <= self._context.call_seconds / 2
                if not others_may_answer or is_late or refused_rounds == _REFUSED_ROUNDS_MAX:
                    raise refused.error()
            if deadline.remaining() <= pausing:
                raise _unavailable(attempts)
            await task.sleep(pausing)
            pause = min(pause * 2, _PAUSE_MAX)

    def _in_order(self) -> list[Endpoint]:
        """All endpoints in random order, so that watches spread over the nodes.

        Learned followers sort late, then recent failures, and the one that just failed sorts last.
        """
        pool = self._context.engine.runtime.pool
        endpoints = pool.in_order()
        jitter.shuffle(endpoints)
        last, sound = self._last, self._sound
        return sorted(
            endpoints,
            key=lambda it: (it.address == last, it.is_avoided, it.address != sound, pool.rank(it)),
        )

    async def _try(self, endpoint: Endpoint, deadline: Deadline) -> Answer | None:
        """Opens a stream at one node; None if that worked."""
        opening = task.start(self._open_at(endpoint))
        try:
            self._stream = await task.within(min(deadline.remaining(), _SILENCE_SECONDS), opening)
        except TimeoutError:
            if not deadline.has_passed():
                endpoint.mark_bad()
            return Answer(Fate.UNKNOWN, answer.SILENCE)
        except ConnectError as error:
            endpoint.mark_bad()
            return Answer(Fate.NOT_SENT, str(error), denial=error.denial)
        except ForeignClusterError as error:
            endpoint.mark_bad()
            return Answer(Fate.UNKNOWN, str(error), answer.FOREIGN)
        except rpc.Status as status:
            said = self._context.engine.runtime.pool.hear(endpoint, answer.read(status))
            if said.fate in (Fate.UNKNOWN, Fate.NOT_SENT):
                endpoint.mark_bad()
            return said
        if self._is_closed:
            self._break_off()
            raise CancelledError
        endpoint.mark_good()
        return None

    async def _open_at(self, endpoint: Endpoint) -> Stream[watch_pb2.WatchResponse]:
        """Opens a stream at one node, and waits until it says where it begins."""
        link = endpoint.link or await endpoint.connect()
        request = watch_pb2.WatchRequest(
            namespace=self._context.namespace,
            from_revision=0 if self._cursor is None else self._cursor + 1,
            filters=self._filters,
            progress_ms=round(self._progress * 1000),
            progress_at_revision=self._report_at,
        )
        self._asked_at = self._report_at
        runtime, began = self._context.engine.runtime, clock.monotonic()
        cluster = self._context.cluster
        stream = Stream(calls.WATCH, link, request.SerializeToString(), runtime, cluster)
        await stream.begin()
        header = Header.of(stream.first.header)
        runtime.pool.observe(endpoint, header, has_answered=False)
        if runtime.is_other_cluster(cluster):
            # The node should have refused the watch. Its changes must not pass for ours.
            stream.cancel()
            raise ForeignClusterError(f"belongs to cluster {header.cluster_id}")
        try:
            await runtime.pool.endpoint_check.check(clock.monotonic() - began)
        except (CancelledError, Refused):
            stream.cancel()
            raise
        if cluster is None and header.cluster_id:
            self._context = replace(self._context, cluster=header.cluster_id)
        runtime.learn(stream.first)
        # A watch without a start revision begins here. Later streams only echo the requested
        # revision.
        if self._cursor is None:
            self._cursor = header.revision
        self._through = max(self._through, self._cursor)
        return stream


def _unavailable(attempts: dict[str, Attempt]) -> Unavailable:
    met = [attempts[address] for address in sorted(attempts)]
    return Unavailable("Watch.Watch got no answer in time", met)


def _replaced(old: str, cluster: str) -> Compacted:
    message = f"cluster {cluster} has replaced {old}; read the state and watch from its revision"
    return Compacted(Reason.COMPACTED, message)


def _home(
    context: Context, filters: Sequence[watch_pb2.WatchFilter], from_revision: int | None
) -> str | None:
    """The only cluster to watch; None for the client's current one.

    Raises:
        Compacted: the revision appears to come from a replaced cluster.
        OtherCluster: an id in the filters comes from a replaced cluster.
    """
    pool = context.engine.runtime.pool
    # Every cluster begins at 1.
    revision = from_revision if from_revision != 1 else None
    if revision and pool.told is not None and not pool.told.reaches(revision):
        raise _replaced(f"the one of revision {revision}", pool.cluster)
    homes = [pool.cluster_of(one, context.cluster) for one in filters]
    return next(filter(None, homes), pool.cluster if revision else None)
