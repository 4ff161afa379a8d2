"""The synchronous client. Thread-safe and fork-safe; nothing connects before the first call."""

from __future__ import annotations

import contextlib
import queue
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any, Callable, TypeVar

from holdfast import changesources, cluster, lease, locks, masters, state, transfer, watch
from holdfast._engine import task
from holdfast._engine.task import wait
from holdfast._flavour import (
    CLOSE_SECONDS,
    ClientFacade,
    Facade,
    LeaseFacade,
    LockFacade,
    WatchFacade,
    documented,
)
from holdfast.errors import Unavailable

if TYPE_CHECKING:
    from collections.abc import Awaitable, Coroutine, Iterator

    from typing_extensions import Concatenate, ParamSpec

    from holdfast.changesources import Fence
    from holdfast.exclusive import Creator
    from holdfast.instance import Instance
    from holdfast.lease import Loss
    from holdfast.state import Created, Written
    from holdfast.watch import Change, WatchFilter

    P = ParamSpec("P")
    _Call = Callable[..., Awaitable[bytes]]

T = TypeVar("T")


def result_of(future: Future[T]) -> T:
    """Waits for a future, and cancels it if this thread is interrupted."""
    try:
        return future.result()
    finally:
        future.cancel()


def _or_undone(operation: Coroutine[Any, Any, T], undo: Callable[[T], object]) -> T:
    """The result of an operation, which is undone if this thread is interrupted."""
    future = task.start(operation, undo)
    try:
        return future.result()
    except BaseException:
        task.abandon(future, undo)
        raise


def blocking(
    operation: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[Facade[Any], P], T]:
    """An operation as a method that waits for it."""

    def method(facade: Facade[Any], /, *args: P.args, **kwargs: P.kwargs) -> T:
        return result_of(task.start(operation(facade._core, *args, **kwargs)))

    documented(method, operation)
    return method


