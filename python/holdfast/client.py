"""The synchronous client. Thread-safe and fork-safe; nothing connects before the first call."""

from __future__ import annotations

import atexit
import contextlib
import inspect
import threading
from functools import partial
from typing import TYPE_CHECKING, Any, Callable, Literal, TypeVar, overload

from holdfast import changesources, cluster, lease, locks, masters, removal, state, transfer, watch
from holdfast._engine import green, loop, scope, task, waiting
from holdfast._engine.json_text import NO_DEFAULT, decode, decoding, encode
from holdfast._facade import json_object as _json_object
from holdfast._facade.flavour import (
    CLOSE_SECONDS,
    ClaimFacade,
    ClientFacade,
    Facade,
    FollowerFacade,
    HandleFacade,
    LeaseFacade,
    LockFacade,
    NamedLockFacade,
    ReaderFacade,
    TurnFacade,
    WatchFacade,
    binding,
    documented,
    forgo,
    give_up,
    wrapped,
    wrapping,
)
from holdfast._facade.mirror import MirrorFacade
from holdfast._lease import named_lock as _named_lock
from holdfast._standby import background, uwsgi
from holdfast._standby import standby as _standby
from holdfast._standby import turn as _turn
from holdfast._standby.candidate import Settings
from holdfast.errors import LockTaken, Unavailable

if TYPE_CHECKING:
    from collections.abc import Coroutine, Iterator

    from typing_extensions import Concatenate, ParamSpec

    from holdfast._facade.blocks import Blocks, Failure
    from holdfast.changesources import AnyFence, Fence
    from holdfast.exclusive import Creator
    from holdfast.follow import Batch
    from holdfast.instance import Instance
    from holdfast.lease import Loss
    from holdfast.mirror import Snapshot
    from holdfast.state import Created, JsonItem, Written
    from holdfast.watch import Change, WatchFilter

    P = ParamSpec("P")

T = TypeVar("T")
Block = TypeVar("Block", bound="_Block")

_ASYNC_WORK = "work is asynchronous; use holdfast.aio or holdfast.twisted"

_background = background.Started()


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


def _wait(reader: ReaderFacade[Any], arrived: task.Make[None]) -> None:
    waiting.run(arrived)
    if green.is_patched():
        reader._backlog.begin_run()
    else:
        reader._backlog.begin_unlimited_run()


class Follower(FollowerFacade):
    """An object's values, in batches; see ``holdfast.follow.Follower``. Iterate over it."""

    @overload
    def next(self, seconds: None = None) -> Batch: ...
    @overload
    def next(self, seconds: float) -> Batch | None: ...
    def next(self, seconds: float | None = None) -> Batch | None:
        """See ``holdfast.follow.Follower.next``. Interrupting the wait loses no batch."""
        if not self._backlog.admit():
            _wait(self, partial(self._core.arrived, seconds))
        return self._core.take()

    def __iter__(self) -> Follower:
        return self

    def __next__(self) -> Batch:
        if not self._backlog.admit():
            _wait(self, self._core.arrived_or_stopping)
        if self._core.is_stopping or (batch := self._core.take()) is None:
            raise StopIteration
        return batch

    def __enter__(self) -> Follower:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Mirror(MirrorFacade):
    """A local copy of an object's JSON values, as a read-only mapping; see ``JsonObject.mirror``.

    Reads make no call. Each state that it shows is the cluster's state at one revision, so it never
    shows half of a commit. Only a restore takes it back. An object that does not exist, or was
    dropped, is empty. In an outage, it keeps serving. Each read decodes its value anew.

    In a forked child, the first read loads the object again, and waits up to 2 s for that.
    """

    def changes(self) -> Iterator[Snapshot]:
        """Yields the present state, and then one whenever the values have changed.

        A slow reader skips states. It ends when the mirror is closed, and for a mirror of
        ``turn.state`` when the work is asked to stop. Errors as :meth:`get`.
        """
        while found := self._state():
            yield found[0]
            waiting.run(partial(self._changed, found[1]))

    def wait_for(self, revision: int | None = None) -> None:
        """Waits until the copy has reached a revision, such as that of your own commit.

        Without a revision, it waits for every write that was acknowledged before this call.

        Raises:
            Unavailable: the copy has not reached it within the time-out of a call.
            Refused: as :meth:`get`.
        """
        waiting.run(partial(self._reached, revision))


