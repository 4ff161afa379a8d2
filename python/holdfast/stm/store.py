"""The store, which has the calls of Axon's store and more."""

from __future__ import annotations

import copy
import dataclasses
import os
from typing import TYPE_CHECKING, Any, Callable, TypeVar

from holdfast._engine import arguments, fences
from holdfast._engine.allowed import Allowed
from holdfast.client import Client
from holdfast.errors import Unavailable

from . import copies
from .commit import Commit, Plan
from .copies import Collection, Value, Writes
from .errors import BusyRetry
from .key import Key, Part, encode, encode_prefix
from .queue import Queue
from .reading import Reader, until
from .transact import Runner
from .transaction import Isolation, Transaction
from .value import PLAIN_TYPES, Snapshot, Variable

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence

    from holdfast._engine.fences import Explicit
    from holdfast.changesources import AnyFence

T = TypeVar("T")

BUDGET = 0.25
"""The default budget of a store, in seconds."""


class Store:
    """The variables of a namespace. Connects with the first call.

    All stores with the same cluster and namespace share their variables, even across processes.
    Threads can share a store, and so can a program and its forked children. A pickled store has the
    same settings and its own connections. Reading a variable does not create it.

    Args:
        client: a :class:`holdfast.Client`, or the endpoints of a new one, as ``"host:port,…"`` or a
            sequence. None: the default endpoints of a client.
        credential: the credential file of a new client. None: ``HOLDFAST_CREDENTIAL``.
        namespace: the namespace of a new client. None: ``HOLDFAST_NAMESPACE``, else the
            credential's only namespace, else ``default``.
        budget: the time in seconds after which ``BusyRetry`` is raised, by :meth:`usevar` and
            :meth:`using` if no node can be reached, and by a commit if it was definitely not
            applied. Otherwise, these calls take up to the client's deadline. 0 selects the default,
            because no call can succeed in no time.
        writes: which copies a commit writes.
        allow_pickle: which values that JSON cannot represent are stored and loaded as pickles.
            None: the standard library's plain value types, such as tuples, sets, dates and
            decimals, and the classes in ``allow``. False: none. True: all, so any program that
            writes to the namespace can run code in this one. Other values raise ``CodecError``.
        allow: further names that pickles may use: ``package.module.Name``, or ``package.*`` for all
            classes of a package.
    """

    def __init__(
        self,
        client: Client | str | Sequence[str] | None = None,
        *,
        credential: str | os.PathLike[str] | None = None,
        namespace: str | None = None,
        budget: float = BUDGET,
        writes: Writes = Writes.ALL,
        allow_pickle: bool | None = None,
        allow: Iterable[str] | None = None,
    ) -> None:
        if not isinstance(client, Client):
            client = Client(client, credential=credential, namespace=namespace)
        elif credential is not None:
            raise TypeError("a store uses the credential of its client; pass it to the client")
        self.client = client
        allowed = Allowed(allow or (), *PLAIN_TYPES)
        self.allow_pickle = allowed if allow_pickle is None else allow_pickle
        self._reader = Reader(client, allow_pickle=self.allow_pickle)
        self._queue = Queue()
        self._budget = _budget(budget)
        self._writes = writes

    def with_budget(self, budget: float) -> Store:
        """Returns the same store with another budget, in seconds."""
        store = copy.copy(self)
        store._budget = _budget(budget)
        return store

    def with_writes(self, writes: Writes) -> Store:
        """Returns the same store with another choice of which copies a commit writes."""
        store = copy.copy(self)
        store._writes = writes
        return store

    def with_fence(self, fence: AnyFence) -> Store:
        """Returns the same store for the holder of a claim or a lock.

        Its commits raise StaleFence if that is no longer held when they are applied. The fence
        counts beside those of this store, and the inherited ones.
        """
        arguments.check("fence", fence, "AnyFence | None")
        return self._under(fence)

    def usevar(self, key: Key, islocked: bool = False) -> Value:  # noqa: ARG002
        """Reads a variable and returns a local copy. Blocks.

        A variable that does not exist has version 0 and the value None. Linearizable; writes
        nothing. ``islocked`` is an argument of Axon's store and has no effect.

        Raises:
            BusyRetry: no node could be reached within the store's budget, or no node answered
                before the client's deadline.
            TypeError, ValueError: the key is invalid.
        """
        return Value(self, self._use([key])[0])

    def using(self, *keys: Key) -> Collection:
        """Reads several variables at one revision and returns local copies.

        Raises as :meth:`usevar`, and LimitReached above 4,096 keys or 8 MiB.
        """
        collection = Collection()
        if keys:
            collection.update((found.key, Value(self, found)) for found in self._use(keys))
        collection.set_store(self)
        return collection

    def set(self, key: Key, value: Value) -> None:
        """Commits a copy under this key, usually its own. See :meth:`Value.commit`."""
        self.set_values({key: value})

    def set_values(self, D: Mapping[Key, Value]) -> None:  # noqa: N803
        """Commits copies, all or none. See :meth:`Collection.commit`."""
        copies.commit(self, D, self._writes, until(self.client.engine.deadline))

    def dump(self) -> None:
        """Prints all variables at one revision, ordered by key, like Axon's store."""
        found = self.snapshot().variables
        print("DEBUG: Store dump ------------------------------")
        for variable in found:
            print("     ", variable.key, ":", Value(self, variable))
        print()

    def read(self, *keys: Key, local: bool = False) -> Snapshot:
        """Reads several variables at one revision, in the requested order. Blocks.

        Linearizable, unless ``local`` asks for the state of the node that answers, which may be out
        of date. Raises Unavailable, and LimitReached above 4,096 keys or 8 MiB.
        """
        revision, found = self._reader.get([encode(key) for key in keys], local=local)
        return Snapshot(revision, tuple(found))

    def snapshot(self, prefix: Part = None) -> Snapshot:
        """Reads all variables with their values, at one revision, ordered by key. Blocks.

        With a prefix, only variables whose keys start with it: with the same text, the same bytes,
        or the same first items of a tuple. Raises Unavailable.
        """
        return self._collect(prefix, only_keys=False)

    def versions(self, prefix: Part = None) -> Snapshot:
        """As :meth:`snapshot`, without the values."""
        return self._collect(prefix, only_keys=True)

    def keys(self, prefix: Part = None) -> list[Key]:
        """Reads all keys, or those with a prefix, in order, at one revision.

        See :meth:`snapshot`.
        """
        return [found.key for found in self.versions(prefix).variables]

    def listing(self, prefix: Part = None) -> Iterator[Variable]:
        """As :meth:`snapshot`, one by one, so that not all variables have to fit in memory.

        Raises LimitReached (``SLOW_READER``) if the program reads nothing for 10 s.
        """
        for _, variables in self._reader.listing(_prefix(prefix)):
            yield from variables

    def delete(self, key: Key) -> bool:
        """Deletes a variable, whatever its value; returns whether it existed. Blocks.

        Raises as :meth:`transact`.
        """

        def delete(transaction: Transaction) -> bool:
            was_there = transaction.get_content(key) is not None
            transaction.delete(key)
            return was_there

        return self.transact(delete)

    def prepare(self, plan: Plan) -> Commit:
        """Prepares a commit from a plan. Nothing is sent before :meth:`Commit.commit`.

        Raises BadRequest if it is too large.
        """
        return Commit(self._reader, self._budget, plan)

    def transact(
        self,
        function: Callable[[Transaction], T],
        *,
        isolation: Isolation = Isolation.SERIALIZABLE_SNAPSHOT,
        writes: Writes = Writes.ALL,
        timeout: float | None = None,
    ) -> T:
        """Runs a function as a transaction. Blocks.

        The function reads and writes variables through its :class:`Transaction`, and runs again if
        other programs have changed them. The writes of exactly one run are applied, atomically, and
        the result of that run is returned. The function may run many times and should have no side
        effects. If it raises an exception, nothing is written.

        Args:
            function: the function to run.
            isolation: the isolation level.
            writes: whether a value is also written if the variable already has it.
            timeout: the limit for the whole call in seconds, including the waits of
                :meth:`Transaction.retry`. None: no limit for these waits, and the client's deadline
                for the runs before and after each of them. 0 tries once, within the client's
                deadline, and neither waits for a change nor runs again after a conflict.

        Raises:
            ConcurrentUpdate, BusyRetry: other programs kept interfering, there was no leader, or
                the transaction waited for a change until the timeout; nothing was written.
            CommitUncertain: the last run may have been applied, or may still be applied; ``commit``
                of the error settles the outcome.
            Unavailable: no node answered a read in time; nothing was written.
            NothingRead: the function called :meth:`Transaction.retry` without having read anything.
            Refused: the transaction is too large; nothing was written.
        """
        if not isinstance(isolation, Isolation):
            raise arguments.wrong("isolation", isolation, "a member of Isolation")
        if timeout is not None:
            timeout = max(arguments.seconds("timeout", timeout), 0.0)
        runner = Runner(
            self._reader,
            self._queue,
            self._budget,
            isolation=isolation,
            writes=writes,
            timeout=timeout,
        )
        return runner.run(function)

    def _under(self, *explicit: Explicit) -> Store:
        store = copy.copy(self)
        store._reader = copy.copy(self._reader)
        store._reader.fence = fences.joined(self._reader.fence, *explicit)
        return store

    def _use(self, keys: Sequence[Key]) -> list[Variable]:
        encoded = [encode(key) for key in keys]
        try:
            _, found = self._reader.get(encoded, budget=self._budget)
        except Unavailable as error:
            raise BusyRetry(f"busy: {error}", error.attempts, error.header) from error
        # Keep the keys as the caller wrote them: 1.0 and 1 are the same key.
        return [dataclasses.replace(one, key=key) for key, one in zip(keys, found)]

    def _collect(self, prefix: Part, *, only_keys: bool) -> Snapshot:
        parts = list(self._reader.listing(_prefix(prefix), only_keys=only_keys))
        return Snapshot(parts[0][0], tuple(variable for _, found in parts for variable in found))


def _budget(seconds: float) -> float:
    seconds = arguments.seconds("budget", seconds)
    return seconds if seconds > 0 else BUDGET


def _prefix(part: Any) -> bytes:
    """The prefix of encoded keys; empty for None."""
    return b"" if part is None else encode_prefix(part)
