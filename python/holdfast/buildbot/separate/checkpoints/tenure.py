"""Writes a master's checkpoints, from an adoption until the master stops or is replaced."""

from __future__ import annotations

import contextlib
from dataclasses import asdict, replace
from typing import TYPE_CHECKING, Any, Callable, NamedTuple

from holdfast.buildbot.core.claim import ClaimLost
from holdfast.buildbot.core.mutex import Lock
from holdfast.buildbot.separate.checkpoints import local, reading
from holdfast.errors import HoldfastError, LeaseLost, NotFound, OtherCluster, StaleFence

if TYPE_CHECKING:
    from collections.abc import Awaitable, Iterator

    from holdfast.buildbot.core.claim import Claim
    from holdfast.buildbot.separate.checkpoints.journal import Checkpoint, Journal
    from holdfast.buildbot.separate.checkpoints.succession import Head
    from holdfast.changesources import Fence

ROLE = "holdfast:active"
"""The change source whose owner is the active master."""
STRIKES_MAX = 2
"""A request that was running at this many losses of its master may be their cause."""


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
        self._rows = {k: one for k, one in adopted.items() if k.startswith(("set/", "state/"))}
        self._rows_of: object = None
        self._memory: Checkpoint = {}
        self._newest: Checkpoint = {}
        self._copied: Checkpoint | None = None
        self.written: Checkpoint = {}
        """The last checkpoint that the cluster has confirmed."""
        self.taken: dict[str, int] = dict(adopted.get("taken", {}))
        """How many changes of each push in the inbox have been added."""
        self.unconfirmed: list[str] = []
        """Describes the changes of hooks that the cluster does not have yet."""

    @property
    def has_claim(self) -> bool:
        """Whether the claim stands, as far as this master knows."""
        return self._grant is not None and self._grant[0].is_live()

    def grant(self, claim: Claim, journal: Journal, cluster: str) -> None:
        """Continues under a claim, with a journal that was read under it."""
        self._grant = (claim, journal)
        self.head = replace(self.head, cluster=cluster, fence=claim.fence.token)
        self._newest = {}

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
            now = await self._read()
            if now is not self.written:
                await self._write(now)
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

    async def _read(self) -> Checkpoint:
        database, rows = self._sources.database, self._rows
        debts = await self._sources.debts()
        if self._is_over:
            raise ClaimLost(ROLE)
        # The database has one thread, so the rows are at least as new as what is taken from memory.
        self._begun += 1
        memory = {**self._sources.builds(), "taken": dict(self.taken)}
        if (rows_of := (database.writes, debts)) != self._rows_of:
            rows = await database.run(reading.read, rows, debts)
            self._rows_of = rows_of
        is_same = (rows, memory) == (self._rows, self._memory)
        if not is_same or self._newest.get("head") != asdict(self.head):
            self._rows, self._memory = rows, memory
            self._newest = {**rows, **memory, "head": asdict(self._next_head())}
        return self._newest

    def _next_head(self) -> Head:
        strikes, head = self._memory["strikes"], self.head
        running = (
            str(one) for each in self._memory["running"].values() for one in each["requests"]
        )
        is_suspect = not head.is_final and any(
            strikes.get(one, 0) >= STRIKES_MAX for one in running
        )
        top = max(self._rows["tops"].values())
        self.head = replace(head, count=head.count + 1, top=top, is_suspect=is_suspect)
        return self.head

    async def _write(self, now: Checkpoint) -> None:
        database = self._sources.database
        try:
            with self.fenced() as (journal, fence):
                await journal.write({"head": now["head"]} if now["head"]["is_off"] else now, fence)
        except HoldfastError:
            # A restart during an outage must not undo hooks and cancellations.
            if self.written and self._copied is not now and not self._is_over:
                copy = {**now, "unconfirmed": list(self.unconfirmed)}
                await database.run(local.put, local.COPY, copy)
                self._copied = now
            raise
        is_first, self.written = not self.written, now
        if is_first or self._copied is not None:
            await database.run(local.put, local.COPY, None)
            self._copied = None