class JsonObject(Facade[_json_object.NamedObject]):
    """The values of one object, as JSON; see :meth:`State.object`.

    None is a value. A call raises ``TypeError`` if the stored value is not JSON, or if the new one
    cannot be encoded; then no value changes. NaN and the infinities can be read, but not written.
    The other errors, and the bounds of a lifetime, are those of :class:`State`.
    """

    def get(self, key: str, default: Any = NO_DEFAULT) -> Any:
        """Returns the value of a key, or ``default`` if it has none. Creates nothing.

        Raises:
            KeyError: the key has no value, and no default is given.
        """
        return decode(key, waiting.run(partial(self._core.get, key)), default)

    def get_item(self, key: str) -> JsonItem | None:
        """Returns the value of a key with its revision and remaining time; None if it has none."""
        return _json_object.item(key, waiting.run(partial(self._core.get_item, key)))

    def set(self, key: str, value: Any, *, expire: float | Literal["keep"] | None = None) -> Any:
        """Overwrites a value, and returns the value that stands, as :meth:`get` would.

        That is another value only if a concurrent write has won; None if that was a deletion.

        ``expire`` is the value's lifetime in seconds, which replaces its old one. With None, the
        value stays until it is deleted, and with ``"keep"`` it keeps its lifetime, if it has one.
        Setting an equal value only renews the lifetime.
        """
        return decode(
            key, waiting.run(partial(self._core.set, key, encode(key, value), expire)), None
        )

    def create(self, key: str, value: Any, *, expire: float | None = None) -> bool:
        """Writes a value only if the key has none; returns whether this call did.

        ``expire`` is the lifetime of the value that this call creates, in seconds.
        """
        return waiting.run(partial(self._core.create, key, encode(key, value), expire))

    def atomic_create(
        self, key: str, create: Callable[[], Any], *, expire: float | None = None
    ) -> Any:
        """Returns the value of a key. If it has none, first writes the result of ``create()``.

        Callers that race may each run their ``create``, but all get the value that came first.
        ``expire`` is the lifetime of the value that this call creates, in seconds.
        """
        return self._write(self._core.atomic_create, key, create, expire)

    def update(
        self,
        key: str,
        change: Callable[[Any], Any],
        default: Any = NO_DEFAULT,
        *,
        expire: float | None = None,
    ) -> Any:
        """Writes and returns ``change(value)``. A key without a value counts as ``default``.

        ``change`` runs again if another write came in between, so it should have no side effects.
        The value keeps its lifetime. ``expire`` applies only if this call creates the value.

        Raises:
            KeyError: the key has no value, and no default is given.
            NotApplied: other writes kept coming in between until the deadline.
        """
        return self._write(self._core.update, key, decoding(key, change, default), expire)

    def mirror(self, prefix: str = "", *, max_age: float | None = None) -> Mirror:
        """Returns a :class:`Mirror` of the object, once the copy is complete. Creates nothing.

        Args:
            prefix: copy only the keys that begin with it. They keep their whole names.
            max_age: reads raise ``Unavailable`` while the copy's ``age`` is above this many
                seconds, at least 0.5. None: it serves through any outage.

        Raises:
            Unavailable: no node answered in time.
            Refused: as ``UPGRADE_PENDING`` below feature level 8.
        """
        return waiting.run(Mirror(self._core, prefix, max_age)._opened, Mirror.close)

    add = blocking(_json_object.NamedObject.add)
    delete = blocking(_json_object.NamedObject.delete)
    delete_prefix = blocking(_json_object.NamedObject.delete_prefix)

    def _write(
        self, write: _json_object.Write, key: str, make: Callable[..., Any], expire: float | None
    ) -> Any:
        def encoded(*old: bytes | None) -> bytes:
            return encode(key, make(*old))

        return decode(
            key, waiting.with_callbacks(lambda call: write(key, partial(call, encoded), expire))
        )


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
    delete_prefix = blocking(state.State.delete_prefix)
    commit = blocking(state.State.commit)
    list_objects = blocking(state.State.list_objects)
    list_objects_page = blocking(state.State.list_objects_page)
    list_state = blocking(state.State.list_state)
    list_state_page = blocking(state.State.list_state_page)
    import_rows = blocking(state.State.import_rows)
    follow = wrapping(state.State.follow, Follower)

    def object(self, name: str, class_name: str) -> JsonObject:
        """Returns a handle for an object's JSON values, with this view's fence. Makes no call.

        The command calls the object ``class_name/name``. The first write creates it. The handle
        keeps working after the object was removed, or another cluster has replaced this one.
        """
        return JsonObject(_json_object.NamedObject(self._core, name, class_name))

    def with_fence(self, fence: AnyFence) -> State:
        """See ``holdfast.state.State.with_fence``."""
        return State(self._core.with_fence(fence))

    def atomic_create(
        self, object_id: int, name: str, create: Callable[[], bytes], *, expire: float | None = None
    ) -> Created:
        """See ``holdfast.state.State.atomic_create``; ``create`` runs on this thread."""
        return waiting.with_callbacks(
            lambda call: self._core.atomic_create(
                object_id, name, lambda: call(create), expire=expire
            )
        )

    def create_exclusive(
        self,
        object_id: int,
        name: str,
        create: Callable[[Creator], bytes],
        *,
        ttl: float = 2.0,
        wait: float = 60.0,
        expire: float | None = None,
    ) -> Created:
        """See ``holdfast.state.State.create_exclusive``; ``create`` runs on this thread."""
        return waiting.with_callbacks(
            lambda call: self._core.create_exclusive(
                object_id,
                name,
                lambda creator: call(create, creator),
                ttl=ttl,
                wait=wait,
                expire=expire,
            )
        )

    def update(
        self,
        object_id: int,
        name: str,
        change: Callable[[bytes | None], bytes],
        *,
        expire: float | None = None,
    ) -> Written:
        """See ``holdfast.state.State.update``; ``change`` runs on this thread."""
        return waiting.with_callbacks(
            lambda call: self._core.update(
                object_id, name, lambda old: call(change, old), expire=expire
            )
        )

    def export(self) -> Iterator[list[transfer.Row]]:
        """Exports all rows of the namespace with their ids, at one revision, in parts.

        Raises:
            Unavailable: no node answered, or the stream broke; start a new export.
        """
        export = waiting.run(self._core.export, transfer.Export.close)
        try:
            while (rows := waiting.run(export.next)) is not None:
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


