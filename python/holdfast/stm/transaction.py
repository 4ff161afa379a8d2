"""One run of a transaction: the reads and writes of its function.

The cluster keeps no old values. To read all variables of a run at one revision, each further read
checks whether the earlier ones are still current. If they are, the whole run is at the later
revision.

Invariant: at the serializable levels, all values that a run has read existed together at one
revision, even in a run that is not committed.
"""

from __future__ import annotations

import enum
from typing import TYPE_CHECKING, Any, NoReturn

from holdfast._engine import arguments
from holdfast.errors import HoldfastError, OtherCluster, Reason

from .commit import Plan
from .copies import Writes
from .key import Key, decode, encode
from .queue import Touch
from .reading import remaining
from .value import Content

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from .queue import Permit, Queue
    from .reading import Reader
    from .value import Variable


class Isolation(enum.Enum):
    """The isolation levels of a transaction, as in etcd's software transactional memory."""

    SERIALIZABLE_SNAPSHOT = "serializable snapshot"
    """All reads are from one revision. The commit fails if another program has changed a variable
    that was read or written since then."""
    SERIALIZABLE = "serializable"
    """All reads are from one revision. The commit fails if another program has changed a variable
    that was read since then."""
    REPEATABLE_READS = "repeatable reads"
    """Repeated reads of a variable return the same value, and the commit fails if it has changed
    since. But the values of two variables may come from different revisions."""
    READ_COMMITTED = "read committed"
    """Each read returns the latest committed value, and the commit compares nothing: it applies all
    writes at once, whatever has changed."""

    @property
    def keeps_reads(self) -> bool:
        """Whether each variable is read only once, and is compared by the commit."""
        return self is not Isolation.READ_COMMITTED

    @property
    def is_snapshot(self) -> bool:
        """Whether all reads are from one revision."""
        return self in (Isolation.SERIALIZABLE_SNAPSHOT, Isolation.SERIALIZABLE)


class Interrupt(BaseException):
    """Ends a run that cannot continue. Functions must not catch it.

    It is not an :class:`Exception`, so that ``except Exception`` lets it pass. Its run is never
    committed, even if the function catches it.
    """

    def __init__(self, run: Run) -> None:
        super().__init__(type(self).__doc__)
        self.run = run


class Moved(Interrupt):
    """A variable that was read has changed: the function runs again."""


class Blocked(Interrupt):
    """The function runs again when a variable that it read changes."""


class Transaction:
    """One run of a transaction, passed to its function. Threads must not share it."""

    def __init__(self, run: Run) -> None:
        self._run = run

    def get(self, key: Key, default: Any = None) -> Any:
        """Returns the value of a variable, or ``default`` if it does not exist.

        Returns the run's own writes, and a new copy each time. Blocks at the first read of a
        variable.

        Raises:
            CodecError: the value is a pickle and the store does not allow pickles, or it cannot be
                decoded.
            Unavailable: no node answered in time; this ends the transaction.
        """
        content = self.get_content(key)
        if content is None:
            return default
        return content.decode(allow_pickle=self._run.reader.allow_pickle)

    def get_content(self, key: Key) -> Content | None:
        """Returns the encoded value of a variable, or None if it does not exist."""
        encoded = encode(key)
        if encoded in self._run.writes:
            return self._run.writes[encoded]
        return self._run.read(encoded).content

    def put(self, key: Key, value: Any) -> None:
        """Writes a variable when the transaction is applied. Encodes the value at once.

        Raises CodecError if the value cannot be encoded.
        """
        self.put_content(key, Content.of(value, allow_pickle=self._run.reader.allow_pickle))

    def put_content(self, key: Key, content: Content) -> None:
        """Writes a variable with an encoded value when the transaction is applied."""
        if not isinstance(content, (Content, type(None))):
            raise arguments.wrong("content", content, "a Content; put takes any value")
        self._run.writes[encode(key)] = content

    def delete(self, key: Key) -> None:
        """Deletes a variable when the transaction is applied."""
        self._run.writes[encode(key)] = None

    def retry(self) -> NoReturn:
        """Waits until another program changes a variable that this run has read.

        Then the function runs again from its beginning.
        """
        self._run.interrupt = Blocked(self._run)
        raise self._run.interrupt


