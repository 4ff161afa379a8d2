"""The synchronous client. Thread-safe and fork-safe; nothing connects before the first call."""

from __future__ import annotations

import contextlib
import threading
from functools import partial
from typing import TYPE_CHECKING, Any, Callable, TypeVar

from holdfast import changesources, cluster, lease, locks, masters, removal, state, transfer, watch
from holdfast._engine import loop, task, waiting
from holdfast._flavour import (
    CLOSE_SECONDS,
    ClaimFacade,
    ClientFacade,
    Facade,
    FollowerFacade,
    LeaseFacade,
    LockFacade,
    NamedLockFacade,
    WatchFacade,
    binding,
    documented,
    forgo,
    give_up,
    wrapped,
    wrapping,
)
from holdfast._named_lock import Turn
from holdfast.errors import LockTaken, Unavailable

if TYPE_CHECKING:
    from collections.abc import Coroutine, Iterator

    from typing_extensions import Concatenate, ParamSpec

    from holdfast.changesources import AnyFence, Fence
    from holdfast.exclusive import Creator
    from holdfast.follow import Batch
    from holdfast.instance import Instance
    from holdfast.lease import Loss
    from holdfast.state import Created, Written
    from holdfast.watch import Change, WatchFilter

    P = ParamSpec("P")

T = TypeVar("T")


def blocking(
    operation: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[Facade[Any], P], T]:
    """Turns an operation into a blocking method."""
    bind = binding(operation)

    def method(facade: Facade[Any], /, *args: P.args, **kwargs: P.kwargs) -> T:
        return waiting.run(bind(facade._core, *args, **kwargs))

    documented(method, operation)
    return method


def _holding(
    operation: Callable[Concatenate[Any, P], Coroutine[Any, Any, locks.HeldLock]],
) -> Callable[Concatenate[Facade[Any], P], HeldLock]:
    """As :func:`blocking`, for a grant, which is released if this thread is interrupted."""
    bind = binding(operation)

    def method(facade: Facade[Any], /, *args: P.args, **kwargs: P.kwargs) -> HeldLock:
        core = facade._core.for_thread(threading.get_ident())
        return waiting.run(wrapped(bind(core, *args, **kwargs), HeldLock), give_up)

    documented(method, operation)
    return method


class Follower(FollowerFacade):
    """An object's values, in batches; see ``holdfast.follow.Follower``. Iterate over it."""

    def next(self) -> Batch:
        """See ``holdfast.follow.Follower.next``. Interrupting the wait loses no batch."""
        if not self._core.has_arrived:
            waiting.run(self._core.arrived)
        return self._core.take()

    def __iter__(self) -> Follower:
        return self

    def __next__(self) -> Batch:
        return self.next()

    def __enter__(self) -> Follower:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class State(Facade[state.State]):
    """Object state; see ``holdfast.state.State``."""

    get_object_id = blocking(state.State.get_object_id)
    find_object_id = blocking(state.State.find_object_id)
    get = blocking(state.State.get)
    get_many = blocking(state.State.get_many)
    set = blocking(state.State.set)
    create = blocking(state.State.create)
    add = blocking(state.State.add)
    append = blocking(state.State.append)
    delete = blocking(state.State.delete)
    list_objects = blocking(state.State.list_objects)
    list_objects_page = blocking(state.State.list_objects_page)
    list_state = blocking(state.State.list_state)
    list_state_page = blocking(state.State.list_state_page)
    import_rows = blocking(state.State.import_rows)
    follow = wrapping(state.State.follow, Follower)

    def with_fence(self, fence: AnyFence) -> State:
        """See ``holdfast.state.State.with_fence``."""
        return State(self._core.with_fence(fence))

    def atomic_create(self, object_id: int, name: str, create: Callable[[], bytes]) -> Created:
        """See ``holdfast.state.State.atomic_create``; ``create`` runs on this thread."""
        return waiting.with_callbacks(
            lambda call: self._core.atomic_create(object_id, name, lambda: call(create))
        )

    def create_exclusive(
        self,
        object_id: int,
        name: str,
        create: Callable[[Creator], bytes],
        *,
        ttl: float = 2.0,
        wait: float = 60.0,
    ) -> Created:
        """See ``holdfast.state.State.create_exclusive``; ``create`` runs on this thread."""
        return waiting.with_callbacks(
            lambda call: self._core.create_exclusive(
                object_id, name, lambda creator: call(create, creator), ttl=ttl, wait=wait
            )
        )

    def update(self, object_id: int, name: str, change: Callable[[bytes | None], bytes]) -> Written:
        """See ``holdfast.state.State.update``; ``change`` runs on this thread."""
        return waiting.with_callbacks(
            lambda call: self._core.update(object_id, name, lambda old: call(change, old))
        )

    def export(self) -> Iterator[list[transfer.Row]]:
        """Exports all rows of the namespace with their ids, at one revision, in parts.

        Raises:
            Unavailable: no node answered, or the stream broke; start a new export.
        """
        export = waiting.run(self._core.export)
        try:
            while True:
                rows = waiting.run(export.next)
                if rows is None:
                    return
                yield rows
        finally:
            export.close()