class _Block:
    """The ``with`` block of a lease, a claim or a lock."""

    _blocks: Blocks

    def __enter__(self: Block) -> Block:
        self._blocks.enter()
        return self

    def __exit__(self, kind: Failure, *_: object) -> None:
        try:
            waiting.finish(self._blocks.leave(kind))
        except BaseException:
            # A signal handler may have raised before the lease was ended.
            self._blocks.give_up(kind)
            raise


class LeaseHolder(_Block, LeaseFacade):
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

        The writes in the block carry its fence. If an operator moves the change source, they are
        refused, but the block goes on and a warning is logged. Use :meth:`hold_claim` to be told.

        Raises:
            LeaseLost: the lease was lost before or during the call, or in the block without the
                program noticing.
            RuntimeError: another block of this lease owns it or waits for it.
        """
        held, grant = waiting.run(partial(self._owning.own, changesource_id), self._owning.forgo)
        failure = None
        try:
            scope.enter(grant, held)
            yield held.fence
        except BaseException as error:
            failure = type(error)
            raise
        finally:
            waiting.finish(self._owning.disown(held, grant, failure))


class HeldClaim(_Block, ClaimFacade):
    """A change source that this program owns; see ``holdfast.held_claim.HeldClaim``.

    Its ``with`` block can be entered once, fences the writes in it, and frees the claim at
    its end. Leaving it raises ``LeaseLost`` if the claim was lost, unless the program has seen that
    or another exception is in flight.
    """

    def release(self) -> None:
        """See ``holdfast.held_claim.HeldClaim.release``."""
        waiting.finish(task.hand_over(self._lease.closing()))

    def wait_lost(self, seconds: float | None = None) -> Loss | None:
        """Waits until the claim is lost and returns why, or None after ``seconds``."""
        return waiting.run(partial(self._lease.wait_lost, seconds))


class HeldLock(_Block, LockFacade):
    """A lock that this program holds; see ``holdfast.locks.HeldLock``.

    Its ``with`` block can be entered once, fences the writes in it, and frees the lock at
    its end. Leaving it raises ``LeaseLost`` if the lock was lost, unless the program has seen that
    or another exception is in flight.
    """

    def release(self) -> None:
        """See ``holdfast.locks.HeldLock.release``."""
        waiting.finish(task.hand_over(self._lease.closing()))

    def wait_lost(self, seconds: float | None = None) -> Loss | None:
        """Waits until the lock is lost and returns why, or None after ``seconds``."""
        return waiting.run(partial(self._lease.wait_lost, seconds))


class NamedLock(NamedLockFacade):
    """A lock of the cluster that is used like ``threading.Lock``; see ``Locks.lock``.

    Threads can share it, and any thread may release it. It is not reentrant: a second acquire by
    its holder waits for the release, as any other does. ``with`` raises ``LockTaken`` if the lock
    has a ``wait`` and is not free by then. The writes in a ``with`` block carry the lock's fence;
    after :meth:`acquire`, pass it yourself.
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
            waiting.run(
                self._core.acquire(seconds, blocks_thread=True), _named_lock.Acquisition.give_up
            )
            return True
        except LockTaken:
            return False

    def release(self) -> None:
        """Frees the lock. If no node answers, that is logged and the lock expires with its ttl.

        Raises:
            RuntimeError: it is not acquired.
            LeaseLost: it was lost, and the program has not seen that. It can be acquired again.
        """
        acquisition = self._core.acquisition
        try:
            waiting.finish(self._core.release(acquisition))
        except BaseException:
            _give_up(acquisition)
            raise

    def locked(self) -> bool:
        """Whether this object is acquired and not released, even if it is lost. Asks no node."""
        return self._core.held is not None

    def wait_lost(self, seconds: float | None = None) -> Loss | None:
        """Waits until the current grant ends and returns why, or None after ``seconds``."""
        return waiting.run(partial(self._lease.wait_lost, seconds))

    def __enter__(self) -> NamedLock:
        acquisition = waiting.run(
            self._core.acquire(self._core.request.wait, blocks_thread=True),
            _named_lock.Acquisition.give_up,
        )
        try:
            self._begin_block(acquisition)
        except BaseException:
            acquisition.give_up()  # A signal handler has raised, and the block never exits.
            acquisition.grant.leave(None)
            raise
        return self

    def __exit__(self, kind: Failure, *_: object) -> None:
        acquisition = self._core.acquisition
        try:
            waiting.finish(self._end_block(kind))
        except BaseException:
            if acquisition is not None:
                acquisition.grant.leave(kind)
            _give_up(acquisition)
            raise