class Run:
    """The state of a run.

    Args:
        reader: reads the variables.
        isolation: the isolation level.
        deadline: the deadline of its reads on the monotonic clock.
        queue: where the run waits before its first read; None if it has a permit or needs none.
    """

    def __init__(
        self, reader: Reader, isolation: Isolation, deadline: float, queue: Queue | None = None
    ) -> None:
        self.reader = reader
        self.reads: dict[bytes, Variable] = {}
        self.writes: dict[bytes, Content | None] = {}
        self.interrupt: Interrupt | HoldfastError | None = None
        """Why it cannot continue."""
        self.oldest: int | None = None
        """The earliest revision of its reads."""
        self.cluster: str | None = None
        """The cluster of all reads; None before the first one."""
        self.permit: Permit | None = None
        """The permit that it waited for before its first read. Must be given back."""
        self._isolation = isolation
        self._deadline = deadline
        self._queue = queue if isolation.keeps_reads else None
        # At the serializable levels, the revision of all reads, including prefetched ones.
        self._snapshot: int | None = None
        # Prefetched because the last run used them. They count as read only once this run asks.
        self._beforehand: dict[bytes, Variable] = {}

    def read_beforehand(self, footprint: Iterable[bytes]) -> None:
        """Reads all variables that the last run touched, in one call. Raises as a read."""
        keys = list(footprint)
        if not keys or not self._isolation.keeps_reads:
            return
        try:
            revision, found = self.reader.get(keys, remaining(self._deadline))
        except HoldfastError as error:
            if error.reason == Reason.TRANSACTION_TOO_LARGE:
                return  # the values do not fit into one answer
            raise
        self._snapshot = self.oldest = revision
        self.cluster = found[0].cluster
        self._beforehand = dict(zip(keys, found))

    def read(self, key: bytes) -> Variable:
        """Reads a variable for the run. Remembers and raises the errors of reads, and Moved."""
        self._ask_for(key)
        if not (key in self.reads and self._isolation.keeps_reads):
            if self._queue is not None:
                # Wait only before the first read. A later wait would make earlier reads stale.
                self.permit, self._queue = self._queue.join(key, remaining(self._deadline)), None
            self._fetch([key])
        return self.reads[key]

    def read_writes(self) -> None:
        """Reads the variables that the run has written but not read. Raises as :meth:`read`."""
        for key in self.writes:
            self._ask_for(key)
        unread = [key for key in self.writes if key not in self.reads]
        if unread:
            self._fetch(unread)

    def footprint(self) -> Mapping[bytes, Touch]:
        """The variables that it has touched."""
        footprint = dict.fromkeys(self.reads, Touch.READS)
        footprint.update(dict.fromkeys(self.writes, Touch.WRITES))
        return footprint

    def needs_commit(self) -> bool:
        """Whether to send a commit: for writes, or for reads from different revisions."""
        if self.writes:
            return True
        is_of_one_revision = self._isolation.is_snapshot or len(self.reads) < 2
        return self._isolation.keeps_reads and not is_of_one_revision

    def plan(self, writes: Writes) -> Plan:
        """The commit of the run."""
        plan = Plan()
        # A variable that is not compared may have changed by now.
        compared = self.reads if self._isolation.keeps_reads else {}
        for read in compared.values():
            plan.expect(read)
        for key, content in self.writes.items():
            is_there_already = key in compared and compared[key].content == content
            # Deleting a missing variable is never a write.
            if is_there_already and (writes is Writes.CHANGED or content is None):
                continue
            if content is None:
                plan.delete(decode(key))
            else:
                plan.put(decode(key), content)
        return plan

    def _ask_for(self, key: bytes) -> None:
        """Counts a variable that was read beforehand as read by this run."""
        if key in self._beforehand:
            self.reads[key] = self._beforehand.pop(key)

    def _fetch(self, keys: list[bytes]) -> None:
        """Reads variables as the isolation level requires."""
        try:
            left = remaining(self._deadline)
            revision, found = self.reader.get(keys, left, cluster=self.cluster)
            self.cluster = found[0].cluster
            if self._isolation.is_snapshot and not self._is_of_snapshot(revision, found):
                self._extend_snapshot(keys, found)
            elif self._snapshot is None:
                self._snapshot = revision
        except OtherCluster:
            # The earlier reads came from a cluster that was replaced.
            self.interrupt = Moved(self)
            raise self.interrupt from None
        except (HoldfastError, Interrupt) as error:
            self.interrupt = error
            raise
        self.oldest = revision if self.oldest is None else min(self.oldest, revision)
        self.reads.update(zip(keys, found))

    def _is_of_snapshot(self, revision: int, found: Iterable[Variable]) -> bool:
        """Whether the variables, read at this revision, were the same at the run's revision."""
        at = self._snapshot
        if at is None or revision == at:
            return True
        # A missing variable does not show when it was deleted.
        return revision > at and all(0 < variable.mod_revision <= at for variable in found)

    def _extend_snapshot(self, keys: list[bytes], found: list[Variable]) -> None:
        """Moves the run to a later revision at which all of its reads are current.

        Raises Moved if one of them is not.
        """
        seen = {**self.reads, **dict(zip(keys, found))}
        left = remaining(self._deadline)
        revision, now = self.reader.versions(list(seen), left, cluster=self.cluster)
        if [one.mod_revision for one in now] != [one.mod_revision for one in seen.values()]:
            raise Moved(self)
        self._snapshot = revision
        # The prefetched values were not checked at the new revision.
        self._beforehand.clear()
