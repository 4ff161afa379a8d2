"""The coroutines that keep a mirror current in one process. Loop thread only.

A *load* looks the object up, lists it, and watches from the revision of the lookup. It lasts until
the object is created or dropped, or until the watch cannot go on. Then the next load begins.

Invariants:
- The pages of a list are read at different revisions. So a load shows nothing until its watch has
  passed the last page: each key is then either as listed, or has been changed by the watch.
- Each load begins with a linearizable read, so only another cluster takes the copy back.
- The copy counts as confirmed at the time when such a read was sent, once it has reached that
  read's revision.
"""

from __future__ import annotations

import logging
from dataclasses import dataclass
from typing import TYPE_CHECKING, Callable

from holdfast._engine import boottime, level, paging, task
from holdfast._engine.deadline import Deadline
from holdfast._mirror.copy import write
from holdfast._wire import calls, cluster_pb2, state_pb2, watch_pb2
from holdfast.errors import (
    AccessDenied,
    Compacted,
    HoldfastError,
    NotFound,
    OtherCluster,
    Unavailable,
)
from holdfast.watch import Watch

if TYPE_CHECKING:
    from collections.abc import Sequence
    from concurrent.futures import Future

    from holdfast._engine.context import Context
    from holdfast._mirror.copy import Copy
    from holdfast._wire.common_pb2 import ResponseHeader

log = logging.getLogger("holdfast")

_PAUSE = 0.2
"""Pause before a watch or a load is tried again, in seconds."""
_EVENT_WAIT = 0.002
"""How long a waiter waits for the event of a write before the node is asked, in seconds."""


@dataclass(frozen=True)
class Subject:
    """What a mirror copies, and how often it is confirmed."""

    name: str
    class_name: str
    prefix: str
    interval: float
    """The time between two confirmations, and between two reports of the watch, in seconds."""


@dataclass
class _Load:
    """One load of the object."""

    context: Context
    began: float
    object_id: int | None
    values: dict[str, bytes]
    """They have every change up to ``first``, and are complete with those up to ``last``."""
    first: int
    last: int


class _Events(Watch):
    """A watch whose responses stay as they have arrived."""

    def __init__(self, load: _Load, subject: Subject) -> None:
        super().__init__(load.context, [], None, subject.interval)
        self._filters = [watch_pb2.WatchFilter(objects=watch_pb2.ObjectFilter(name=subject.name))]
        if load.object_id is not None:
            values = watch_pb2.StateFilter(object_id=load.object_id, name_prefix=subject.prefix)
            self._filters.append(watch_pb2.WatchFilter(state=values))
        self._cursor = self._through = load.first
        self._report_at = load.last
        self._events: Sequence[watch_pb2.WatchEvent] = ()

    async def receive(self) -> Sequence[watch_pb2.WatchEvent]:
        """The events of the next response, up to :attr:`revision`. There may be none."""
        await self._receive()
        events, self._events = self._events, ()
        return events

    def _take_in(self, response: watch_pb2.WatchResponse) -> None:
        self._context.engine.runtime.pool.note_leader(response.header)
        self._cursor = self._through = max(self._through, response.header.revision)
        self._events = response.events