def _give_up(acquisition: _named_lock.Acquisition | None) -> None:
    """Ends an acquisition whose release a signal handler may have interrupted."""
    if acquisition is not None:
        acquisition.give_up()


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
        if not self._backlog.admit():
            _wait(self, self._core.arrived)
        return self._core.take()

    def __iter__(self) -> Watch:
        return self

    def __next__(self) -> Change:
        return self.next()

    def __enter__(self) -> Watch:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Turn(TurnFacade):
    """One period in which a standby owns its change source; the argument of its work."""

    wait_stopping = blocking(_turn.Turn.wait_stopping)

    @property
    def state(self) -> State:
        """Object state with the turn's fence. Calls raise ``StaleFence`` once the turn is over."""
        return State(self._core.state)


class Standby(Facade[_standby.Standby]):
    """A master that works whenever it owns a change source; see :meth:`Client.standby`."""

    def run(self, work: Callable[[Turn], T]) -> T | None:
        """Calls ``work(turn)`` each time the master gets the change source. Waits out any outage.

        The work is asked to stop at a move, at :meth:`stop`, and when a fifth of the ttl is left.
        The change source is released after the work has ended. Work that blocks cannot be
        cancelled: if it outlasts its turn, only the fence protects. The writes of the work carry
        that fence, and so do those of its tasks, for good. Give ``turn.state`` to another thread,
        and the token of ``turn.fence`` to a child process.

        After a move or a loss, the master stands by again. Work that ends unasked, or after
        :meth:`stop`, ends this call with its result or error. The result is None if no work ran.
        An error is also logged. In a server, use :meth:`start` instead.

        Raises:
            LeaseHeld: another process keeps renewing a lease of this master's name.
            Refused: the cluster would refuse the master again, as with ``AccessDenied``.
            NotApplied: every endpoint is malformed.
            RuntimeError: this standby is already running.
        """
        if inspect.iscoroutinefunction(work):
            raise TypeError(_ASYNC_WORK)
        with self._core.running(work) as run:
            try:
                return _take_turns(run, work)
            finally:
                waiting.finish(run.leave())

    def start(self, work: Callable[[Turn], object]) -> StandbyHandle:
        """As :meth:`run`, but in the background, and only a stop ends it. Never waits.

        While another process has the master's name, this one waits for it. So the workers of a
        server can share one name. After any error, and if the work returns unasked, the master logs
        that, releases, pauses for 1 to 30 seconds, and stands by again.

        It runs until the handle or this standby is stopped, the client is closed, or the program
        exits. A forked child does not inherit it. Work that blocks runs on a daemon thread. The
        work inherits no fence from the blocks or the turn around this call.

        Raises:
            RuntimeError: this standby is already running, or uWSGI is loading the application
                without ``lazy-apps``, or before it applies ``gevent-monkey-patch``.
        """
        if inspect.iscoroutinefunction(work):
            raise TypeError(_ASYNC_WORK)
        run = _background.add(self._core, work)

        def perform(turn: Turn) -> object:
            uwsgi.at_exit(_stop_at_exit)  # The application may have replaced the hook since.
            return work(turn)

        def serve() -> None:
            with run.serving():
                _take_turns(run, perform)

        # The last handler runs first, so the work ends before others close what it uses.
        atexit.unregister(_stop_at_exit)
        atexit.register(_stop_at_exit)
        uwsgi.at_exit(_stop_at_exit)
        try:
            run.thread = threading.Thread(target=serve, name="holdfast-standby", daemon=True)
            run.thread.start()
        except BaseException:
            run.stop()
            raise
        return StandbyHandle(run)

    def stop(self) -> None:
        """Asks the work to stop, and lets :meth:`run` return, also if that is called later.

        Never waits, and sets no time limit for the work of :meth:`run`. Any thread or signal
        handler may call it.
        """
        self._core.stop()


