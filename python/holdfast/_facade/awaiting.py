"""The coroutine methods that the flavours for asyncio and Twisted share.

Both run native coroutines, and differ only in how one awaits a future. A flavour says that in a
subclass of :class:`Awaiting`, which it combines with each class here.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Any, Callable, TypeVar

from holdfast._engine import scope, task
from holdfast._facade.flavour import (
    CLOSE_SECONDS,
    ClientFacade,
    Facade,
    FollowerFacade,
    LeaseFacade,
    ReaderFacade,
    WatchFacade,
)
from holdfast._facade.mirror import MirrorFacade
from holdfast.errors import Unavailable

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable
    from concurrent.futures import Future

    from holdfast import state, transfer  # noqa: F401 - `state` is in a quoted base class
    from holdfast._facade.blocks import Failure
    from holdfast.changesources import Fence
    from holdfast.follow import Batch
    from holdfast.mirror import Snapshot
    from holdfast.watch import Change

T = TypeVar("T")
Lease = TypeVar("Lease", bound="AsyncLease")


class Awaiting:
    """How a flavour's coroutines wait for the package's thread."""

    def _outcome(self, future: Future[T]) -> Awaitable[T]:
        """The outcome of a future, which is cancelled with the wait."""
        raise NotImplementedError

    def _or_undone(self, operation: task.Work[T], undo: Callable[[T], object]) -> Awaitable[T]:
        """The result of an operation, which is undone if the wait is cancelled."""
        raise NotImplementedError


class AsyncReader(Awaiting, ReaderFacade[Any]):
    """A watch or a follower that takes ``async for`` and ``async with``."""

    async def _wait(self, arrived: task.Make[None]) -> None:
        await self._outcome(task.start(arrived))
        self._backlog.begin_run()

    def __aiter__(self: T) -> T:
        return self

    async def __aenter__(self: T) -> T:
        return self

    async def __aexit__(self, *_: object) -> None:
        self._core.close()


class AsyncWatch(WatchFacade, AsyncReader):
    """A watch that takes ``async for`` and ``async with``."""

    async def __anext__(self) -> Change:
        if not self._backlog.admit():
            await self._wait(self._core.arrived)
        return self._core.take()


class AsyncFollower(FollowerFacade, AsyncReader):
    """A follower that takes ``async for`` and ``async with``."""

    async def __anext__(self) -> Batch:
        if not self._backlog.admit():
            await self._wait(self._core.arrived_or_stopping)
        if self._core.is_stopping or (batch := self._core.take()) is None:
            raise StopAsyncIteration
        return batch


class AsyncMirror(Awaiting, MirrorFacade):
    """A mirror that takes ``async with``, and whose changes take ``async for``."""

    async def changes(self) -> AsyncIterator[Snapshot]:
        """See ``holdfast.client.Mirror.changes``."""
        while found := self._state():
            yield found[0]
            await self._outcome(task.start(self._changed(found[1])))

    async def __aenter__(self: T) -> T:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()


class AsyncState(Awaiting, Facade["state.State"]):
    """Object state whose export takes ``async for``."""

    async def export(self) -> AsyncIterator[list[transfer.Row]]:
        """Exports all rows of the namespace with their ids, at one revision, in parts.

        Raises:
            Unavailable: no node answered, or the stream broke; start a new export.
        """
        export = await self._or_undone(self._core.export, lambda opened: opened.close())
        try:
            while (rows := await self._outcome(task.start(export.next))) is not None:
                yield rows
        finally:
            export.close()


class AsyncLease(Awaiting, LeaseFacade):
    """A lease that takes ``async with``."""

    @contextlib.asynccontextmanager
    async def owning(self, changesource_id: int) -> AsyncIterator[Fence]:
        """Waits in the queue for a change source, and releases it at the end of the ``with`` block.

        The writes in the block carry its fence. If an operator moves the change source, they are
        refused, but the block goes on and a warning is logged. Use :meth:`hold_claim` to be told.

        Raises:
            LeaseLost: the lease was lost before or during the call, or in the block without the
                program noticing.
            RuntimeError: another block of this lease owns it or waits for it.
        """
        held, grant = await self._or_undone(self._owning.own(changesource_id), self._owning.forgo)
        failure = None
        try:
            scope.enter(grant, held)
            yield held.fence
        except BaseException as error:
            failure = type(error)
            raise
        finally:
            await self._outcome(self._owning.disown(held, grant, failure))

    async def __aenter__(self: Lease) -> Lease:
        self._blocks.enter()
        return self

    async def __aexit__(self, kind: Failure, *_: object) -> None:
        await self._outcome(self._blocks.leave(kind))


class AsyncClient(Awaiting, ClientFacade):
    """A client that takes ``async with``."""

    async def __aenter__(self: T) -> T:
        return self

    async def __aexit__(self, *_: object) -> None:
        # If no node answers, the session expires.
        with contextlib.suppress(Unavailable):
            await self._outcome(self._close(CLOSE_SECONDS))
