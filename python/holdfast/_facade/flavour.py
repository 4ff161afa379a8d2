"""The non-blocking code that all flavours of client share.

Operations are written once, as coroutines. A flavour decides what the caller gets (a result, an
awaitable or a Deferred), and where the caller's callbacks run.
"""

from __future__ import annotations

import functools
import inspect
import math
import os
import threading
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, Callable, Generic, TypeVar

from holdfast import follow, held_claim, lease, locks, watch
from holdfast._engine import arguments, loop, scope, task
from holdfast._engine.context import Context
from holdfast._engine.credential import path_of
from holdfast._engine.engine import Engine
from holdfast._engine.environment import chosen_namespace, endpoints_of
from holdfast._facade.backlog import Backlog
from holdfast._facade.blocks import Blocks, OwningBlocks
from holdfast._lease import named_lock as _named_lock
from holdfast._lease.held_grant import BlockGrant
from holdfast._standby import turn as _turn
from holdfast._standby.background import Background
from holdfast.errors import LeaseLost
from holdfast.lease import Loss

if TYPE_CHECKING:
    from collections.abc import Sequence
    from concurrent.futures import Future

    from typing_extensions import Concatenate, ParamSpec

    from holdfast._facade.blocks import Failure
    from holdfast._lease.holding import Holding
    from holdfast.changesources import Fence, LockFence
    from holdfast.instance import Instance
    from holdfast.masters import Lease
    from holdfast.standby import StandbyStatus

    P = ParamSpec("P")

Core = TypeVar("Core")
T = TypeVar("T")
F = TypeVar("F")
Grant = TypeVar("Grant", bound="LeaseFacade | LockFacade | ClaimFacade")
Read = TypeVar("Read", bound="watch.Watch | follow.Follower")
Self = TypeVar("Self", bound="ClientFacade")

DEFAULT_ENDPOINT = "127.0.0.1:7480"
CLOSE_SECONDS = 2.0
"""How long the end of a ``with`` block may take to end the session, in seconds."""
_UNCHANGING = (str, bytes, tuple)


class Facade(Generic[Core]):
    """A flavour's wrapper around the core object that has the coroutines."""

    def __init__(self, core: Core) -> None:
        self._core = core


def documented(method: Callable[..., Any], operation: Callable[..., Any]) -> None:
    """Gives a flavour's method the name, the signature and the docstring of its operation."""
    functools.update_wrapper(method, operation)


def binding(
    operation: Callable[Concatenate[Any, P], T],
) -> Callable[Concatenate[Any, P], Callable[[], T]]:
    """Returns a function that binds arguments to an operation, to be run on the package's thread.

    It copies list arguments. So the caller may change a list after the call is handed over, and a
    generator runs on the caller's thread.
    """
    function = inspect.unwrap(operation)
    lists: set[int | str] = set()
    for name, annotation in function.__annotations__.items():
        if name != "return" and annotation.startswith(("Sequence[", "Slots")):
            lists |= {function.__code__.co_varnames.index(name) - 1, name}

    def own(key: int | str, value: object) -> Any:
        if key in lists and isinstance(value, Iterable) and not isinstance(value, _UNCHANGING):
            return list(value)
        return value

    def bind(core: Any, /, *args: P.args, **kwargs: P.kwargs) -> Callable[[], T]:
        if not lists:
            return functools.partial(operation, core, *args, **kwargs)
        given = [own(place, value) for place, value in enumerate(args)]
        named = {name: own(name, value) for name, value in kwargs.items()}
        return functools.partial(operation, core, *given, **named)

    return bind


def wrapping(
    make: Callable[Concatenate[Any, P], Core], kind: Callable[[Core], F]
) -> Callable[Concatenate[Facade[Any], P], F]:
    """Turns a non-blocking function into a method that returns the flavour's object."""
    bind = binding(make)

    def method(facade: Facade[Any], /, *args: P.args, **kwargs: P.kwargs) -> F:
        return kind(bind(facade._core, *args, **kwargs)())

    documented(method, make)
    return method


def wrapped(operation: task.Make[Core], kind: Callable[[Core], Grant]) -> task.Make[Grant]:
    """Wraps a grant in the flavour's object on the loop's thread, where no signal can interrupt."""
    user = threading.get_ident()

    async def wrap() -> Grant:
        granted = kind(await operation())
        granted._lease.user = user
        return granted

    return wrap


def give_up(granted: LeaseFacade | LockFacade | ClaimFacade) -> None:
    """Ends a lease or a lock that did not reach its caller, or anything whose block has failed."""
    granted._lease.give_up()


