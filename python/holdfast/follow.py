"""Follows the values of one state object, through outages and lost history.

A ``Follower`` lists the values that are newer than its position, sorts them by revision, and then
watches from the revision of that list. It lists again whenever the watch ends as compacted.

Invariants:
- Batches with values have rising revisions.
- The pages of a list are read at different revisions. A value that is newer than the first page is
  left to the watch, so no cursor passes a write that an earlier page has missed.
- A known key that such a list lacks may have been deleted after the first page. So the list is
  withheld until the watch has passed the last page, and reports only the deletes that it has not.
- For the same reason, the consumer has caught up only once the watch has passed the last page.
  Until then, the last ready batch is withheld, so that it can carry the mark.
"""

from __future__ import annotations

import logging
import math
import re
from collections import deque
from concurrent.futures import CancelledError
from dataclasses import dataclass, field
from operator import itemgetter
from typing import TYPE_CHECKING
from urllib.parse import quote

from holdfast._engine import arguments, clock, paging, task
from holdfast._engine.errand import Errand
from holdfast._engine.pasted import trimmed
from holdfast._wire import calls, state_pb2
from holdfast.errors import BadRequest, Compacted, OtherCluster, Reason, Refused, Unavailable
from holdfast.watch import ObjectCreated, StateDeleted, StateFilter, StatePut, Watch

if TYPE_CHECKING:
    from holdfast._engine.context import Context

log = logging.getLogger("holdfast")

_PAUSE = 0.2
"""Pause after a call that no node has answered, in seconds."""
_SILENCE = 2.5
"""The silence after which the watch's next report gives an empty batch, in seconds."""
_CURSOR = re.compile(r"([0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}):([^:]+:[0-9]+):([0-9]{1,20})")
"""A cursor is CLUSTER:NAMESPACE:OBJECT:REVISION, in every client library."""


@dataclass(frozen=True, init=False)
class Batch:
    """The values that one revision has written."""

    revision: int
    values: dict[str, bytes | None]
    """The values by key; None for a deleted key. A batch of a gap or of progress may have none."""
    cursor: str
    """Store it after handling the batch, and pass it as ``after`` to resume."""
    after_gap: bool = field(default=False, compare=False)
    """Whether history was lost before this batch, which may have hidden deletes. A consumer that
    keeps a copy then lists the object, and drops the keys that the list lacks."""

    _is_caught_up = False

    def __init__(
        self,
        revision: int,
        values: dict[str, bytes | None],
        cursor: str,
        after_gap: bool = False,
        caught_up: bool = False,
    ) -> None:
        # The generated method of a frozen class takes twice as long, which a backlog feels.
        own = self.__dict__
        own["revision"], own["values"], own["cursor"] = revision, values, cursor
        own["after_gap"] = after_gap
        if caught_up:
            own["_is_caught_up"] = True

    @property
    def caught_up(self) -> bool:
        """Whether this batch completes the object's present values.

        One batch says so after the start, and one after each gap. If there is nothing to deliver,
        that is the next change, unless you ask for ``progress``.
        """
        return self._is_caught_up


@dataclass
class _Scan:
    """A list in progress."""

    revision: int = 0
    last_name: str = ""
    keys: set[str] = field(default_factory=set)
    batches: dict[int, dict[str, bytes | None]] = field(default_factory=dict)


@dataclass
class _Missing:
    """Known keys that a list lacks, and the revisions of its first and last page."""

    keys: set[str]
    first: int
    last: int