def _with_callbacks(operation: Callable[[_Call], Coroutine[Any, Any, T]]) -> T:
    """Waits for an operation that calls functions of the program: here, on this thread."""
    asked: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()

    async def call(function: Callable[..., bytes], *arguments: object) -> bytes:
        made: Future[bytes] = Future()

        def make() -> None:
            try:
                task.settle(made, function(*arguments))
            except BaseException as error:
                task.fail(made, error)

        asked.put(make)
        return await wait(made)

    running = task.start(operation(call))
    running.add_done_callback(lambda _: asked.put(None))
    try:
        while True:
            make = asked.get()
            if make is None:
                return running.result()
            make()
    finally:
        running.cancel()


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

    def atomic_create(self, object_id: int, name: str, create: Callable[[], bytes]) -> Created:
        """See ``holdfast.state.State.atomic_create``; ``create`` runs on this thread."""
        return _with_callbacks(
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
        return _with_callbacks(
            lambda call: self._core.create_exclusive(
                object_id, name, lambda creator: call(create, creator), ttl=ttl, wait=wait
            )
        )

    def update(self, object_id: int, name: str, change: Callable[[bytes | None], bytes]) -> Written:
        """See ``holdfast.state.State.update``; ``change`` runs on this thread."""
        return _with_callbacks(
            lambda call: self._core.update(object_id, name, lambda old: call(change, old))
        )

    def export(self) -> Iterator[list[transfer.Row]]:
        """Exports all rows of the namespace with their ids, at one revision, in parts.

        Raises:
            Unavailable: no node answered, or the stream broke; start a new export.
        """
        export = result_of(task.start(self._core.export()))
        try:
            while True:
                rows = result_of(task.start(export.next()))
                if rows is None:
                    return
                yield rows
        finally:
            export.close()


class ChangeSources(Facade[changesources.ChangeSources]):
    """Change sources and their owners; see ``holdfast.changesources.ChangeSources``."""

    find_id = blocking(changesources.ChangeSources.find_id)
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


class Cluster(Facade[cluster.Cluster]):
    """The cluster itself; see ``holdfast.cluster.Cluster``."""

    status = blocking(cluster.Cluster.status)
    members = blocking(cluster.Cluster.members)


class LeaseHolder(LeaseFacade):
    """A live lease that renews itself; see ``holdfast.lease.LeaseHolder``.

    As a context manager, closes the lease at the end, unless it is already lost.
    """

    claim = blocking(lease.LeaseHolder.claim)
    release = blocking(lease.LeaseHolder.release)
    set_fenced = blocking(lease.LeaseHolder.set_fenced)
    close = blocking(lease.LeaseHolder.close)

    def await_claim(self, changesource_id: int) -> Fence:
        """See ``holdfast.lease.LeaseHolder.await_claim``."""
        claiming = self._core.await_claim(changesource_id)
        return _or_undone(claiming, lambda _: self._core.leave_line(changesource_id))

    def wait_lost(self, seconds: float | None = None) -> Loss | None:
        """Waits until the lease is lost and returns why, or None after ``seconds``."""
        return result_of(task.start(self._core.lost(seconds)))

    @contextlib.contextmanager
    def owning(self, changesource_id: int) -> Iterator[Fence]:
        """Waits in line for a change source, and releases it at the end of the ``with`` block.

        Raises:
            LeaseLost: the lease was lost before or during the call.
        """
        fence = self.await_claim(changesource_id)
        try:
            yield fence
        finally:
            if self.is_live:
                self.release(fence)

    def __enter__(self) -> LeaseHolder:
        return self

    def __exit__(self, *_: object) -> None:
        if self.is_live:
            self.close()


class HeldLock(LockFacade):
    """A lock that this program holds; see ``holdfast.locks.HeldLock``.

    As a context manager, frees the lock at the end, unless it is already lost.
    """

    release = blocking(locks.HeldLock.release)

    def __enter__(self) -> HeldLock:
        return self

    def __exit__(self, *_: object) -> None:
        if self.is_live:
            self.release()


class Locks(Facade[locks.Locks]):
    """Locks; see ``holdfast.locks.Locks``."""

    get = blocking(locks.Locks.get)
    list_locks = blocking(locks.Locks.list_locks)
    release = blocking(locks.Locks.release)

    def hold(
        self,
        name: str,
        *,
        slots: locks.Slots = 1,
        ttl: float = 10.0,
        grace: float = 0.0,
        wait: float | None = None,
    ) -> HeldLock:
        """See ``holdfast.locks.Locks.hold``."""
        holding = self._core.hold(name, slots=slots, ttl=ttl, grace=grace, wait=wait)
        return HeldLock(_or_undone(holding, locks.HeldLock.give_up))


class Watch(WatchFacade):
    """A stream of changes, in order; see ``holdfast.watch.Watch``. Iterating waits for them."""

    next = blocking(watch.Watch.next)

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
    Connects with the first call. The constructor does not fail: an invalid address or credential
    file is reported by the first call.

    Args:
        endpoints: initial nodes, as ``"host:port,host:port"`` or a sequence. None: those in
            ``HOLDFAST_ENDPOINTS``, else those in the credential file, else ``127.0.0.1:7480``. One
            reachable node is enough.
        credential: the path of the credential file for a secured cluster, which is read for each
            new connection. None: ``HOLDFAST_CREDENTIAL``, else plain text.
        namespace: the namespace of all calls, 1 to 1,024 bytes. None: ``HOLDFAST_NAMESPACE``, else
            the only one of the credential file as it is now, else ``default``.
        deadline: the time-out of a call in seconds, including retries, elections and queueing.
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
    def cluster(self) -> Cluster:
        """The cluster itself: status and members."""
        return Cluster(cluster.Cluster(self.context))

    @property
    def locks(self) -> Locks:
        """Locks."""
        return Locks(locks.Locks(self.context))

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
        opening = lease.LeaseHolder.open(self.context, name, instance, ttl, grace)
        return LeaseHolder(_or_undone(opening, lambda held: held.life.end(lease.Loss.CLOSED)))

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
        opening = watch.Watch.open(self.context, filters, from_revision)
        return Watch(result_of(task.start(opening)))

    def close(self) -> None:
        """Ends the session, so that the cluster does not keep it, and closes all connections.

        Call it at the end of a program, when all writes have returned. A later call connects again.

        Raises:
            Unavailable: no node answered; the session then expires by itself.
        """
        result_of(self.engine.close())

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        # Where no node answers the session lapses by itself.
        with contextlib.suppress(Unavailable):
            result_of(self.engine.close(deadline=min(self.engine.deadline, CLOSE_SECONDS)))
