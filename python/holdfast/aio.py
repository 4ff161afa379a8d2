"""The client for asyncio. Nothing connects before the first call.

Every call can be awaited on any event loop, and cancelled. The outcome of a cancelled write is
unknown. A client is not tied to an event loop.
"""

from __future__ import annotations

import asyncio
import contextlib
import inspect
from concurrent.futures import Future
from functools import partial
from typing import TYPE_CHECKING, Any, Callable, Literal, TypeVar, Union, overload

from holdfast import (
    changesources,
    cluster,
    held_claim,
    lease,
    locks,
    masters,
    removal,
    state,
    watch,
)
from holdfast._engine import scope, task
from holdfast._engine.json_text import NO_DEFAULT, decode, decoding, encode
from holdfast._engine.task import wait
from holdfast._facade import event_loop, waking
from holdfast._facade import json_object as _json_object
from holdfast._facade.awaiting import (
    AsyncClient,
    AsyncFollower,
    AsyncLease,
    AsyncMirror,
    AsyncReader,
    AsyncState,
    AsyncWatch,
    Awaiting,
)
from holdfast._facade.entering import Opening, enterable
from holdfast._facade.flavour import (
    ClaimFacade,
    Facade,
    HandleFacade,
    LockFacade,
    NamedLockFacade,
    TurnFacade,
    binding,
    documented,
    forgo,
    give_up,
    wrapped,
    wrapping,
)
from holdfast._lease import named_lock as _named_lock
from holdfast._standby import background
from holdfast._standby import standby as _standby
from holdfast._standby import turn as _turn
from holdfast._standby.candidate import Settings
from holdfast.errors import LockTaken

if TYPE_CHECKING:
    from collections.abc import Awaitable, Coroutine, Generator

    from typing_extensions import Concatenate, ParamSpec

    from holdfast._facade.blocks import Failure
    from holdfast._lease.holding import Holding
    from holdfast.changesources import AnyFence, Fence
    from holdfast.exclusive import Creator
    from holdfast.follow import Batch
    from holdfast.instance import Instance
    from holdfast.lease import Loss
    from holdfast.state import Created, JsonItem, Written
    from holdfast.watch import Change, WatchFilter

    P = ParamSpec("P")

T = TypeVar("T")

Made = Union[bytes, "Awaitable[bytes]"]
"""The result of a caller's function: a value, or an awaitable that returns one."""

_background = background.Started()
_workers: set[asyncio.Task[Any]] = set()
"""The tasks of started standbys. An event loop keeps only weak references to its tasks."""