def forgo(granted: ClaimFacade) -> None:
    """Undoes a claim that did not reach its caller."""
    granted._core.is_let_go = True
    granted._core.lease.forgo(granted._core)


class _Leased(Facade[Core]):
    """Something that lasts as long as a lease."""

    @property
    def _lease(self) -> Holding[Any]:
        raise NotImplementedError

    @property
    def is_live(self) -> bool:
        """Whether it is still held. Only reads the clock and never waits."""
        return _is_seen_live(self._lease)

    def check(self) -> None:
        """As :attr:`is_live`.

        Raises:
            LeaseLost: it is no longer held.
        """
        self._lease.check()

    def on_lost(self, callback: Callable[[Loss], object]) -> None:
        """Calls back on a separate thread once it is lost or released; at once if it already is.

        So the callback also runs while the program's event loop is blocked.
        """
        self._lease.on_lost(callback)


def _is_seen_live(holder: Holding[Any]) -> bool:
    """Whether a lease is live. If not, records that the program has seen the loss."""
    if holder.is_live:
        return True
    holder.is_loss_seen = True
    return False


class LeaseFacade(_Leased[lease.LeaseHolder]):
    """The non-blocking methods of a lease."""

    def __init__(self, core: lease.LeaseHolder) -> None:
        super().__init__(core)
        self._blocks = Blocks(core)
        self._owning = OwningBlocks(core)

    @property
    def _lease(self) -> lease.LeaseHolder:
        return self._core

    @property
    def lease(self) -> Lease:
        """The lease."""
        return self._core.lease

    @property
    def master_id(self) -> int:
        """The master that the lease makes active."""
        return self._core.lease.master_id

    @property
    def remaining(self) -> float:
        """Time until the lease expires unless it is renewed, in seconds."""
        return self._core.life.remaining() if self.is_live else 0.0


class ClaimFacade(_Leased[held_claim.HeldClaim]):
    """The non-blocking methods of a held claim."""

    def __init__(self, core: held_claim.HeldClaim) -> None:
        super().__init__(core)
        self._blocks = Blocks(core, BlockGrant(self, core, core.lease, core.fence))

    @property
    def _lease(self) -> held_claim.HeldClaim:
        return self._core

    @property
    def fence(self) -> Fence:
        """Proof of ownership, for writes: ``fence=claim.fence``."""
        return self._core.fence


class LockFacade(_Leased[locks.HeldLock]):
    """The non-blocking methods of a held lock."""

    def __init__(self, core: locks.HeldLock) -> None:
        super().__init__(core)
        self._blocks = Blocks(core.lease, BlockGrant(self, core.lease, core.lease, core.fence))

    @property
    def _lease(self) -> lease.LeaseHolder:
        return self._core.lease

    @property
    def fence(self) -> LockFence:
        """Proof that the lock is held, for writes: ``fence=lock.fence``."""
        return self._core.fence

    @property
    def slot(self) -> int:
        """The slot, counted from 0."""
        return self._core.slot


class NamedLockFacade(_Leased[_named_lock.NamedLock]):
    """The non-blocking methods of a lock object.

    All except :attr:`name`, :attr:`is_live` and :meth:`check` refer to the current grant, and raise
    ``RuntimeError`` while the object is not acquired.
    """

    def __repr__(self) -> str:
        return f"<holdfast lock {self.name!r}, {'locked' if self._core.held else 'unlocked'}>"

    @property
    def _held(self) -> locks.HeldLock:
        held = self._core.held
        if held is None:
            raise RuntimeError(f"lock {self.name!r} is not acquired")
        return held

    @property
    def _lease(self) -> lease.LeaseHolder:
        return self._held.lease

    @property
    def name(self) -> str:
        """The name of the lock."""
        return self._core.request.name

    @property
    def fence(self) -> LockFence:
        """Proof of the current grant, for writes: ``fence=lock.fence``. It differs per grant."""
        return self._held.fence

    @property
    def slot(self) -> int:
        """The slot of the current grant, counted from 0."""
        return self._held.slot

    @property
    def is_live(self) -> bool:
        """Whether it is acquired and not lost. Only reads the clock and never waits."""
        held = self._core.held
        return held is not None and _is_seen_live(held.lease)

    def check(self) -> None:
        """As :attr:`is_live`.

        Raises:
            LeaseLost: it is not acquired, or lost.
        """
        held = self._core.held
        if held is None:
            raise LeaseLost(message=f"lock {self.name!r} is not acquired")
        held.lease.check()

    def on_lost(self, callback: Callable[[Loss], object]) -> None:
        """Calls back on a separate thread if the current grant is lost before it is released."""
        holder = self._lease

        def call(loss: Loss) -> None:
            if loss != Loss.CLOSED or not holder.is_given_up:
                callback(loss)

        holder.on_lost(call)

    def _begin_block(self, acquisition: _named_lock.Acquisition) -> None:
        scope.enter(acquisition.grant, self._core)

    def _leave_block(self, failure: Failure) -> None:
        # The block may have released the lock and acquired it again, or may end in another context.
        for grant in reversed(scope.current().grants):
            if isinstance(grant, BlockGrant) and grant.block is self._core and not grant.is_left:
                grant.leave(failure)
                return
        if self._core.acquisition is not None:
            self._core.acquisition.grant.leave(failure)

    def _end_block(self, failure: Failure) -> Future[None]:
        self._leave_block(failure)
        return self._core.release(self._core.acquisition, is_failing=failure is not None)