class ChangeSources(Facade[changesources.ChangeSources]):
    """Change sources and their owners; see ``holdfast.changesources.ChangeSources``."""

    find_id = blocking(changesources.ChangeSources.find_id)
    parse_fence = blocking(changesources.ChangeSources.parse_fence)
    set_master = blocking(changesources.ChangeSources.set_master)
    get = blocking(changesources.ChangeSources.get)
    list_changesources = blocking(changesources.ChangeSources.list_changesources)
    claim = blocking(changesources.ChangeSources.claim)
    release = blocking(changesources.ChangeSources.release)
    await_claim = blocking(changesources.ChangeSources.await_claim)
    stop_awaiting = blocking(changesources.ChangeSources.stop_awaiting)
    set_group = blocking(changesources.ChangeSources.set_group)


class Masters(Facade[masters.Masters]):
    """Masters and their leases; see ``holdfast.masters.Masters``."""

    find_id = blocking(masters.Masters.find_id)
    set_state = blocking(masters.Masters.set_state)
    get = blocking(masters.Masters.get)
    list_masters = blocking(masters.Masters.list_masters)
    open_lease = blocking(masters.Masters.open_lease)
    keep_alive = blocking(masters.Masters.keep_alive)
    close_lease = blocking(masters.Masters.close_lease)


class Removal(Facade[removal.Removal]):
    """Removes objects, change sources, masters and namespaces; see ``holdfast.removal.Removal``."""

    remove_object = blocking(removal.Removal.remove_object)
    remove_changesource = blocking(removal.Removal.remove_changesource)
    remove_master = blocking(removal.Removal.remove_master)
    remove_namespace = blocking(removal.Removal.remove_namespace)


class Cluster(Facade[cluster.Cluster]):
    """The cluster itself; see ``holdfast.cluster.Cluster``."""

    status = blocking(cluster.Cluster.status)
    members = blocking(cluster.Cluster.members)


class LeaseHolder(LeaseFacade):
    """A live lease that renews itself; see ``holdfast.lease.LeaseHolder``.

    Its ``with`` block can be entered once, and closes the lease at its end. Leaving it raises
    ``LeaseLost`` if the lease was lost, unless the program has seen that or another exception is in
    flight.
    """

    release = blocking(lease.LeaseHolder.release)
    set_fenced = blocking(lease.LeaseHolder.set_fenced)
    wait_lost = blocking(lease.LeaseHolder.wait_lost)

    def close(self) -> int:
        """See ``holdfast.lease.LeaseHolder.close``."""
        closing = task.hand_over(self._core.closing())
        # In `__del__` on the package's thread, the answer cannot be awaited.
        return closing.result() if loop.can_wait() else 0

    def claim(self, changesource_id: int) -> Fence:
        """See ``holdfast.lease.LeaseHolder.claim``."""
        claiming = partial(self._core.claim, changesource_id)
        return waiting.run(claiming, self._core.forgo)

    def await_claim(self, changesource_id: int) -> Fence:
        """See ``holdfast.lease.LeaseHolder.await_claim``."""
        claiming = partial(self._core.await_claim, changesource_id)
        return waiting.run(claiming, self._core.forgo)

    def hold_claim(self, changesource_id: int) -> HeldClaim:
        """See ``holdfast.lease.LeaseHolder.hold_claim``."""
        holding = wrapped(partial(self._core.hold_claim, changesource_id), HeldClaim)
        return waiting.run(holding, forgo)

    @contextlib.contextmanager
    def owning(self, changesource_id: int) -> Iterator[Fence]:
        """Waits in the queue for a change source, and releases it at the end of the ``with`` block.

        If an operator moves the change source, the block goes on and a warning is logged. Use
        :meth:`hold_claim` to be told.

        Raises:
            LeaseLost: the lease was lost before or during the call, or in the block without the
                program noticing.
            RuntimeError: another block of this lease owns it or waits for it.
        """
        held = waiting.run(partial(self._owning.own, changesource_id), self._owning.forgo)
        is_failing = True
        try:
            yield held.fence
            is_failing = False
        finally:
            waiting.finish(self._owning.disown(held, is_failing=is_failing))

    def __enter__(self) -> LeaseHolder:
        self._blocks.enter()
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        try:
            waiting.finish(self._blocks.leave(is_failing=kind is not None))
        except BaseException:
            give_up(self)  # A signal handler may have raised before the lease was ended.
            raise