def awaitable(
    operation: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[Facade[Any], P], Coroutine[Any, Any, T]]:
    """Turns an operation into an asyncio coroutine method."""
    bind = binding(operation)

    async def method(facade: Facade[Any], /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await _started(bind(facade._core, *args, **kwargs)())

    documented(method, operation)
    return method


def _started(operation: Coroutine[Any, Any, T]) -> asyncio.Future[T]:
    return waking.wrap(task.hand_over(operation))


async def _or_undone(operation: task.Work[T], undo: Callable[[T], object]) -> T:
    """Awaits an operation, and undoes its result if the wait is cancelled."""
    future = task.start(operation, undo)
    try:
        return await waking.wrap(future)
    except BaseException:
        task.abandon(future, undo)
        raise


def _holding(
    operation: Callable[Concatenate[Any, P], Coroutine[Any, Any, locks.HeldLock]],
) -> Callable[Concatenate[Facade[Any], P], Opening[HeldLock]]:
    """As :func:`awaitable`, for a grant, which is released if the call is cancelled."""
    bind = binding(operation)

    async def method(facade: Facade[Any], /, *args: P.args, **kwargs: P.kwargs) -> HeldLock:
        holding = bind(facade._core, *args, **kwargs)
        return await _or_undone(wrapped(holding, HeldLock), give_up)

    documented(method, operation)
    return enterable(method)


async def _lost(holder: Holding[Any]) -> Loss:
    loss = await _started(holder.lost())
    assert loss is not None  # without a time-out
    holder.is_loss_seen = True
    return loss


class _UnderWay:
    """An operation that continues whether or not it is awaited."""

    def __init__(self, future: Future[None]) -> None:
        self._future = future

    def __await__(self) -> Generator[Any, None, None]:
        return waking.wrap(self._future).__await__()


def _on_this_loop(function: Callable[..., Made]) -> Callable[..., Coroutine[Any, Any, bytes]]:
    """Wraps a user's function so that the engine can call it on this event loop."""
    loop, around = asyncio.get_running_loop(), scope.current()

    async def run(arguments: tuple[Any, ...]) -> bytes:
        with scope.within(around):
            made = function(*arguments)
            return await made if inspect.isawaitable(made) else made

    async def call(*arguments: object) -> bytes:
        return await wait(waking.run(loop, partial(run, arguments)))

    return call


class _OnEventLoop(Awaiting):
    def _outcome(self, future: Future[T]) -> Awaitable[T]:
        return waking.wrap(future)

    def _or_undone(self, operation: task.Work[T], undo: Callable[[T], object]) -> Awaitable[T]:
        return _or_undone(operation, undo)


class _Reader(_OnEventLoop, AsyncReader):
    """A watch or a follower. Between two runs of a backlog, it only lets the other tasks run."""

    _has_waited = False

    async def _wait(self, arrived: task.Make[None]) -> None:
        if self._has_waited and self._core.has_arrived:
            await asyncio.sleep(0)
            if self._core.has_arrived:
                self._backlog.begin_run()
                return
        self._has_waited = False
        await super()._wait(arrived)
        self._has_waited = True


class Follower(AsyncFollower, _Reader):
    """An object's values, in batches; see ``holdfast.follow.Follower``."""

    @overload
    async def next(self, seconds: None = None) -> Batch: ...
    @overload
    async def next(self, seconds: float) -> Batch | None: ...
    async def next(self, seconds: float | None = None) -> Batch | None:
        """See ``holdfast.follow.Follower.next``. Cancelling it loses no batch."""
        if not self._backlog.admit():
            await self._wait(partial(self._core.arrived, seconds))
        return self._core.take()


class Mirror(_OnEventLoop, AsyncMirror):
    """A local copy of an object; see ``holdfast.client.Mirror``. Reads need no ``await``."""

    async def wait_for(self, revision: int | None = None) -> None:
        """See ``holdfast.client.Mirror.wait_for``."""
        await _started(self._reached(revision))


class JsonObject(Facade[_json_object.NamedObject]):
    """The values of one object, as JSON. ``create`` and ``change`` may be coroutine functions."""

    async def get(self, key: str, default: Any = NO_DEFAULT) -> Any:
        """See ``holdfast.client.JsonObject.get``."""
        return decode(key, await _started(self._core.get(key)), default)

    async def get_item(self, key: str) -> JsonItem | None:
        """See ``holdfast.client.JsonObject.get_item``."""
        return _json_object.item(key, await _started(self._core.get_item(key)))

    async def set(
        self, key: str, value: Any, *, expire: float | Literal["keep"] | None = None
    ) -> Any:
        """See ``holdfast.client.JsonObject.set``."""
        return decode(key, await _started(self._core.set(key, encode(key, value), expire)), None)

    async def create(self, key: str, value: Any, *, expire: float | None = None) -> bool:
        """See ``holdfast.client.JsonObject.create``."""
        return await _started(self._core.create(key, encode(key, value), expire))

    async def atomic_create(
        self, key: str, create: Callable[[], Any], *, expire: float | None = None
    ) -> Any:
        """See ``holdfast.client.JsonObject.atomic_create``."""
        return await self._write(self._core.atomic_create, key, create, expire)

    async def update(
        self,
        key: str,
        change: Callable[[Any], Any],
        default: Any = NO_DEFAULT,
        *,
        expire: float | None = None,
    ) -> Any:
        """See ``holdfast.client.JsonObject.update``."""
        return await self._write(self._core.update, key, decoding(key, change, default), expire)

    @enterable
    async def mirror(self, prefix: str = "", *, max_age: float | None = None) -> Mirror:
        """See ``holdfast.client.JsonObject.mirror``."""
        return await _or_undone(Mirror(self._core, prefix, max_age)._opened, Mirror.close)

    add = awaitable(_json_object.NamedObject.add)
    delete = awaitable(_json_object.NamedObject.delete)
    delete_prefix = awaitable(_json_object.NamedObject.delete_prefix)

    async def _write(
        self, write: _json_object.Write, key: str, make: Callable[..., Any], expire: float | None
    ) -> Any:
        async def encoded(*old: bytes | None) -> bytes:
            made = make(*old)
            return encode(key, await made if inspect.isawaitable(made) else made)

        return decode(key, await _started(write(key, _on_this_loop(encoded), expire)))


class State(_OnEventLoop, AsyncState):
    """Object state; see ``holdfast.state.State``."""

    get_object_id = awaitable(state.State.get_object_id)
    find_object_id = awaitable(state.State.find_object_id)
    get = awaitable(state.State.get)
    get_many = awaitable(state.State.get_many)
    set = awaitable(state.State.set)
    create = awaitable(state.State.create)
    add = awaitable(state.State.add)
    append = awaitable(state.State.append)
    delete = awaitable(state.State.delete)
    delete_prefix = awaitable(state.State.delete_prefix)
    commit = awaitable(state.State.commit)
    list_objects = awaitable(state.State.list_objects)
    list_objects_page = awaitable(state.State.list_objects_page)
    list_state = awaitable(state.State.list_state)
    list_state_page = awaitable(state.State.list_state_page)
    import_rows = awaitable(state.State.import_rows)
    follow = wrapping(state.State.follow, Follower)

    def object(self, name: str, class_name: str) -> JsonObject:
        """See ``holdfast.client.State.object``."""
        return JsonObject(_json_object.NamedObject(self._core, name, class_name))

    def with_fence(self, fence: AnyFence) -> State:
        """See ``holdfast.state.State.with_fence``."""
        return State(self._core.with_fence(fence))

    async def atomic_create(
        self, object_id: int, name: str, create: Callable[[], Made], *, expire: float | None = None
    ) -> Created:
        """See ``holdfast.state.State.atomic_create``; ``create`` may be a coroutine function."""
        creating = self._core.atomic_create(object_id, name, _on_this_loop(create), expire=expire)
        return await _started(creating)

    async def create_exclusive(
        self,
        object_id: int,
        name: str,
        create: Callable[[Creator], Made],
        *,
        ttl: float = 2.0,
        wait: float = 60.0,
        expire: float | None = None,
    ) -> Created:
        """See ``holdfast.state.State.create_exclusive``; ``create`` may be a coroutine function."""
        creating = self._core.create_exclusive(
            object_id, name, _on_this_loop(create), ttl=ttl, wait=wait, expire=expire
        )
        return await _started(creating)

    async def update(
        self,
        object_id: int,
        name: str,
        change: Callable[[bytes | None], Made],
        *,
        expire: float | None = None,
    ) -> Written:
        """See ``holdfast.state.State.update``; ``change`` may be a coroutine function."""
        updating = self._core.update(object_id, name, _on_this_loop(change), expire=expire)
        return await _started(updating)


class ChangeSources(Facade[changesources.ChangeSources]):
    """Change sources and their owners; see ``holdfast.changesources.ChangeSources``."""

    find_id = awaitable(changesources.ChangeSources.find_id)
    parse_fence = awaitable(changesources.ChangeSources.parse_fence)
    set_master = awaitable(changesources.ChangeSources.set_master)
    get = awaitable(changesources.ChangeSources.get)
    list_changesources = awaitable(changesources.ChangeSources.list_changesources)
    claim = awaitable(changesources.ChangeSources.claim)
    release = awaitable(changesources.ChangeSources.release)
    await_claim = awaitable(changesources.ChangeSources.await_claim)
    stop_awaiting = awaitable(changesources.ChangeSources.stop_awaiting)
    set_group = awaitable(changesources.ChangeSources.set_group)


class Masters(Facade[masters.Masters]):
    """Masters and their leases; see ``holdfast.masters.Masters``."""

    find_id = awaitable(masters.Masters.find_id)
    set_state = awaitable(masters.Masters.set_state)
    get = awaitable(masters.Masters.get)
    list_masters = awaitable(masters.Masters.list_masters)
    open_lease = awaitable(masters.Masters.open_lease)
    keep_alive = awaitable(masters.Masters.keep_alive)
    close_lease = awaitable(masters.Masters.close_lease)


class Removal(Facade[removal.Removal]):
    """Removes objects, change sources, masters and namespaces; see ``holdfast.removal.Removal``."""

    remove_object = awaitable(removal.Removal.remove_object)
    remove_changesource = awaitable(removal.Removal.remove_changesource)
    remove_master = awaitable(removal.Removal.remove_master)
    remove_namespace = awaitable(removal.Removal.remove_namespace)


class Cluster(Facade[cluster.Cluster]):
    """The cluster itself; see ``holdfast.cluster.Cluster``."""

    status = awaitable(cluster.Cluster.status)
    members = awaitable(cluster.Cluster.members)


class LeaseHolder(_OnEventLoop, AsyncLease):
    """A live lease that renews itself; see ``holdfast.lease.LeaseHolder``.

    The renewals do not run on the event loop, so a blocked event loop does not lose the lease.
    Its ``async with`` block can be entered once, and closes the lease at its end. Leaving it raises
    ``LeaseLost`` if the lease was lost, unless the program has seen that or another exception is in
    flight.
    """

    release = awaitable(lease.LeaseHolder.release)
    set_fenced = awaitable(lease.LeaseHolder.set_fenced)
    close = awaitable(lease.LeaseHolder.close)

    async def claim(self, changesource_id: int) -> Fence:
        """See ``holdfast.lease.LeaseHolder.claim``."""
        claiming = self._core.claim(changesource_id)
        return await _or_undone(claiming, self._core.forgo)

    async def await_claim(self, changesource_id: int) -> Fence:
        """See ``holdfast.lease.LeaseHolder.await_claim``."""
        claiming = self._core.await_claim(changesource_id)
        return await _or_undone(claiming, self._core.forgo)

    @enterable
    async def hold_claim(self, changesource_id: int) -> HeldClaim:
        """See ``holdfast.lease.LeaseHolder.hold_claim``."""
        holding = wrapped(partial(self._core.hold_claim, changesource_id), HeldClaim)
        return await _or_undone(holding, forgo)

    async def lost(self) -> Loss:
        """Waits until the lease is lost, and returns why."""
        return await _lost(self._core)


class HeldClaim(ClaimFacade):
    """A change source that this program owns; see ``holdfast.held_claim.HeldClaim``.

    Its ``async with`` block can be entered once, fences the writes in it, and frees the claim at
    its end. Leaving it raises ``LeaseLost`` if the claim was lost, unless the program has seen that
    or another exception is in flight.
    """

    release = awaitable(held_claim.HeldClaim.release)

    async def lost(self) -> Loss:
        """Waits until the claim is lost, and returns why."""
        return await _lost(self._lease)

    async def __aenter__(self) -> HeldClaim:
        self._blocks.enter()
        return self

    async def __aexit__(self, kind: Failure, *_: object) -> None:
        await waking.wrap(self._blocks.leave(kind))


class HeldLock(LockFacade):
    """A lock that this program holds; see ``holdfast.locks.HeldLock``.

    Its ``async with`` block can be entered once, fences the writes in it, and frees the lock at
    its end. Leaving it raises ``LeaseLost`` if the lock was lost, unless the program has seen that
    or another exception is in flight.
    """

    release = awaitable(locks.HeldLock.release)

    async def lost(self) -> Loss:
        """Waits until the lock is lost, and returns why."""
        return await _lost(self._lease)

    async def __aenter__(self) -> HeldLock:
        self._blocks.enter()
        return self

    async def __aexit__(self, kind: Failure, *_: object) -> None:
        await waking.wrap(self._blocks.leave(kind))


class NamedLock(NamedLockFacade):
    """A lock of the cluster that is used like ``asyncio.Lock``; see ``Locks.lock``.

    Tasks can share it, and any task may release it. It is not reentrant: a second acquire by its
    holder waits for the release, as any other does. ``async with`` raises ``LockTaken`` if the lock
    has a ``wait`` and is not free by then. The writes in the block carry the lock's fence; after
    :meth:`acquire`, pass it yourself.
    """

    async def acquire(self, blocking: bool = True, timeout: float | None = None) -> bool:
        """Waits for the lock; returns False if it was not free in time.

        Cancelling leaves the queue, and frees the lock if it was granted at the same moment.

        Args:
            blocking: False asks once, and does not wait.
            timeout: how long to wait, in seconds; None: the lock's ``wait``, if it has one.
                A positive time also bounds reaching the cluster, with an allowance of 2 seconds.

        Raises:
            HoldfastError: as ``Locks.hold``, such as ``NotApplied`` if no node answered.
        """
        seconds = self._core.patience(blocking, timeout)
        try:
            await _or_undone(self._core.acquire(seconds), _named_lock.Acquisition.give_up)
        except LockTaken:
            return False
        return True

    def release(self) -> Awaitable[None]:
        """Frees the lock. Awaiting the result is optional, and waits for the cluster's answer.

        If no node answers, that is logged and the lock expires with its ttl.

        Raises:
            RuntimeError: it is not acquired.
            LeaseLost: it was lost, and the program has not seen that. It can be acquired again.
        """
        return _UnderWay(self._core.release(self._core.acquisition))

    def locked(self) -> bool:
        """Whether this object is acquired and not released, even if it is lost. Asks no node."""
        return self._core.held is not None

    async def lost(self) -> Loss:
        """Waits until the current grant ends, and returns why."""
        return await _lost(self._lease)

    async def __aenter__(self) -> NamedLock:
        acquiring = self._core.acquire(self._core.request.wait)
        self._begin_block(await _or_undone(acquiring, _named_lock.Acquisition.give_up))
        return self

    async def __aexit__(self, kind: Failure, *_: object) -> None:
        await _UnderWay(self._end_block(kind))


class Locks(Facade[locks.Locks]):
    """Locks; see ``holdfast.locks.Locks``."""

    get = awaitable(locks.Locks.get)
    list_locks = awaitable(locks.Locks.list_locks)
    release = awaitable(locks.Locks.release)
    hold = _holding(locks.Locks.hold)
    lock = wrapping(locks.Locks.lock, NamedLock)


class Watch(AsyncWatch, _Reader):
    """A stream of changes, in order; see ``holdfast.watch.Watch``."""

    async def next(self) -> Change:
        """See ``holdfast.watch.Watch.next``. Cancelling it loses no change."""
        return await self.__anext__()


class Turn(TurnFacade):
    """One period in which a standby owns its change source; the argument of its work."""

    wait_stopping = awaitable(_turn.Turn.wait_stopping)

    @property
    def state(self) -> State:
        """Object state with the turn's fence. Calls raise ``StaleFence`` once the turn is over."""
        return State(self._core.state)


class Standby(Facade[_standby.Standby]):
    """A master that works whenever it owns a change source; see :meth:`Client.standby`."""

    async def run(self, work: Callable[[Turn], Awaitable[T]]) -> T | None:
        """See ``holdfast.client.Standby.run``.

        The work runs as a task, which is cancelled just before another master may start.
        Cancelling this call cancels the work, waits for its end, and releases the change source.
        """
        with self._core.running(work) as run:
            try:
                event_loop.watch(run, asyncio.get_running_loop())
                return await _take_turns(run, work)
            finally:
                await waking.wrap(run.leave())

    def start(self, work: Callable[[Turn], Awaitable[object]]) -> StandbyHandle:
        """See ``holdfast.client.Standby.start``.

        The master is a task of the running event loop. It also ends with ``asyncio.run``, or when
        the loop is closed. If the loop does not run for one ttl, the master cancels its work and
        releases, and stands by again when the loop does. As in any task, ``SystemExit`` and
        ``KeyboardInterrupt`` in the work end the event loop.
        """
        loop = asyncio.get_running_loop()
        run = _background.add(self._core, work)
        event_loop.watch(run, loop)

        def note_end(ended: asyncio.Task[Any]) -> None:
            _workers.discard(ended)
            run.quit(None if ended.cancelled() else ended.exception())

        # A callback, because a task that is cancelled before its first step runs none of its code.
        worker = loop.create_task(_take_turns(run, work), name="holdfast-standby")
        _workers.add(worker)
        worker.add_done_callback(note_end)
        return StandbyHandle(run)

    def stop(self) -> None:
        """See ``holdfast.client.Standby.stop``."""
        self._core.stop()


class StandbyHandle(HandleFacade):
    """A master that runs in the background; see :meth:`Standby.start`.

    The end of its ``async with`` block stops it. Dropping the handle does not.
    """

    def stop(self) -> Awaitable[None]:
        """See ``holdfast.client.StandbyHandle.stop``. Awaiting the result is optional."""
        settled = background.stop([self._core])
        with contextlib.suppress(RuntimeError):  # This thread may have no event loop.
            if (own := asyncio.current_task()) and own is self._core.work_task:
                settled = task.done(None)
        return _UnderWay(settled)

    async def __aenter__(self) -> StandbyHandle:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()


async def _take_turns(run: _standby.Run[T], work: Callable[[Turn], Awaitable[T]]) -> T | None:
    while turn := await _started(run.next_turn()):
        with run.judging(turn, asyncio.CancelledError):
            run.result = await _perform(run, turn, work)
    return run.result


async def _perform(
    run: _standby.Run[T], turn: _turn.Turn, work: Callable[[Turn], Awaitable[T]]
) -> T:
    """Awaits the end of the work, even if it or this call is cancelled."""

    async def admitted() -> T:
        run.work_task = asyncio.current_task()
        run.admit(turn)
        begun = work(Turn(turn))
        if not inspect.isawaitable(begun):
            raise TypeError("work returned no awaitable; define it with `async def`")
        return await begun

    def cancel() -> None:
        run.cancel(asyncio.CancelledError())
        working.cancel()

    working = asyncio.ensure_future(admitted())
    _started(turn.cancelled.wait()).add_done_callback(lambda _: working.cancel())
    run.is_awaiting_work = True
    while not working.done():
        try:
            await _End(working, cancel)
        except asyncio.CancelledError as error:
            run.cancel(error)
    run.is_awaiting_work = False
    return working.result()


class _End(asyncio.Future):  # type: ignore[type-arg] # Python 3.9 cannot say of what
    """The end of a task. Cancelling the wait for it calls ``cancel`` at once, not a round later.

    ``asyncio.run`` cancels all tasks together. A cancellation that is passed on before the work
    has resumed merges with the work's own. A later one would interrupt its ``finally``.
    """

    def __init__(self, working: asyncio.Future[Any], cancel: Callable[[], None]) -> None:
        super().__init__()
        self._pass_on = cancel
        working.add_done_callback(self._note_end)

    def cancel(self, msg: object = None) -> bool:
        if not self.done():
            self._pass_on()
        return super().cancel(msg)

    def _note_end(self, _: object) -> None:
        if not self.done():
            self.set_result(None)


class Client(_OnEventLoop, AsyncClient):
    """A client of one cluster, for asyncio; see ``holdfast.Client`` for the arguments."""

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

    def standby(
        self,
        source: str,
        master: str,
        *,
        ttl: float = 10.0,
        grace: float = 0.0,
        on_overdue: Callable[[], object] | None = None,
    ) -> Standby:
        """See ``holdfast.client.Client.standby``."""
        settings = Settings(self.context, source, master, ttl, grace, on_overdue)
        return Standby(_standby.Standby(settings))

    @enterable
    async def hold_lease(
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
        return await _or_undone(wrapped(opening, LeaseHolder), give_up)

    @enterable
    async def watch(self, *filters: WatchFilter, from_revision: int | None = None) -> Watch:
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
        return Watch(await _or_undone(opening, watch.Watch.close))

    async def close(self) -> None:
        """Frees the client's locks and leases, ends its session, and closes all connections.

        The locks and leases count as lost before they are freed, and calls that wait for them raise
        ``LeaseLost``. Call it when all writes have returned. A later call connects again.

        Raises:
            Unavailable: no node answered; the locks, leases and session then expire.
        """
        await waking.wrap(self._close())
