"""What the flavours of client share: everything that does not wait.

Operations are written once, as coroutines. A flavour says what a caller gets for one (a result, an
awaitable, a Deferred), and where the caller's own functions run that it hands to an operation.
"""

from __future__ import annotations

import functools
import os
from typing import TYPE_CHECKING, Any, Callable, Generic, TypeVar

from holdfast import lease, locks, watch
from holdfast._engine.context import Context
from holdfast._engine.credential import hide_tokens, namespace_of, path_of
from holdfast._engine.engine import Engine

if TYPE_CHECKING:
    from collections.abc import Coroutine, Sequence

    from typing_extensions import Concatenate, ParamSpec

    from holdfast.changesources import LockFence
    from holdfast.lease import Loss
    from holdfast.masters import Lease

    P = ParamSpec("P")

Core = TypeVar("Core")
T = TypeVar("T")
Self = TypeVar("Self", bound="ClientFacade")

DEFAULT_ENDPOINT = "127.0.0.1:7480"
CLOSE_SECONDS = 2.0
"""How long the end of a ``with`` block may take to end the session, in seconds."""


class Facade(Generic[Core]):
    """An object of a flavour, over the one that has the coroutines."""

    def __init__(self, core: Core) -> None:
        self._core = core


def documented(
    method: Callable[..., Any], operation: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]
) -> None:
    """Gives a flavour's method the name, the signature and the docstring of its operation."""
    functools.update_wrapper(method, operation)


class LeaseFacade(Facade[lease.LeaseHolder]):
    """What can be asked of a lease without waiting."""

    @property
    def lease(self) -> Lease:
        """The lease."""
        return self._core.lease

    @property
    def master_id(self) -> int:
        """The master that the lease makes active."""
        return self._core.lease.master_id

    @property
    def is_live(self) -> bool:
        """Whether the lease is still held. Only reads the clock and never waits."""
        return self._core.is_live

    @property
    def remaining(self) -> float:
        """Time until the lease expires unless it is renewed, in seconds."""
        return self._core.life.remaining()

    def check(self) -> None:
        """As :attr:`is_live`.

        Raises:
            LeaseLost: the lease is no longer held.
        """
        self._core.check()

    def on_lost(self, callback: Callable[[Loss], object]) -> None:
        """Calls back on a separate thread once the lease is lost; at once if it is already lost.

        So the callback also runs while the program's event loop is blocked.
        """
        self._core.on_lost(callback)


class LockFacade(Facade[locks.HeldLock]):
    """What can be asked of a lock that is held, without waiting."""

    @property
    def fence(self) -> LockFence:
        """Proof that the lock is held, for writes: ``fence=lock.fence``."""
        return self._core.fence

    @property
    def slot(self) -> int:
        """The slot, from 0 on."""
        return self._core.slot

    @property
    def is_live(self) -> bool:
        """Whether the lock is still held. Only reads the clock and never waits."""
        return self._core.lease.is_live

    def check(self) -> None:
        """As :attr:`is_live`.

        Raises:
            LeaseLost: the lock is no longer held.
        """
        self._core.lease.check()

    def on_lost(self, callback: Callable[[Loss], object]) -> None:
        """Calls back on a separate thread once the lock is lost; at once if it is already lost."""
        self._core.lease.on_lost(callback)


class WatchFacade(Facade[watch.Watch]):
    """What can be asked of a watch without waiting."""

    @property
    def revision(self) -> int:
        """All changes up to this revision have been reported.

        A new watch from the next revision continues where this one stands.
        """
        return self._core.revision

    def close(self) -> None:
        """Ends the watch. Pending calls for the next change raise ``CancelledError``."""
        self._core.close()


class ClientFacade:
    """A client, whatever its flavour.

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

    Attributes:
        engine: sends the calls; shared by all namespaces.
        context: the engine with this client's namespace, used by all operations.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        credential: str | os.PathLike[str] | None = None,
        namespace: str | None = None,
        deadline: float = 10.0,
        session_idle: float = 600.0,
    ) -> None:
        path = path_of(credential)
        self.namespace = namespace or os.environ.get("HOLDFAST_NAMESPACE") or namespace_of(path)
        initial = endpoints_of(endpoints, DEFAULT_ENDPOINT if path is None else "")
        self.engine = Engine(initial, deadline=deadline, session_idle=session_idle, credential=path)
        self.context = Context(self.engine, self.namespace)

    def in_namespace(self: Self, namespace: str) -> Self:
        """Returns a client for another namespace, with the same connections and session."""
        other = type(self).__new__(type(self))
        other.namespace = namespace
        other.engine = self.engine
        other.context = Context(self.engine, namespace)
        return other


def endpoints_of(endpoints: str | Sequence[str] | None, default: str) -> list[str]:
    """The initial endpoints; see :class:`ClientFacade`."""
    if endpoints is None:
        endpoints = os.environ.get("HOLDFAST_ENDPOINTS", "").strip() or default
    if isinstance(endpoints, str):
        endpoints = endpoints.split(",")
    return [hide_tokens(endpoint.strip()) for endpoint in endpoints if endpoint.strip()]
