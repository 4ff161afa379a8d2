"""Transactions: a function that runs again until its commit succeeds.

Each run reads from the cluster and keeps its writes. At its end, one commit compares the variables
that were read and writes the others. If another program has changed one, the function runs again.

Invariants:

- The writes of at most one run are applied, all or none.
- Transactions of one store that touch the same variables commit one after the other. This only
  makes them faster (``queue``).
"""

from __future__ import annotations

import contextlib
import time
from typing import TYPE_CHECKING, Callable, TypeVar, cast

from holdfast._engine import jitter, task, waiting
from holdfast.errors import Compacted, HoldfastError, Unavailable
from holdfast.state import ROUNDS_AT_ONCE
from holdfast.watch import VariableChanged, VariableFilter, Watch

from .commit import Commit
from .errors import BusyRetry, ConcurrentUpdate, NothingRead
from .reading import remaining, until
from .transaction import Blocked, Interrupt, Isolation, Run, Transaction

if TYPE_CHECKING:
    from collections.abc import Mapping

    from holdfast._engine.context import Context
    from holdfast.watch import Change

    from .copies import Writes
    from .queue import Permit, Queue, Touch
    from .reading import Reader
    from .value import Variable

T = TypeVar("T")

CONFLICT_PAUSE = 0.0005
"""Pause after a conflict, in seconds; doubled from run to run, with jitter."""
BUSY_PAUSE = 0.005
"""Pause while there is no leader, in seconds; doubled from run to run, with jitter."""
DOUBLINGS_MAX = 6
"""How often a pause is doubled."""
FILTERS_MAX = 64
"""Most filters in a watch for a change. With more, all variables are watched."""


