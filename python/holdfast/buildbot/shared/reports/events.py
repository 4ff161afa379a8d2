"""Queues the events that reporters want, as one row for each reporter, destination and event.

The end of a build or buildset is queued in the transaction that ends it. Other events are queued
when their message is produced. :mod:`.delivery` delivers the rows.
"""

from __future__ import annotations

import itertools
import secrets
import time
from typing import TYPE_CHECKING, Any, Callable

from buildbot.util import tuplematch
from twisted.internet import defer

from holdfast.buildbot import adapter
from holdfast.buildbot.core.loops import spawn
from holdfast.buildbot.shared.database.rows import VALUE_BYTES_MAX, Rows
from holdfast.buildbot.shared.database.scope import AfterWrite, extended
from holdfast.buildbot.shared.messages import batches

if TYPE_CHECKING:
    import sqlalchemy as sa
    from buildbot.master import BuildMaster

    from holdfast.buildbot.adapter.patches import Patches
    from holdfast.buildbot.shared.reports.delivery import Reports
    from holdfast.buildbot.shared.services.registry import Registry

QUEUED = ("holdfast", "reports", "queued")
"""The message announcing that a report is waiting for another master."""
_FREE = '{"master":null'
_IN_TRANSACTION = (("builds", None, "finished"), ("buildsets", None, "complete"))
_OF_BUILDBOT = ("buildrequests", "builds", "buildsets", "changes", "workers")
_READ_LATER = object()
"""Stands for the message of an event that is queued before its message exists."""

Texts = dict[int, dict[str, str]]
"""New rows, by the object of the reporter."""


class Events:
    """Queues the events of this master."""

    def __init__(self, master: BuildMaster, registry: Registry, reports: Reports) -> None:
        self._master = master
        self._registry = registry
        self._reports = reports
        self._numbers = itertools.count()
        self._writing: set[defer.Deferred[Any]] = set()

    def install(self, patches: Patches) -> None:
        """Wraps the calls that end builds and buildsets."""
        patches.wrap(self._master.db.builds, adapter.database.STORE_RESULT, self._finish_build)
        patches.wrap(
            self._master.db.buildsets, adapter.database.COMPLETE_BUILDSET, self._complete_buildset
        )

    def produced(self, key: batches.Key, message: Any) -> None:
        """Queues the event of a message that this master produces."""
        if not any(tuplematch.matchTuple(key, one) for one in _IN_TRANSACTION):
            texts = self._texts(key, message)
            if texts:
                writing = spawn(self._queue(texts), f"queueing the reports of {key}")
                self._writing.add(writing)
                writing.addCallback(lambda _: self._writing.discard(writing))

    async def written(self) -> None:
        """Waits until the events that were produced so far are queued."""
        await defer.DeferredList(list(self._writing))

    async def _finish_build(self, finish: Callable[..., Any], buildid: int, results: int) -> Any:
        key = ("builds", str(buildid), "finished")
        return await self._with(self._master.db.model.builds, key, finish, buildid, results)

    async def _complete_buildset(
        self, complete: Callable[..., Any], bsid: int, *args: Any, **kwargs: Any
    ) -> Any:
        key = ("buildsets", str(bsid), "complete")
        return await self._with(
            self._master.db.model.buildsets, key, complete, bsid, *args, **kwargs
        )

    async def _with(
        self, table: sa.Table, key: batches.Key, end: Callable[..., Any], *args: Any, **kw: Any
    ) -> Any:
        texts = self._texts(key, _READ_LATER)

        def queue(conn: sa.Connection, result: Any) -> None:
            # If two masters complete a buildset at once, one of them changes no row.
            if result.rowcount:
                self._insert(conn, texts)

        result = await extended(AfterWrite(table, queue), end, *args, **kw)
        self._announce(texts)
        return result

    async def _queue(self, texts: Texts) -> None:
        await self._master.db.pool.do_with_transaction(self._insert, texts)
        self._announce(texts)

    def _insert(self, conn: sa.Connection, texts: Texts) -> None:
        for objectid, rows in texts.items():
            Rows(self._master.db, objectid).add(conn, rows)

    def _announce(self, texts: Texts) -> None:
        if texts:
            self._reports.loop.wake()
        if any(text.startswith(_FREE) for rows in texts.values() for text in rows.values()):
            self._master.mq.produce(QUEUED, {})

    def _texts(self, key: batches.Key, message: Any) -> Texts:
        """Returns the rows for an event. Their names sort by time."""
        wanted = self._registry.reporters
        objectids = {one for one, filter_ in wanted if tuplematch.matchTuple(key, filter_)}
        if not objectids:
            return {}
        stored, is_whole = _storable(key, message)
        name = f"{time.time_ns():016x}-{next(self._numbers):08x}-{secrets.token_hex(4)}"
        # The producer reports if it can, because its reporter is configured for its builders.
        own = {one for one in objectids if self._reports.can_report(one, key, message)}
        held = own | self._reports.spares.choose(name, own, objectids - own)
        texts: Texts = {objectid: {} for objectid in objectids}
        for objectid in objectids:
            if objectid in own and not is_whole:
                self._reports.keep(objectid, name, message)
            holder = self._master.masterid if objectid in held else None
            report = {"master": holder, "key": key, "message": stored}
            # This master's destination comes first.
            destinations = self._reports.destinations(objectid, key)
            if destinations:
                report.update(to=destinations[0], all=destinations)
            texts[objectid][name] = batches.encode(report)
            for to in destinations[1:]:
                texts[objectid][f"{name}-{to}"] = batches.encode(
                    {**report, "master": None, "to": to}
                )
        return texts


def _storable(key: batches.Key, message: Any) -> tuple[Any, bool]:
    """Returns the part of a message that fits a row, and whether a reporter needs no more."""
    if message is _READ_LATER:
        return None, True
    try:
        text = batches.encode(message)
        if message is None or len(text) > VALUE_BYTES_MAX:
            return None, False
        return message, key[0] in _OF_BUILDBOT or bool(batches.decode(text) == message)
    except (TypeError, ValueError, RecursionError):
        return None, False