class StandbyHandle(HandleFacade):
    """A master that runs in the background; see :meth:`Standby.start`.

    The end of its ``with`` block stops it. Dropping the handle does not.
    """

    def stop(self) -> None:
        """Asks the work to stop, and waits for the release. May be repeated.

        After half of the ttl, the work is cancelled if it can be, and the calls of its turn fail.
        If it still runs a second later, this logs an error and returns. The master then keeps the
        change source until the work or the process ends.

        A signal handler may call it. If that has interrupted ``logging``, this waits a second at
        most, and in gevent's hub not at all. The stop then completes after the handler returns.
        No call waits longer than half of the ttl and 4 seconds.
        """
        settled = background.stop([self._core])
        if threading.current_thread() is not self._core.thread:
            waiting.finish(settled, self._core.stop_seconds_max)

    def __enter__(self) -> StandbyHandle:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


def _take_turns(run: _standby.Run[T], work: Callable[[Turn], T]) -> T | None:
    while turn := waiting.run(run.next_turn):
        with run.judging(turn):
            run.admit(turn)
            run.result = work(Turn(turn))
            if inspect.iscoroutine(made := run.result):
                made.close()
                raise TypeError(_ASYNC_WORK)
    return run.result


def _stop_at_exit() -> None:
    seconds = _background.stop_seconds_max
    waiting.finish(_background.stop_all(), seconds)


