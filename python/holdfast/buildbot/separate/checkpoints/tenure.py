"""Writes a master's checkpoints, from an adoption until the master stops or is replaced."""

from __future__ import annotations

import contextlib
import functools
import math
from dataclasses import asdict, replace
from typing import TYPE_CHECKING, Any, Callable, NamedTuple

from holdfast.buildbot.core.claim import ClaimLost
from holdfast.buildbot.core.mutex import Lock
from holdfast.buildbot.core.notes import note
from holdfast.buildbot.separate.checkpoints import local, reading
from holdfast.buildbot.separate.checkpoints.records import joined, text_of
from holdfast.buildbot.separate.checkpoints.suspects import STRIKES_MAX, suspects
from holdfast.errors import HoldfastError, LeaseLost, NotFound, OtherCluster, StaleFence

if TYPE_CHECKING:
    from collections.abc import Awaitable, Iterator

    from holdfast.buildbot.core.claim import Claim
    from holdfast.buildbot.separate.checkpoints.journal import Checkpoint, Journal
    from holdfast.buildbot.separate.checkpoints.succession import Head
    from holdfast.changesources import Fence

ROLE = "holdfast:active"
"""The change source whose owner is the active master."""
AUDIT_S = 60.0
"""How often a checkpoint looks for requests that another program has changed, in seconds."""


class Sources(NamedTuple):
    """Where the entries of a checkpoint come from."""

    database: local.Local
    debts: Callable[[], Awaitable[reading.Debts]]
    builds: Callable[[], Checkpoint]


class Tenure:
    """One master's time in charge. It may span several claims, if no other master came between."""

    def __init__(self, head: Head, adopted: Checkpoint, sources: Sources) -> None:
        self.head = head
        self._sources = sources
        self._grant: tuple[Claim, Journal] | None = None
        self._is_over = False
        self._writing = Lock()
        self._begun = self._done = 0
        """How many reads have begun, and the last of them that the cluster has."""
        self._reader = reading.Reader(sources.database.touches, adopted)
        self._entries = self._reader.entries
        self._rows_of: object = None
        self._audited_at = -math.inf
        self._memory: Checkpoint = {}
        self._newest: tuple[int, Head] | None = None
        """The version and the head of the entries after the last read."""
        self._copied: int | None = None
        """The version of the entries that the master's database has a copy of."""
        self.written: Checkpoint = {}
        """The entries from memory in the last checkpoint that the cluster has confirmed."""
        self.taken: dict[str, int] = dict(adopted.get("taken", {}))
        """How many changes of each push in the inbox have been added."""
        self.unconfirmed: list[str] = []
        """Describes the changes of hooks that the cluster does not have yet."""

    @property
    def has_claim(self) -> bool:
        """Whether the claim stands, as far as this master knows."""
        return self._grant is not None and self._grant[0].is_live()

    def warnings(self) -> list[str]:
        """Names the requests that endanger the site."""
        found = [self._reader.warning]
        if named := suspects(self.written, STRIKES_MAX + 1):
            found.append(f"a master was lost at least three times, each time while running {named}")
        return list(filter(None, found))

    def grant(self, claim: Claim, journal: Journal, cluster: str) -> None:
        """Continues under a claim, with a journal that was read under it."""
        self._grant = (claim, journal)
        self.head = replace(self.head, cluster=cluster, fence=claim.fence.token)
        self._newest = None

    def end(self) -> None:
        """Writes nothing more."""
        self._grant, self._is_over = None, True

    async def checkpoint(self) -> None:
        """Returns when the cluster has all that happened before the call. Callers share writes.

        Raises:
            HoldfastError: the write may have failed. The master's database then has a copy.
        """
        needed = self._begun + 1
        async with self._writing:
            if self._done >= needed:
                return
            covered = len(self.unconfirmed)
            await self._read()
            if self._entries.changed:
                await self._write()
            self._done = self._begun
            del self.unconfirmed[:covered]

    async def sweep(self) -> None:
        """Frees the space of earlier records."""
        async with self._writing:
            with self.fenced() as (journal, fence):
                await journal.sweep(fence)

    async def prove(self) -> None:
        """Returns only if the cluster accepts a write under the claim."""
        with self.fenced() as (journal, fence):
            await journal.prove(fence)

    async def finish(self, **marks: Any) -> None:
        """Writes the last checkpoint, with these fields in its head."""
        self.head = replace(self.head, is_final=True, **marks)
        await self.checkpoint()

    @contextlib.contextmanager
    def fenced(self) -> Iterator[tuple[Journal, Fence]]:
        """Wraps writes under the claim. The claim ends at once if the cluster refuses it."""
        grant = self._grant
        if grant is None or not self.has_claim:
            raise ClaimLost(ROLE)
        try:
            yield grant[1], grant[0].fence
        except (LeaseLost, NotFound, OtherCluster, StaleFence):
            if self._grant is grant:
                self._grant = None
            raise

    async def _read(self) -> None:
        debts, entries = await self._sources.debts(), self._entries
        if self._is_over:
            raise ClaimLost(ROLE)
        # The database has one thread, so the rows are at least as new as what is taken from memory.
        self._begun += 1
        memory = {**self._sources.builds(), "taken": dict(self.taken)}
        await self._read_rows(debts)
        if memory != self._memory or self._newest != (entries.version, self.head):
            self._memory = memory
            for key, one in {**memory, "head": asdict(self._next_head())}.items():
                entries.put(key, one)
            self._newest = (entries.version, self.head)

    async def _read_rows(self, debts: reading.Debts) -> None:
        database, reader = self._sources.database, self._reader
        now, rows_of, warning = database.seconds(), (database.writes, debts), reader.warning
        is_audit = self.head.is_final or abs(now - self._audited_at) >= AUDIT_S
        if is_audit or rows_of != self._rows_of:
            # If this call fails or is cancelled, the entries are invalid until the next one ends.
            self._rows_of = None
            await database.run(functools.partial(reader.read, is_audit=is_audit), debts, now)
            self._rows_of, self._audited_at = rows_of, now if is_audit else self._audited_at
        if reader.warning and not warning:
            note(f"warning: {reader.warning}")

    def _next_head(self) -> Head:
        head, top = self.head, max(self._reader.tops.values())
        is_suspect = not head.is_final and bool(suspects(self._memory, STRIKES_MAX))
        self.head = replace(head, count=head.count + 1, top=top, is_suspect=is_suspect)
        return self.head

    async def _write(self) -> None:
        database, entries = self._sources.database, self._entries
        try:
            with self.fenced() as (journal, fence):
                if self.head.is_off:
                    await journal.write({"head": entries.texts["head"]}, fence)
                else:
                    await journal.write(entries.texts, fence, entries.changed)
        except HoldfastError:
            # A restart during an outage must not undo hooks and cancellations.
            if self.written and self._copied != entries.version and not self._is_over:
                copy = joined({**entries.texts, "unconfirmed": text_of(self.unconfirmed)})
                await database.run(local.put_text, local.COPY, copy)
                self._copied = entries.version
            raise
        entries.changed.clear()
        is_first, self.written = not self.written, self._memory
        if is_first or self._copied is not None:
            await database.run(local.put, local.COPY, None)
            self._copied = None