class TurnFacade(Facade[_turn.Turn]):
    """The non-blocking methods of a turn."""

    @property
    def fence(self) -> Fence:
        """Proof of ownership. Its ``token`` is higher than that of every earlier turn."""
        return self._core.claim.fence

    @property
    def is_stopping(self) -> bool:
        """Whether the work should end its step and return. Only reads the clock and never waits."""
        return self._core.is_stopping


class HandleFacade(Facade[Background]):
    """The non-blocking methods of a started standby."""

    @property
    def status(self) -> StandbyStatus:
        """What the master is doing in this process. Makes no call, and never waits.

        It is for reports. Only the work may act as the owner.
        """
        return self._core.status

    @property
    def last_error(self) -> str | None:
        """The error of a current outage, else that of a pause until a minute after it, or None.

        If the master has ended without a stop, or runs in another process, this says why.
        """
        return self._core.last_error


class ReaderFacade(Facade[Read]):
    """A watch or a follower. The garbage collector closes it."""

    def __init__(self, core: Read) -> None:
        super().__init__(core)
        self._backlog = Backlog(core)
        loop.here().call_when_freed(self, core.close)


class WatchFacade(ReaderFacade[watch.Watch]):
    """The non-blocking methods of a watch."""

    @property
    def revision(self) -> int:
        """All changes up to this revision have been reported.

        A new watch from the next revision continues where this one left off.
        """
        return self._core.revision

    def close(self) -> None:
        """Ends the watch. Pending calls for the next change raise ``CancelledError``."""
        self._core.close()


class FollowerFacade(ReaderFacade[follow.Follower]):
    """The non-blocking methods of a follower."""

    def close(self) -> None:
        """Stops following. A pending call for the next batch raises ``CancelledError``."""
        self._core.close()


class ClientFacade:
    """The base of every flavour of client; see ``holdfast.Client`` for the arguments.

    Attributes:
        engine: sends the calls; shared by all namespaces.
        context: the engine with this client's namespace, used by all operations.
    """

    _is_derived = False

    def __init__(
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        credential: str | os.PathLike[str] | None = None,
        namespace: str | None = None,
        deadline: float = 10.0,
        session_idle: float = 600.0,
    ) -> None:
        arguments.check_client(endpoints, credential, namespace)
        path = path_of(credential)
        self.namespace = chosen_namespace(namespace, path)
        initial = endpoints_of(endpoints, DEFAULT_ENDPOINT if path is None else "")
        self.engine = Engine(initial, deadline=deadline, session_idle=session_idle, credential=path)
        self.context = Context(self.engine, self.namespace)

    def in_namespace(self: Self, namespace: str) -> Self:
        """Returns a client for another namespace, with the same connections and session.

        Closing it frees only the locks and leases of that namespace.
        """
        arguments.check("namespace", namespace, "str")
        other = type(self).__new__(type(self))
        other._is_derived = True
        other.namespace = chosen_namespace(namespace)
        other.engine = self.engine
        other.context = Context(self.engine, namespace)
        return other

    def _locks(self) -> locks.Locks:
        return locks.Locks(self.context, ends_with_client=True)

    def _open_lease(
        self, name: str, instance: Instance, ttl: float, grace: float
    ) -> task.Make[lease.LeaseHolder]:
        return lambda: lease.LeaseHolder.open(
            self.context, name, instance, ttl, grace, ends_with_client=True
        )

    def _close(self, seconds_max: float = math.inf) -> Future[None]:
        return self.engine.close(
            deadline=min(self.engine.deadline, seconds_max),
            namespace=self.namespace if self._is_derived else None,
        )