class Runner:
    """A transaction from its first run to its last.

    Args:
        reader: reads the variables.
        queue: the other transactions of the same store.
        budget: the budget of its commits, in seconds.
        isolation: the isolation level.
        writes: whether a value is also written if the variable already has it.
        timeout: the limit for the whole transaction, in seconds; None: no limit for waits for a
            change, and the client's deadline for the runs between them. 0: one attempt, within
            the client's deadline.
    """

    def __init__(
        self,
        reader: Reader,
        queue: Queue,
        budget: float,
        *,
        isolation: Isolation,
        writes: Writes,
        timeout: float | None,
    ) -> None:
        self._reader = reader
        self._queue = queue
        self._budget = budget
        self._isolation = isolation
        self._writes = writes
        self._timeout = timeout
        self._deadline = until(timeout or reader.client.engine.deadline)
        # What the last run touched.
        self._footprint: Mapping[bytes, Touch] = {}
        self._permit: Permit | None = None
        # Failed runs since the start, or since the last wait for a change.
        self._vain = 0

    def run(self, function: Callable[[Transaction], T]) -> T:
        """Runs the function until it is applied; see :meth:`Store.transact`."""
        try:
            while True:
                queue = None if self._footprint else self._queue
                run = Run(self._reader, self._isolation, self._deadline, queue)
                run.read_beforehand(self._footprint)
                returned = self._call(function, run)
                self._footprint = run.footprint()
                if isinstance(run.interrupt, HoldfastError):
                    raise run.interrupt
                if isinstance(run.interrupt, Blocked):
                    self._wait_for_change(run)
                elif run.interrupt is not None:
                    self._pause(_moved(), CONFLICT_PAUSE)
                elif self._commit(run):
                    return cast("T", returned)
        finally:
            self._give_permit_back()

    def _call(self, function: Callable[[Transaction], T], run: Run) -> T | None:
        """Calls the function; its result counts only if the run was not interrupted."""
        try:
            returned = function(Transaction(run))
            if self._isolation is Isolation.SERIALIZABLE_SNAPSHOT and run.interrupt is None:
                # At this level, the written variables must be unchanged too.
                run.read_writes()
        except Interrupt as interrupt:
            if interrupt.run is not run:
                raise  # it belongs to an enclosing transaction
        except Exception:
            if run.interrupt is None:
                raise  # the function's own error
        else:
            return returned
        finally:
            # Only the first run, which has no permit yet, joins the queue itself.
            self._permit = run.permit or self._permit
        return None

    def _commit(self, run: Run) -> bool:
        """Commits a run; returns whether it was applied. If not, the function runs again."""
        if not run.needs_commit():
            return True
        plan = run.plan(self._writes)
        if not self._take_permit():
            return False
        try:
            Commit(self._reader, self._budget, plan).commit_by(self._deadline)
        except ConcurrentUpdate as error:
            self._pause(error, CONFLICT_PAUSE)
        except BusyRetry as error:
            self._pause(error, BUSY_PAUSE)
        else:
            return True
        return False

    def _take_permit(self) -> bool:
        """Waits until no other transaction of this store touches the same variables.

        Returns False if it had to wait, since the variables have then probably changed.
        """
        if self._permit is not None and self._permit.covers(self._footprint):
            return True
        # Released first: a run never holds one permit while it waits for another.
        self._give_permit_back()
        self._permit = self._queue.take(self._footprint, remaining(self._deadline))
        has_waited = self._permit is not None and self._permit.has_waited
        return not has_waited or not self._isolation.keeps_reads

    def _give_permit_back(self) -> None:
        if self._permit is not None:
            self._queue.give_back(self._permit)
            self._permit = None

    def _pause(self, error: HoldfastError, shortest: float) -> None:
        """Waits before the next run, longer each time; raises the error if the time is up."""
        pause = jitter.uniform(0, shortest * 2 ** min(self._vain, DOUBLINGS_MAX))
        if shortest == CONFLICT_PAUSE and self._vain < ROUNDS_AT_ONCE:
            pause = 0.0
        self._vain += 1
        if self._timeout == 0 or remaining(self._deadline) <= pause:
            raise error
        time.sleep(pause)

    def _wait_for_change(self, run: Run) -> None:
        """Waits until a variable that the run read has changed."""
        if run.oldest is None or not run.reads:
            raise NothingRead
        if self._timeout == 0:
            raise self._waited_in_vain()
        # Let other transactions continue.
        self._give_permit_back()
        client = self._reader.client
        context = client.context.of(run.cluster)
        seconds = None if self._timeout is None else remaining(self._deadline)
        if seconds is not None:
            context = context.at_most(seconds)
        oldest = run.oldest

        async def wait() -> None:
            await task.within(seconds, task.start(_changed(context, run.reads, oldest)))

        try:
            waiting.run(wait)
        except TimeoutError:
            raise self._waited_in_vain() from None
        self._vain = 0
        if self._timeout is None:
            self._deadline = until(client.engine.deadline)

    def _waited_in_vain(self) -> BusyRetry:
        return BusyRetry(
            f"nothing was committed: timed out after {self._timeout} s, waiting for a change "
            "of the variables that the transaction read"
        )


def _moved() -> BusyRetry:
    return BusyRetry(
        "nothing was committed: other transactions kept changing variables that this one reads"
    )


async def _changed(context: Context, reads: Mapping[bytes, Variable], oldest: int) -> None:
    """Waits until one of these variables changes after it was read; ``oldest`` is that revision."""
    keys = reads if len(reads) <= FILTERS_MAX else [b""]
    filters = [VariableFilter(key) for key in keys]
    try:
        watch = await Watch.open(context, filters, oldest + 1)
        with contextlib.closing(watch):
            while True:
                with contextlib.suppress(Unavailable):  # the watch resumes once a node answers
                    if _tells_of_change(await watch.next(), reads):
                        return
    except Compacted:
        return  # the changes are no longer known, so read again


def _tells_of_change(change: Change, reads: Mapping[bytes, Variable]) -> bool:
    if not isinstance(change.event, VariableChanged):
        return False
    read = reads.get(change.event.key)
    return read is not None and read.mod_revision < change.revision