class Follower:
    """An object's present values in the order of their revisions, and then each change.

    If no node has the history of a gap, only the latest value of each key arrives. A delete in such
    a gap arrives only if this ``Follower`` has seen the key. It keeps those keys in memory, and
    while it catches up from a list, all values that it has yet to deliver.

    Iteration over a follower of ``turn.state`` ends when the work is asked to stop.
    """

    def __init__(self, context: Context, object_id: int, after: str | None, progress: bool) -> None:
        arguments.check("object_id", object_id, "int")
        arguments.check("after", after, "str | None")
        arguments.check("progress", progress, "bool")
        self._context = context
        self._object_id = object_id
        self._subject = f"{quote(context.namespace or 'default', safe='')}:{object_id}"
        self._after = trimmed(after or "")
        # Everything up to this revision is delivered or ready. None until the cursor is checked.
        self._position: int | None = None
        self._keys: set[str] = set()
        self._ready: deque[tuple[int, dict[str, bytes | None]]] = deque()
        self._missing: _Missing | None = None  # while it is set, the ready batches are withheld
        self._is_after_gap = False
        # The last batch up to this revision says `caught_up`, or else the next one. It is infinite
        # until a list tells it, and None once a batch has said so.
        self._mark: float | None = math.inf
        self._withholds_last = False
        # When an empty batch is due; None unless the consumer has asked for progress.
        self._progress_due = 0.0 if progress else None
        self._reading: Errand[state_pb2.ListStateResponse] = Errand()
        self._scan = None if self._after else _Scan()
        self._watch: Watch | None = None
        self._has_warned = False
        self._is_closed = False

    async def next(self, seconds: float | None = None) -> Batch | None:
        """Waits for the next batch, through any outage. Only one call at a time.

        Returns None if no batch has arrived after ``seconds``. Without them, it has no time limit.

        Raises:
            StaleFence: it is a follower of ``turn.state``, and the turn is over.
            OtherCluster: the cursor or this ``Follower`` belongs to another cluster. After a
                restore, a recovery or a fork, follow again from the stored cursor. If that cursor
                has seen writes that are gone, ``fields["cursor"]`` says where to resume, but a
                consumer that keeps a copy must start again.
            BadRequest: the cursor is malformed, or not one of this object; or the cursor or this
                ``Follower`` is older than an import of the object. Starting again then repeats
                every value.
            NotFound: the object does not exist, or was removed.
        """
        await self.arrived(seconds)
        return self.take()

    @property
    def has_arrived(self) -> bool:
        """Whether there is a batch to :meth:`take`."""
        return len(self._ready) > self._withholds_last and self._missing is None

    @property
    def is_stopping(self) -> bool:
        """Whether an iteration should end."""
        return self._context.is_stopping

    async def arrived(self, seconds: float | None = None) -> None:
        """Waits up to ``seconds`` for a batch to :meth:`take`; errors as :meth:`next`."""
        if seconds is None:
            await self._context.until_end(self._catch_up)
            return
        limit = arguments.seconds("seconds", seconds)
        arriving = task.start(self.arrived())
        try:
            await task.first(arriving, seconds=limit)
            if arriving.done():
                arriving.result()
        finally:
            arriving.cancel()

    async def arrived_or_stopping(self) -> None:
        """As :meth:`arrived`, but also returns when :attr:`is_stopping`."""
        await self._context.until_stopping(self._catch_up)

    def take(self) -> Batch | None:
        """Returns the next batch if it has arrived. An old owner gets none of those that wait."""
        self._context.check()
        if not self.has_arrived:
            return None
        revision, values = self._ready.popleft()
        after_gap, self._is_after_gap = self._is_after_gap, False
        caught_up = False
        if self._mark is not None:
            following = self._ready[0][0] if self._ready else (self._position or 0) + 1
            if caught_up := following > self._mark:
                self._mark = None
        if self._progress_due is not None:
            self._progress_due = clock.monotonic() + _SILENCE
        cursor = f"{self._context.cluster}:{self._subject}:{revision}"
        return Batch(revision, values, cursor, after_gap, caught_up)

    def close(self) -> None:
        """Stops following. A pending call for the next batch raises ``CancelledError``."""
        self._is_closed = True
        if watch := self._watch:
            watch.close()

    async def _catch_up(self) -> None:
        while not self.has_arrived:
            if self._is_closed:
                self.close()  # A watch may have opened since.
                raise CancelledError
            try:
                await self._step()
                self._has_warned = False
                self._report_progress()
            except Compacted:
                self._list_again()
            except Refused:
                # The refusal comes again after the withheld batches.
                self._release()
                self._withholds_last = False
                if not self._ready:
                    raise
            except Unavailable as error:
                if not self._has_warned:
                    log.warning("cannot follow object %d; retrying: %s", self._object_id, error)
                self._has_warned = True
                await task.sleep(_PAUSE)

    def _report_progress(self) -> None:
        """After an answer of the cluster, releases the marked batch, or adds an empty one."""
        position, mark, watch = self._position or 0, self._mark, self._watch
        self._withholds_last = mark is not None and position < mark < math.inf
        if self._progress_due is None or self._ready or self._missing or self._scan:
            return
        if mark is None:
            is_due = bool(watch and watch._stream) and clock.monotonic() >= self._progress_due
        else:
            is_due = position >= mark
        if is_due:
            self._ready.append((position, {}))

    async def _step(self) -> None:
        if self._position is None:
            # Without a cursor, this page begins the list. With one, its items do not count.
            first = await self._page("", limit=1 if self._after else 0)
            self._position = self._start(first)
            self._context = self._context.of(first.header.cluster_id)
            if self._scan is None:
                self._mark = first.header.revision
            else:
                await self._list(self._scan, self._position, first)
        elif self._scan is not None:
            page = await self._page(self._scan.last_name)
            if self._position:
                _check_age(self._position, page)
            await self._list(self._scan, self._position, page)
        elif self._watch is None:
            filters = [StateFilter(self._object_id)]
            self._watch = Watch(self._context, filters, self._position + 1)
            self._watch._report(int(self._mark or 0))
        else:
            await self._receive(self._watch)

    def _start(self, first: state_pb2.ListStateResponse) -> int:
        """Checks the cursor, and returns its revision."""
        if not self._after:
            return 0
        parts = _CURSOR.fullmatch(self._after)
        if not parts:
            raise BadRequest(Reason.BAD_CURSOR, f"the cursor {self._after!r} is malformed")
        meant, subject, revision = parts[1], parts[2], int(parts[3])
        cluster, last = first.header.cluster_id, first.predecessors.get(meant)
        if meant != cluster and (last is None or revision > last):
            fields = {"meant": meant, "present": cluster}
            message = f"the cursor is of cluster {meant}, not {cluster}; start again without it"
            if last is not None and subject == self._subject:
                _check_age(last, first)
                fields["cursor"] = restored = f"{cluster}:{subject}:{last}"
                message = (
                    f"the cursor has seen writes of cluster {meant} that a restore, a recovery or "
                    f"a fork has left out; resume after {restored}, but a mirror must start again"
                )
            raise OtherCluster(Reason.OTHER_CLUSTER, message, fields)
        if subject != self._subject or revision > first.header.revision:
            raise BadRequest(Reason.BAD_CURSOR, f"{self._after!r} is not a cursor of this object")
        _check_age(revision, first)
        return revision

    async def _page(self, after: str, limit: int = 0) -> state_pb2.ListStateResponse:
        request = state_pb2.ListStateRequest(
            namespace=self._context.namespace,
            object_id=self._object_id,
            after_name=after,
            limit=limit,
            with_predecessors=self._position is None and bool(self._after),
        )
        return await self._reading.run(lambda: self._context.read(calls.LIST_STATE, request))

    async def _list(self, scan: _Scan, position: int, first: state_pb2.ListStateResponse) -> None:
        """Reads the pages that follow ``first``, and makes the batches ready."""
        scan.revision = scan.revision or first.header.revision
        async for page in paging.pages(
            first, lambda page: page.items, lambda last: self._page(last.name)
        ):
            if self._is_closed:
                return
            for item in page.items:
                scan.last_name = name = item.name
                scan.keys.add(name)
                if position < (revision := item.mod_revision) <= scan.revision:
                    scan.batches.setdefault(revision, {})[name] = item.value
        self._missing = _Missing(self._keys - scan.keys, scan.revision, page.header.revision)
        self._is_after_gap |= 0 < position < scan.revision
        if self._is_after_gap or self._mark is not None:
            self._mark = page.header.revision
        self._ready.extend(sorted(scan.batches.items(), key=itemgetter(0)))
        self._position, self._keys, self._scan = scan.revision, scan.keys, None
        if not self._missing.keys or page.header.revision == scan.revision:
            self._release()

    async def _receive(self, watch: Watch) -> None:
        """Takes one response, which has only whole revisions."""
        await watch._receive()
        batches: dict[int, dict[str, bytes | None]] = {}
        created = 0
        while watch.has_arrived and not created:
            change = watch.take()
            event = change.event
            if isinstance(event, StatePut):
                batches.setdefault(change.revision, {})[event.name] = event.value
                self._keys.add(event.name)
            elif isinstance(event, StateDeleted):
                batches.setdefault(change.revision, {})[event.name] = None
                self._keys.discard(event.name)
            elif isinstance(event, ObjectCreated):
                created = change.revision
        self._ready.extend(batches.items())
        self._position = created - 1 if created else watch.revision
        if created:
            # An import has brought the object back after a removal. The list tells whether that is
            # refused.
            watch.close()
            self._list_again()
        elif self._missing and self._position >= self._missing.last:
            self._release()

    def _list_again(self) -> None:
        self._release()
        self._watch, self._scan, self._withholds_last = None, _Scan(), False
        if self._mark is not None:
            self._mark = math.inf

    def _release(self) -> None:
        """Completes a withheld list with the deletes of its gap."""
        missing = self._missing
        if missing is None:
            return
        for revision, values in self._ready:
            if not missing.keys or revision > missing.last:
                break
            missing.keys.difference_update(values)
        deletes: dict[str, bytes | None] = dict.fromkeys(sorted(missing.keys))
        # Deletes go first, because a consumer that resumes halfway cannot find them again.
        if self._ready and self._ready[0][0] <= missing.first:
            self._ready[0][1].update(deletes)
        elif deletes or self._is_after_gap:
            self._ready.appendleft((missing.first, deletes))
        self._missing = None


def _check_age(revision: int, page: state_pb2.ListStateResponse) -> None:
    """Refuses a position from before the object was created or imported."""
    if revision < page.created_revision:
        raise BadRequest(
            Reason.BAD_CURSOR,
            f"the cursor is older than its object, which revision {page.created_revision} has "
            "created or imported; starting again without it repeats every value",
        )