class HeldClaim(ClaimFacade):
    """A change source that this program owns; see ``holdfast.held_claim.HeldClaim``.

    Its ``with`` block can be entered once, and frees the claim at its end. Leaving it raises
    ``LeaseLost`` if the claim was lost, unless the program has seen that or another exception is
    in flight.
    """

    def release(self) -> None:
        """See ``holdfast.held_claim.HeldClaim.release``."""
        waiting.finish(task.hand_over(self._lease.closing()))

    def wait_lost(self, seconds: float | None = None) -> Loss | None:
        """Waits until the claim is lost and returns why, or None after ``seconds``."""
        return waiting.run(partial(self._lease.wait_lost, seconds))

    def __enter__(self) -> HeldClaim:
        self._blocks.enter()
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        try:
            waiting.finish(self._blocks.leave(is_failing=kind is not None))
        except BaseException:
            give_up(self)  # A signal handler may have raised before the lease was ended.
            raise


class HeldLock(LockFacade):
    """A lock that this program holds; see ``holdfast.locks.HeldLock``.

    Its ``with`` block can be entered once, and frees the lock at its end. Leaving it raises
    ``LeaseLost`` if the lock was lost, unless the program has seen that or another exception is in
    flight.
    """

    def release(self) -> None:
        """See ``holdfast.locks.HeldLock.release``."""
        waiting.finish(task.hand_over(self._lease.closing()))

    def wait_lost(self, seconds: float | None = None) -> Loss | None:
        """Waits until the lock is lost and returns why, or None after ``seconds``."""
        return waiting.run(partial(self._lease.wait_lost, seconds))

    def __enter__(self) -> HeldLock:
        self._blocks.enter()
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        try:
            waiting.finish(self._blocks.leave(is_failing=kind is not None))
        except BaseException:
            give_up(self)  # A signal handler may have raised before the lease was ended.
            raise


class NamedLock(NamedLockFacade):
    """A lock of the cluster that is used like ``threading.Lock``; see ``Locks.lock``.

    Threads can share it, and any thread may release it. It is not reentrant: a second acquire by
    its holder waits for the release, as any other does. ``with`` raises ``LockTaken`` if the lock
    has a ``wait`` and is not free by then.
    """

    def acquire(self, blocking: bool = True, timeout: float | None = -1) -> bool:
        """Waits for the lock; returns False if it was not free in time.

        Args:
            blocking: False asks once, and does not wait.
            timeout: how long to wait, in seconds; -1 or None: the lock's ``wait``, if it has one.
                A positive time also bounds reaching the cluster, with an allowance of 2 seconds.

        Raises:
            HoldfastError: as ``Locks.hold``, such as ``NotApplied`` if no node answered.
        """
        seconds = self._core.patience(blocking, timeout)
        try:
            waiting.run(self._core.acquire(seconds, blocks_thread=True), Turn.give_up)
            return True
        except LockTaken:
            return False

    def release(self) -> None:
        """Frees the lock. If no node answers, that is logged and the lock expires with its ttl.

        Raises:
            RuntimeError: it is not acquired.
            LeaseLost: it was lost, and the program has not seen that. It can be acquired again.
        """
        self.__exit__(None)

    def locked(self) -> bool:
        """Whether this object is acquired and not released, even if it is lost. Asks no node."""
        return self._core.held is not None

    def wait_lost(self, seconds: float | None = None) -> Loss | None:
        """Waits until the current grant ends and returns why, or None after ``seconds``."""
        return waiting.run(partial(self._lease.wait_lost, seconds))

    def __enter__(self) -> NamedLock:
        waiting.run(self._core.acquire(self._core.request.wait, blocks_thread=True), Turn.give_up)
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        turn = self._core.turn
        try:
            waiting.finish(self._core.release(turn, is_failing=kind is not None))
        except BaseException:
            # A signal handler may have raised before the turn was ended.
            if turn is not None:
                turn.give_up()
            raise


