"""The client for Twisted: every call returns a Deferred that fires on the reactor's thread.

Connects with the first call. The reactor's thread only passes requests on, and importing this
module installs no reactor. Cancelling a Deferred cancels its call.

In a coroutine, ``async with`` and ``async for`` work as in ``holdfast.aio``. ``export`` and
``owning`` return no Deferred, and need those statements.

The fence of a block or a turn reaches its coroutines, and the callbacks of this module's Deferreds.
It does not reach a plain callback of any other Deferred, or of ``callLater``.
"""

from __future__ import annotations

import inspect
from collections import deque
from concurrent.futures import Future
from functools import cache, partial
from typing import TYPE_CHECKING, Any, Callable, Literal, TypeVar, Union, overload

from twisted.internet.defer import CancelledError, Deferred, maybeDeferred
from twisted.python.failure import Failure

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
from holdfast._facade import json_object as _json_object
from holdfast._facade.awaiting import (
    AsyncClient,
    AsyncFollower,
    AsyncLease,
    AsyncMirror,
    AsyncState,
    AsyncWatch,
    Awaiting,
)
from holdfast._facade.entering import Entering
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

if TYPE_CHECKING:
    from collections.abc import Awaitable, Coroutine

    from typing_extensions import Concatenate, ParamSpec

    from holdfast._facade import blocks
    from holdfast._facade.backlog import Backlog
    from holdfast.changesources import AnyFence, Fence
    from holdfast.exclusive import Creator
    from holdfast.follow import Batch
    from holdfast.instance import Instance
    from holdfast.lease import Loss
    from holdfast.state import Created, JsonItem, Written
    from holdfast.watch import Change, WatchFilter

    P = ParamSpec("P")

T = TypeVar("T")

Made = Union[bytes, "Deferred[bytes]"]
"""The result of a caller's function: a value, or a Deferred that fires with one."""

_background = background.Started()


def _on_reactor(function: Callable[..., object], *arguments: object) -> None:
    # Imported late, because the import installs the default reactor.
    from twisted.internet import reactor

    reactor.callFromThread(function, *arguments)