class Client(ClientFacade):
    """A client of one cluster, for programs that block.

    Threads can share a client. A forked child process opens its own connections and session.
    Connects with the first call. The constructor fails for a wrong type, a deadline of 0, or
    an empty namespace or ``HOLDFAST_ENDPOINTS`` (``BadRequest``); an invalid address or credential
    file is reported by the first call. A pickled client has the settings and the path of the
    credential file, and opens its own connections and session.

    A write carries the fences of all claims and locks around it in its cluster and namespace: those
    of ``holdfast lock`` and ``holdfast changesource claim``, of ``with`` blocks, and of a master's
    turn. ``holdfast.unfenced`` leaves them out. The constructor reads ``HOLDFAST_GRANTS``, and
    raises ``BadRequest`` if that is malformed.

    Args:
        endpoints: initial nodes, as ``"host:port,host:port"`` or a sequence. None: those in
            ``HOLDFAST_ENDPOINTS``, else those in the credential file, else ``127.0.0.1:7480``. That
            default raises ``BadRequest`` while ``HOLDFAST_NAME`` selects another local cluster. One
            reachable node is enough.
        credential: the path of the credential file for a secured cluster, which is read for each
            new connection. None: ``HOLDFAST_CREDENTIAL``, else plain text.
        namespace: the namespace of all calls, 1 to 1,024 bytes. None: ``HOLDFAST_NAMESPACE``, else
            the credential file's only namespace (read now), else ``default``. If it begins or
            ends with a blank, a control character or a byte order mark, and does not exist, calls
            raise ``BadRequest``.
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

    def standby(
        self,
        source: str,
        master: str,
        *,
        ttl: float = 10.0,
        grace: float = 0.0,
        on_overdue: Callable[[], object] | None = None,
    ) -> Standby:
        """Returns a master for a change source or its group. It does nothing until it is run.

        Closing the client asks its work to stop, and ends the run.

        Args:
            source: the name of the change source, which is created if it does not exist.
            master: a name that no other running standby has. Those that use ``start`` for the
                same change source may share one.
            ttl: how long the claim lasts without a renewal, in seconds: 0.5 to 86,400.
            grace: how long it lasts after this process has died or lost its connection, in seconds:
                0.5 to ``ttl``, or 0.0 for the ttl. The work then has a fifth of this time to stop.
            on_overdue: called on a separate thread if the work still runs when another master may
                start. It can end the process with ``os._exit``.
        """
        settings = Settings(self.context, source, master, ttl, grace, on_overdue)
        return Standby(_standby.Standby(settings))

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