class Keeper:
    """Keeps a copy current, from the first call of a coroutine until it is closed."""

    def __init__(self, context: Context, subject: Subject, copy: Copy) -> None:
        self._context = context
        self._subject = subject
        self._copy = copy
        self._running: Future[None] | None = None
        self._forget: Callable[[], None] = lambda: None
        self._watch: _Events | None = None  # once its load is shown
        self._has_loaded = False
        self._warned_for: float | None = None  # the last confirmation before the logged outage
        self._news: task.Signal[bool] | None = None

    async def loaded(self) -> None:
        """Waits until this process has loaded the object, or until reads fail."""
        await self._until(lambda: self._has_loaded)

    async def changed(self, version: int | None) -> None:
        """Waits until the values have another version, or until reads fail."""
        await self._until(lambda: self._copy.shown.version != version)

    async def reach(self, revision: int | None) -> None:
        """Waits until the copy has reached a revision, or the present one, or until reads fail.

        Raises:
            Unavailable: it has not after the time-out of a call.
        """
        deadline, copy = self._context.deadline(), self._copy
        wanted = (await _header(self._context)).revision if revision is None else revision
        pool, patience = self._context.engine.runtime.pool, Deadline(_EVENT_WAIT)
        while not (self._is_over() or copy.has_reached(pool.cluster or copy.cluster, wanted)):
            if deadline.has_passed():
                raise Unavailable(f"the mirror has not reached revision {wanted}")
            is_patient, watch = not patience.has_passed(), self._watch
            # The lowest revision goes first. Its arrival wakes the others, which then ask again.
            if watch and not is_patient and not watch.revision < watch._report_at <= wanted:
                watch._report(wanted)
            await self._next_news((patience if is_patient else deadline).remaining())

    def close(self) -> None:
        """Ends the stream and all waits."""
        self._copy.is_closed = True
        self._forget()
        if self._running is not None:
            self._running.cancel()
        self._tell()

    def _is_over(self) -> bool:
        """Whether reads fail. If not, starts this process's work unless it runs."""
        if self._running is None and not self._copy.is_closed:
            self._forget = self._context.engine.at_close(self._end, self._context.namespace)
            self._running = task.spawn(self._run)
        return self._copy.is_closed or self._copy.failure is not None

    async def _end(self, is_exit: bool) -> None:
        # At the exit, daemon threads may still read.
        if not is_exit:
            self.close()

    async def _until(self, holds: Callable[[], bool]) -> None:
        while not (self._is_over() or holds()):
            await self._next_news()

    async def _next_news(self, seconds: float | None = None) -> None:
        self._news = self._news or task.Signal()
        await self._news.wait(seconds)

    def _tell(self) -> None:
        news, self._news = self._news, None
        if news is not None:
            news.tell(True)

    async def _run(self) -> None:
        """Runs until the first load fails. After a complete one, it outlasts every error."""
        copy = self._copy
        while True:
            before = copy.confirmed_at
            try:
                await self._load_and_watch()
            except (Compacted, NotFound, OtherCluster):
                if copy.confirmed_at == before:
                    await task.sleep(_PAUSE)
            except HoldfastError as error:
                if not copy.cluster or isinstance(error, AccessDenied):
                    copy.failure = error
                    self._tell()
                if not copy.cluster:
                    return
                self._warn(error)
                await task.sleep(self._subject.interval)

    def _warn(self, error: HoldfastError) -> None:
        """Logs the first failure since the last confirmation."""
        if self._warned_for != self._copy.confirmed_at:
            self._warned_for = self._copy.confirmed_at
            log.warning("cannot update the mirror of %r; retrying: %s", self._subject.name, error)

    async def _load_and_watch(self) -> None:
        """Makes one load. Returns when the object is created or dropped."""
        load = await self._load()
        watch = _Events(load, self._subject)
        both = [task.start(self._follow(load, watch)), task.start(self._confirm(load.context))]
        try:
            await task.first(*both)
            next(one for one in both if one.done()).result()
        finally:
            self._watch = None
            watch.close()
            for one in both:
                one.cancel()

    async def _load(self) -> _Load:
        began, header = boottime.now(), await _header(self._context)
        context, subject = self._context.of(header.cluster_id), self._subject
        request = state_pb2.GetObjectIdRequest(
            namespace=context.namespace,
            name=subject.name,
            class_name=subject.class_name,
            only_existing=True,
        )
        try:
            found = await context.read(calls.GET_OBJECT_ID, request)
        except NotFound as absent:
            if absent.header is None:
                raise
            return _Load(context, began, None, {}, absent.header.revision, absent.header.revision)

        async def read(after: str) -> state_pb2.ListStateResponse:
            request = state_pb2.ListStateRequest(
                namespace=context.namespace,
                object_id=found.object_id,
                after_name=after,
                prefix=subject.prefix,
            )
            return await context.read(calls.LIST_STATE, request)

        values: dict[str, bytes] = {}
        pages = paging.pages(await read(""), lambda page: page.items, lambda last: read(last.name))
        async for page in pages:
            values.update({item.name: item.value for item in page.items})
        first, last = found.header.revision, page.header.revision
        return _Load(context, began, found.object_id, values, first, last)

    async def _follow(self, load: _Load, watch: _Events) -> None:
        """Applies the changes after the lookup, and shows each complete state."""
        overlay: dict[str, bytes | None] = {}
        while True:
            if self._watch is watch:
                self._copy.change(overlay, watch.revision)
                self._tell()
            else:
                write(load.values, overlay)
                if watch.revision >= load.last:
                    self._watch = watch
                    self._show(load, load.values, watch.revision)
            overlay = {}
            for event in await self._receive(watch):
                kind = event.WhichOneof("event")
                if kind == "state_put":
                    overlay[event.state_put.name] = event.state_put.value
                elif kind == "state_deleted":
                    overlay[event.state_deleted.name] = None
                elif event.object_dropped.class_name == self._subject.class_name:
                    self._watch = None
                    self._show(load, {}, event.revision)
                    return
                elif event.object_created.class_name == self._subject.class_name:
                    return

    async def _receive(self, watch: _Events) -> Sequence[watch_pb2.WatchEvent]:
        try:
            return await watch.receive()
        except Unavailable as error:
            if self._watch is not watch:
                raise
            # The watch resumes after an outage, which saves a list.
            self._warn(error)
            await task.sleep(_PAUSE)
            return ()

    def _show(self, load: _Load, values: dict[str, bytes], revision: int) -> None:
        copy = self._copy
        copy.replace(values, revision)
        copy.confirmed_at = max(copy.confirmed_at, load.began)
        copy.cluster, copy.failure, self._has_loaded = load.context.cluster or "", None, True
        self._tell()

    async def _confirm(self, context: Context) -> None:
        """Confirms the copy again and again, until the cluster refuses that."""
        while True:
            await task.sleep(self._subject.interval)
            sent = boottime.now()
            try:
                header = await _header(context)
            except Unavailable:
                continue
            while not (self._watch and self._copy.has_reached(header.cluster_id, header.revision)):
                await self._next_news()
            self._copy.confirmed_at = sent


async def _header(context: Context) -> ResponseHeader:
    """The header of a linearizable read. Raises ``UPGRADE_PENDING`` unless mirrors work there."""
    header = (await context.read(calls.LIST_MEMBERS, cluster_pb2.ListMembersRequest())).header
    if header.cluster_level < level.OBJECT_FILTERS:
        raise level.upgrade_pending(header)
    return header