class Locks(Facade[locks.Locks]):
    """Locks; see ``holdfast.locks.Locks``."""

    get = blocking(locks.Locks.get)
    list_locks = blocking(locks.Locks.list_locks)
    release = blocking(locks.Locks.release)
    hold = _holding(locks.Locks.hold)
    lock = wrapping(locks.Locks.lock, NamedLock)


class Watch(WatchFacade):
    """A stream of changes, in order; see ``holdfast.watch.Watch``. Iterating waits for them."""

    def next(self) -> Change:
        """See ``holdfast.watch.Watch.next``. Interrupting the wait loses no change."""
        if not self._core.has_arrived:
            waiting.run(self._core.arrived)
        return self._core.take()

    def __iter__(self) -> Watch:
        return self

    def __next__(self) -> Change:
        return self.next()

    def __enter__(self) -> Watch:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Client(ClientFacade):
    """A client of one cluster, for programs that block.

    Threads can share a client. A forked child process opens its own connections and session.
    Connects with the first call. The constructor fails only for a wrong type or a deadline of 0; an
    invalid address or credential file is reported by the first call. A pickled client has the
    settings and the path of the credential file, and opens its own connections and session.

    Args:
        endpoints: initial nodes, as ``"host:port,host:port"`` or a sequence. None: those in
            ``HOLDFAST_ENDPOINTS``, else those in the credential file, else ``127.0.0.1:7480``. One
            reachable node is enough.
        credential: the path of the credential file for a secured cluster, which is read for each
            new connection. None: ``HOLDFAST_CREDENTIAL``, else plain text.
        namespace: the namespace of all calls, 1 to 1,024 bytes. None: ``HOLDFAST_NAMESPACE``, else
            the credential file's only namespace (read now), else ``default``.
        deadline: the timeout of a call in seconds, including retries, elections and queueing.
        session_idle: how long the cluster keeps the unused session, in seconds.
    """

    @property
    def state(self) -> State:
        """Object state."""
        return State(state.State(self.context))

    @property
    def masters(self) -> Masters:
        """Masters and the calls on their leases."""
        return Masters(masters.Masters(self.context))

    @property
    def removal(self) -> Removal:
        """Removes objects, change sources, masters and namespaces."""
        return Removal(removal.Removal(self.context))

    @property
    def cluster(self) -> Cluster:
        """The cluster itself: status and members."""
        return Cluster(cluster.Cluster(self.context))

    @property
    def locks(self) -> Locks:
        """Locks."""
        return Locks(self._locks())

    @property
    def changesources(self) -> ChangeSources:
        """Change sources and their owners."""
        return ChangeSources(changesources.ChangeSources(self.context))

    def hold_lease(
        self, name: str, instance: Instance, ttl: float, *, grace: float = 0.0
    ) -> LeaseHolder:
        """Opens a lease for a master and keeps it alive; see ``holdfast.lease.LeaseHolder.open``.

        Raises:
            LeaseHeld: another instance holds a live lease for that name.
            BadRequest: a number is out of range.
            NotApplied: no lease was granted in time.
            OutcomeUnknown: a lease may have been granted; it then expires.
        """
        opening = self._open_lease(name, instance, ttl, grace)
        return waiting.run(wrapped(opening, LeaseHolder), give_up)

    def watch(self, *filters: WatchFilter, from_revision: int | None = None) -> Watch:
        """Watches the changes that match any of the filters, or all changes of the namespace.

        Every change that is acknowledged after this returns will be reported.

        Args:
            filters: see ``holdfast.watch``.
            from_revision: the first revision to report; None means from now on.

        Raises:
            Unavailable: no node accepted the watch in time.
            Compacted: no node still has the changes from there on.
        """
        opening = partial(watch.Watch.open, self.context, filters, from_revision)
        return Watch(waiting.run(opening, watch.Watch.close))

    def close(self) -> None:
        """Frees the client's locks and leases, ends its session, and closes all connections.

        The locks and leases count as lost before they are freed, and calls that wait for them raise
        ``LeaseLost``. Call it when all writes have returned. A later call connects again.

        Raises:
            Unavailable: no node answered; the locks, leases and session then expire.
        """
        waiting.finish(self._close())

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        # If no node answers, the session expires.
        with contextlib.suppress(Unavailable):
            waiting.finish(self._close(CLOSE_SECONDS))