def _call(function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Deferred[Any]:
    """As ``maybeDeferred``, which in Twisted 22.4 returns a coroutine without running it."""

    def begin() -> Any:
        made = function(*args, **kwargs)
        return Deferred.fromCoroutine(made) if inspect.iscoroutine(made) else made

    return maybeDeferred(begin)


def deferred_of(future: Future[T], undo: Callable[[T], object] | None = None) -> Deferred[T]:
    """Wraps a future in a Deferred. Cancelling the Deferred cancels the future.

    If the future already has a result by then, the result is undone.
    """

    def give_up(_: object) -> None:
        future.cancel()

    deferred: Deferred[T] = Deferred(give_up)

    def fire() -> None:
        error = None if future.cancelled() else future.exception()
        if deferred.called:
            # It was cancelled.
            if undo is not None and not future.cancelled() and error is None:
                undo(future.result())
            return
        if future.cancelled():
            deferred.cancel()
        elif error is not None:
            deferred.errback(error)
        else:
            deferred.callback(future.result())

    # Only the grants: the callbacks may go on with code that is outside `unfenced`.
    grants = scope.current().grants
    firing = partial(scope.Scope(grants).run, fire) if grants else fire
    future.add_done_callback(lambda _: _on_reactor(firing))
    return deferred


async def _left(leave: Callable[[blocks.Failure], Future[None]], kind: blocks.Failure) -> None:
    """Ends a block. It always waits, so that the callbacks that follow run without its grant."""
    try:
        leaving = leave(kind)
    except Exception:
        await deferred_of(task.done(None))
        raise
    await deferred_of(leaving)


def _or_undone(operation: task.Work[T], undo: Callable[[T], object]) -> Deferred[T]:
    """The result of an operation, which is undone if the Deferred is cancelled."""
    return deferred_of(task.start(operation, undo), undo)


class _Opening(Entering[T], Deferred[T]):
    """A Deferred that ``async with`` accepts."""

    def __init__(self, opening: Deferred[T]) -> None:
        super().__init__(lambda _: opening.cancel())
        opening.chainDeferred(self)


def deferred(
    operation: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[Facade[Any], P], Deferred[T]]:
    """Turns an operation into a method that returns a Deferred."""
    bind = binding(operation)

    def method(facade: Facade[Any], /, *args: P.args, **kwargs: P.kwargs) -> Deferred[T]:
        return deferred_of(task.start(bind(facade._core, *args, **kwargs)()))

    documented(method, operation)
    return method


def _holding(
    operation: Callable[Concatenate[Any, P], Coroutine[Any, Any, locks.HeldLock]],
) -> Callable[Concatenate[Facade[Any], P], _Opening[HeldLock]]:
    """As :func:`deferred`, for a grant, which is released if the Deferred is cancelled."""
    bind = binding(operation)

    def method(facade: Facade[Any], /, *args: P.args, **kwargs: P.kwargs) -> _Opening[HeldLock]:
        return _Opening(_or_undone(wrapped(bind(facade._core, *args, **kwargs), HeldLock), give_up))

    documented(method, operation)
    return method


def _from_engine(function: Callable[..., Made]) -> Callable[..., Coroutine[Any, Any, bytes]]:
    """Wraps a user's function so that the engine can call it on the reactor's thread."""
    around = scope.current()

    async def call(*arguments: object) -> bytes:
        made: Future[bytes] = Future()

        def run() -> None:
            running = _call(function, *arguments)
            running.addCallbacks(
                lambda value: task.settle(made, value),
                lambda failure: task.fail(made, failure.value),
            )

        _on_reactor(partial(around.run, run))
        return await wait(made)

    return call


class _OnReactor(Awaiting):
    def _outcome(self, future: Future[T]) -> Awaitable[T]:
        return deferred_of(future)

    def _or_undone(self, operation: task.Work[T], undo: Callable[[T], object]) -> Awaitable[T]:
        return _or_undone(operation, undo)


class _Reader(_OnReactor):
    """A watch or a follower, whose Deferreds have never fired when they are returned.

    Otherwise they could not be cancelled, and a callback that asks for the next item would recurse
    through the whole backlog. Its Deferred fires from a loop instead, once the callback returns.
    """

    _backlog: Backlog
    _due: deque[Deferred[None]] | None = None
    """The Deferreds that the loop has yet to fire; None outside the loop."""

    def _when(self, arrived: task.Make[None]) -> Deferred[None]:
        ready: Deferred[None]
        if self._due is not None and self._backlog.admit():
            ready = Deferred()
            self._due.append(ready)
            return ready
        self._backlog.end_run()
        waiting = deferred_of(task.start(arrived))
        ready = Deferred(lambda _: waiting.cancel())
        waiting.addCallbacks(lambda _: self._fire(ready), ready.errback)
        return ready

    def _fire(self, first: Deferred[None]) -> None:
        self._backlog.begin_run()
        due = self._due = deque([first])
        try:
            while due:
                if not (ready := due.popleft()).called:
                    ready.callback(None)
        finally:
            self._due = None


class Follower(_Reader, AsyncFollower):
    """An object's values, in batches; see ``holdfast.follow.Follower``."""

    @overload
    def next(self, seconds: None = None) -> Deferred[Batch]: ...
    @overload
    def next(self, seconds: float) -> Deferred[Batch | None]: ...
    def next(self, seconds: float | None = None) -> Deferred[Batch] | Deferred[Batch | None]:
        """See ``holdfast.follow.Follower.next``. Cancelling it loses no batch."""
        arrived = self._when(partial(self._core.arrived, seconds))
        return arrived.addCallback(lambda _: self._core.take())


class Mirror(_OnReactor, AsyncMirror):
    """A local copy of an object; see ``holdfast.client.Mirror``. Reads return no Deferreds."""

    def wait_for(self, revision: int | None = None) -> Deferred[None]:
        """See ``holdfast.client.Mirror.wait_for``."""
        return deferred_of(task.start(self._reached(revision)))


class JsonObject(Facade[_json_object.NamedObject]):
    """The values of one object, as JSON. ``create`` and ``change`` may return Deferreds."""

    def get(self, key: str, default: Any = NO_DEFAULT) -> Deferred[Any]:
        """See ``holdfast.client.JsonObject.get``."""
        return _decoded(key, lambda: self._core.get(key), default)

    def get_item(self, key: str) -> Deferred[JsonItem | None]:
        """See ``holdfast.client.JsonObject.get_item``."""
        return _begun(lambda: self._core.get_item(key)).addCallback(partial(_json_object.item, key))

    def set(
        self, key: str, value: Any, *, expire: float | Literal["keep"] | None = None
    ) -> Deferred[Any]:
        """See ``holdfast.client.JsonObject.set``."""
        return _decoded(key, lambda: self._core.set(key, encode(key, value), expire), None)

    def create(self, key: str, value: Any, *, expire: float | None = None) -> Deferred[bool]:
        """See ``holdfast.client.JsonObject.create``."""
        return _begun(lambda: self._core.create(key, encode(key, value), expire))

    def atomic_create(
        self, key: str, create: Callable[[], Any], *, expire: float | None = None
    ) -> Deferred[Any]:
        """See ``holdfast.client.JsonObject.atomic_create``."""
        return _decoded(key, lambda: self._core.atomic_create(key, _encoding(key, create), expire))

    def update(
        self,
        key: str,
        change: Callable[[Any], Any],
        default: Any = NO_DEFAULT,
        *,
        expire: float | None = None,
    ) -> Deferred[Any]:
        """See ``holdfast.client.JsonObject.update``."""
        return _decoded(
            key,
            lambda: self._core.update(key, _encoding(key, decoding(key, change, default)), expire),
        )

    def mirror(self, prefix: str = "", *, max_age: float | None = None) -> _Opening[Mirror]:
        """See ``holdfast.client.JsonObject.mirror``."""
        return _Opening(
            maybeDeferred(
                lambda: _or_undone(Mirror(self._core, prefix, max_age)._opened, Mirror.close)
            )
        )

    add = deferred(_json_object.NamedObject.add)
    delete = deferred(_json_object.NamedObject.delete)
    delete_prefix = deferred(_json_object.NamedObject.delete_prefix)


def _begun(make: task.Make[T]) -> Deferred[T]:
    """Calls ``make`` at once, on this thread. If it cannot encode a value, the Deferred fails."""
    return maybeDeferred(lambda: deferred_of(task.start(make())))


def _decoded(key: str, make: task.Make[bytes | None], default: Any = NO_DEFAULT) -> Deferred[Any]:
    return _begun(make).addCallback(lambda found: decode(key, found, default))


def _encoding(key: str, make: Callable[..., Any]) -> Callable[..., Coroutine[Any, Any, bytes]]:
    return _from_engine(lambda *old: _call(make, *old).addCallback(partial(encode, key)))


class State(_OnReactor, AsyncState):
    """Object state; see ``holdfast.state.State``."""

    get_object_id = deferred(state.State.get_object_id)
    find_object_id = deferred(state.State.find_object_id)
    get = deferred(state.State.get)
    get_many = deferred(state.State.get_many)
    set = deferred(state.State.set)
    create = deferred(state.State.create)
    add = deferred(state.State.add)
    append = deferred(state.State.append)
    delete = deferred(state.State.delete)
    delete_prefix = deferred(state.State.delete_prefix)
    commit = deferred(state.State.commit)
    list_objects = deferred(state.State.list_objects)
    list_objects_page = deferred(state.State.list_objects_page)
    list_state = deferred(state.State.list_state)
    list_state_page = deferred(state.State.list_state_page)
    import_rows = deferred(state.State.import_rows)
    follow = wrapping(state.State.follow, Follower)

    def object(self, name: str, class_name: str) -> JsonObject:
        """See ``holdfast.client.State.object``."""
        return JsonObject(_json_object.NamedObject(self._core, name, class_name))

    def with_fence(self, fence: AnyFence) -> State:
        """See ``holdfast.state.State.with_fence``."""
        return State(self._core.with_fence(fence))

    def atomic_create(
        self, object_id: int, name: str, create: Callable[[], Made], *, expire: float | None = None
    ) -> Deferred[Created]:
        """See ``holdfast.state.State.atomic_create``; ``create`` may return a Deferred."""
        creating = self._core.atomic_create(object_id, name, _from_engine(create), expire=expire)
        return deferred_of(task.start(creating))

    def create_exclusive(
        self,
        object_id: int,
        name: str,
        create: Callable[[Creator], Made],
        *,
        ttl: float = 2.0,
        wait: float = 60.0,
        expire: float | None = None,
    ) -> Deferred[Created]:
        """See ``holdfast.state.State.create_exclusive``; ``create`` may return a Deferred."""
        creating = self._core.create_exclusive(
            object_id, name, _from_engine(create), ttl=ttl, wait=wait, expire=expire
        )
        return deferred_of(task.start(creating))

    def update(
        self,
        object_id: int,
        name: str,
        change: Callable[[bytes | None], Made],
        *,
        expire: float | None = None,
    ) -> Deferred[Written]:
        """See ``holdfast.state.State.update``; ``change`` may return a Deferred."""
        return deferred_of(
            task.start(self._core.update(object_id, name, _from_engine(change), expire=expire))
        )


class ChangeSources(Facade[changesources.ChangeSources]):
    """Change sources and their owners; see ``holdfast.changesources.ChangeSources``."""

    find_id = deferred(changesources.ChangeSources.find_id)
    parse_fence = deferred(changesources.ChangeSources.parse_fence)
    set_master = deferred(changesources.ChangeSources.set_master)
    get = deferred(changesources.ChangeSources.get)
    list_changesources = deferred(changesources.ChangeSources.list_changesources)
    claim = deferred(changesources.ChangeSources.claim)
    release = deferred(changesources.ChangeSources.release)
    await_claim = deferred(changesources.ChangeSources.await_claim)
    stop_awaiting = deferred(changesources.ChangeSources.stop_awaiting)
    set_group = deferred(changesources.ChangeSources.set_group)


class Masters(Facade[masters.Masters]):
    """Masters and their leases; see ``holdfast.masters.Masters``."""

    find_id = deferred(masters.Masters.find_id)
    set_state = deferred(masters.Masters.set_state)
    get = deferred(masters.Masters.get)
    list_masters = deferred(masters.Masters.list_masters)
    open_lease = deferred(masters.Masters.open_lease)
    keep_alive = deferred(masters.Masters.keep_alive)
    close_lease = deferred(masters.Masters.close_lease)


class Removal(Facade[removal.Removal]):
    """Removes objects, change sources, masters and namespaces; see ``holdfast.removal.Removal``."""

    remove_object = deferred(removal.Removal.remove_object)
    remove_changesource = deferred(removal.Removal.remove_changesource)
    remove_master = deferred(removal.Removal.remove_master)
    remove_namespace = deferred(removal.Removal.remove_namespace)


class Cluster(Facade[cluster.Cluster]):
    """The cluster itself; see ``holdfast.cluster.Cluster``."""

    status = deferred(cluster.Cluster.status)
    members = deferred(cluster.Cluster.members)


class LeaseHolder(_OnReactor, AsyncLease):
    """A live lease that renews itself; see ``holdfast.lease.LeaseHolder``.

    The renewals do not run on the reactor's thread, so a blocked reactor does not lose the lease.
    Its ``async with`` block can be entered once, and closes the lease at its end. Leaving it raises
    ``LeaseLost`` if the lease was lost, unless the program has seen that or another exception is in
    flight.
    """

    release = deferred(lease.LeaseHolder.release)
    set_fenced = deferred(lease.LeaseHolder.set_fenced)
    close = deferred(lease.LeaseHolder.close)

    def claim(self, changesource_id: int) -> Deferred[Fence]:
        """See ``holdfast.lease.LeaseHolder.claim``."""
        claiming = self._core.claim(changesource_id)
        return _or_undone(claiming, self._core.forgo)

    def await_claim(self, changesource_id: int) -> Deferred[Fence]:
        """See ``holdfast.lease.LeaseHolder.await_claim``."""
        claiming = self._core.await_claim(changesource_id)
        return _or_undone(claiming, self._core.forgo)

    def hold_claim(self, changesource_id: int) -> _Opening[HeldClaim]:
        """See ``holdfast.lease.LeaseHolder.hold_claim``."""
        holding = wrapped(partial(self._core.hold_claim, changesource_id), HeldClaim)
        return _Opening(_or_undone(holding, forgo))

    def lost(self) -> Deferred[Loss | None]:
        """Fires with the reason when the lease is lost."""
        return deferred_of(task.start(self._core.wait_lost()))


class HeldClaim(ClaimFacade):
    """A change source that this program owns; see ``holdfast.held_claim.HeldClaim``.

    Its ``async with`` block can be entered once, fences the writes in it, and frees the claim at
    its end. Leaving it raises ``LeaseLost`` if the claim was lost, unless the program has seen that
    or another exception is in flight.
    """

    release = deferred(held_claim.HeldClaim.release)

    def lost(self) -> Deferred[Loss | None]:
        """Fires with the reason when the claim is lost."""
        return deferred_of(task.start(self._lease.wait_lost()))

    async def __aenter__(self) -> HeldClaim:
        self._blocks.enter()
        return self

    async def __aexit__(self, kind: blocks.Failure, *_: object) -> None:
        await _left(self._blocks.leave, kind)


class HeldLock(LockFacade):
    """A lock that this program holds; see ``holdfast.locks.HeldLock``.

    Its ``async with`` block can be entered once, fences the writes in it, and frees the lock at
    its end. Leaving it raises ``LeaseLost`` if the lock was lost, unless the program has seen that
    or another exception is in flight.
    """

    release = deferred(locks.HeldLock.release)

    def lost(self) -> Deferred[Loss | None]:
        """Fires with the reason when the lock is lost."""
        return deferred_of(task.start(self._lease.wait_lost()))

    async def __aenter__(self) -> HeldLock:
        self._blocks.enter()
        return self

    async def __aexit__(self, kind: blocks.Failure, *_: object) -> None:
        await _left(self._blocks.leave, kind)


class NamedLock(NamedLockFacade):
    """A lock of the cluster that is used like ``DeferredLock``; see ``Locks.lock``.

    It is not reentrant: a second acquire by its holder waits for the release, as any other does.
    The writes in ``async with`` or :meth:`run` carry the lock's fence; after :meth:`acquire`, pass
    it yourself.
    """

    def acquire(self) -> Deferred[NamedLock]:
        """Fires with this object when it has the lock.

        Cancelling leaves the queue, and frees the lock if it was granted at the same moment.

        Raises:
            LockTaken: the lock has a ``wait``, and was not free by then.
            HoldfastError: as ``Locks.hold``, such as ``NotApplied`` if no node answered.
        """
        acquiring = self._core.acquire(self._core.request.wait)
        return _or_undone(acquiring, _named_lock.Acquisition.give_up).addCallback(lambda _: self)

    def release(self) -> Deferred[None]:
        """Frees the lock. The Deferred may be ignored; it fires with the cluster's answer.

        If no node answers, that is logged and the lock expires with its ttl.

        Raises:
            RuntimeError: it is not acquired.
            LeaseLost: it was lost, and the program has not seen that. It can be acquired again.
        """
        return deferred_of(self._core.release(self._core.acquisition))

    def run(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Deferred[Any]:
        """Calls a function under the lock, and fires with its result; it may return a Deferred."""

        async def under_the_lock() -> Any:
            async with self:
                return await _call(function, *args, **kwargs)

        return Deferred.fromCoroutine(under_the_lock())

    @property
    def locked(self) -> bool:
        """Whether this object is acquired and not released, even if it is lost. Asks no node."""
        return self._core.held is not None

    def lost(self) -> Deferred[Loss | None]:
        """Fires with the reason when the current grant ends."""
        return deferred_of(task.start(self._lease.wait_lost()))

    async def __aenter__(self) -> NamedLock:
        acquiring = self._core.acquire(self._core.request.wait)
        self._begin_block(await _or_undone(acquiring, _named_lock.Acquisition.give_up))
        return self

    async def __aexit__(self, kind: blocks.Failure, *_: object) -> None:
        await _left(self._end_block, kind)


class Locks(Facade[locks.Locks]):
    """Locks; see ``holdfast.locks.Locks``."""

    get = deferred(locks.Locks.get)
    list_locks = deferred(locks.Locks.list_locks)
    release = deferred(locks.Locks.release)
    hold = _holding(locks.Locks.hold)
    lock = wrapping(locks.Locks.lock, NamedLock)


class Watch(_Reader, AsyncWatch):
    """A stream of changes, in order; see ``holdfast.watch.Watch``."""

    def next(self) -> Deferred[Change]:
        """See ``holdfast.watch.Watch.next``. Cancelling it loses no change."""
        return self._when(self._core.arrived).addCallback(lambda _: self._core.take())


class Turn(TurnFacade):
    """One period in which a standby owns its change source; the argument of its work."""

    wait_stopping = deferred(_turn.Turn.wait_stopping)

    @property
    def state(self) -> State:
        """Object state with the turn's fence. Calls raise ``StaleFence`` once the turn is over."""
        return State(self._core.state)


class Standby(Facade[_standby.Standby]):
    """A master that works whenever it owns a change source; see :meth:`Client.standby`."""

    def run(self, work: Callable[[Turn], Awaitable[T]]) -> Deferred[T | None]:
        """See ``holdfast.client.Standby.run``.

        The work returns a Deferred or a coroutine, which is cancelled just before another master
        may start. Cancelling this call cancels the work, waits for its end, and releases the change
        source.
        """
        return Deferred.fromCoroutine(self._run(work))

    def start(self, work: Callable[[Turn], Awaitable[object]]) -> StandbyHandle:
        """See ``holdfast.client.Standby.start``.

        The work runs on the reactor's thread. The reactor's shutdown stops the master, and waits
        for that. If the reactor does not take a turn up within one ttl, the master releases, and
        stands by again when the reactor runs.
        """
        _stop_at_shutdown()
        run = _background.add(self._core, work)

        async def serve() -> None:
            with run.serving():
                await _take_turns(run, work)

        Deferred.fromCoroutine(serve())
        return StandbyHandle(run)

    def stop(self) -> Deferred[None]:
        """See ``holdfast.client.Standby.stop``.

        The Deferred fires when :meth:`run` has ended, so this suits a trigger before the reactor's
        shutdown. The work itself must not wait for it.
        """
        self._core.stop()
        return deferred_of(task.hand_over(self._core.ended))

    async def _run(self, work: Callable[[Turn], Awaitable[T]]) -> T | None:
        with self._core.running(work) as run:
            try:
                return await _take_turns(run, work)
            finally:
                await deferred_of(run.leave())


class StandbyHandle(HandleFacade):
    """A master that runs in the background; see :meth:`Standby.start`.

    The end of its ``async with`` block stops it. Dropping the handle does not.
    """

    def stop(self) -> Deferred[None]:
        """See ``holdfast.client.StandbyHandle.stop``. The work itself must not wait for it."""
        return deferred_of(background.stop([self._core]))

    async def __aenter__(self) -> StandbyHandle:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()


@cache
def _stop_at_shutdown() -> None:
    from twisted.internet import reactor

    add: Callable[..., object] = reactor.addSystemEventTrigger
    add("before", "shutdown", lambda: deferred_of(_background.stop_all()))


async def _take_turns(run: _standby.Run[T], work: Callable[[Turn], Awaitable[T]]) -> T | None:
    while turn := await deferred_of(task.start(run.next_turn())):
        with run.judging(turn, CancelledError):
            run.result = await _perform(run, turn, work)
    return run.result


async def _perform(run: _standby.Run[Any], turn: _turn.Turn, work: Callable[[Turn], Any]) -> Any:
    """Awaits the end of the work, even if it or this call is cancelled."""
    run.admit(turn)
    working = _call(work, Turn(turn))
    outcome: list[Any] = []
    working.addBoth(outcome.append)
    deferred_of(task.start(turn.cancelled.wait())).addCallback(lambda _: working.cancel())
    run.is_awaiting_work = True
    while not outcome:
        ended: Deferred[None] = Deferred()
        working.addCallback(ended.callback)
        try:
            await ended
        except CancelledError as error:
            run.cancel(error)
            working.cancel()
    run.is_awaiting_work = False
    if isinstance(outcome[0], Failure):
        outcome[0].raiseException()
    return outcome[0]


class Client(_OnReactor, AsyncClient):
    """A client of one cluster, for Twisted; see ``holdfast.Client`` for the arguments."""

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

    def hold_lease(
        self, name: str, instance: Instance, ttl: float, *, grace: float = 0.0
    ) -> _Opening[LeaseHolder]:
        """Opens a lease for a master and keeps it alive; see ``holdfast.lease.LeaseHolder.open``.

        Raises:
            LeaseHeld: another instance holds a live lease for that name.
            BadRequest: a number is out of range.
            NotApplied: no lease was granted in time.
            OutcomeUnknown: a lease may have been granted; it then expires.
        """
        opening = self._open_lease(name, instance, ttl, grace)
        return _Opening(_or_undone(wrapped(opening, LeaseHolder), give_up))

    def watch(self, *filters: WatchFilter, from_revision: int | None = None) -> _Opening[Watch]:
        """Watches the changes that match any of the filters, or all changes of the namespace.

        Every change that is acknowledged after the Deferred fires will be reported.

        Args:
            filters: see ``holdfast.watch``.
            from_revision: the first revision to report; None means from now on.

        Raises:
            Unavailable: no node accepted the watch in time.
            Compacted: no node still has the changes from there on.
        """
        opening = watch.Watch.open(self.context, filters, from_revision)
        return _Opening(_or_undone(opening, watch.Watch.close).addCallback(Watch))

    def close(self) -> Deferred[None]:
        """Frees the client's locks and leases, ends its session, and closes all connections.

        The locks and leases count as lost before they are freed, and calls that wait for them raise
        ``LeaseLost``. Call it when all writes have returned. A later call connects again.

        Raises:
            Unavailable: no node answered; the locks, leases and session then expire.
        """
        return deferred_of(self._close())
