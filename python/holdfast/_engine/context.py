"""The cluster, namespace and time-out of a client's calls."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Callable, Protocol, TypeVar

from holdfast._engine import stray
from holdfast._engine.deadline import Deadline
from holdfast._engine.session import before_sending
from holdfast.errors import Unavailable

if TYPE_CHECKING:
    from collections.abc import Awaitable, Sequence

    from holdfast._engine.engine import Engine
    from holdfast._engine.task import Make
    from holdfast._wire.call import Call, Req, Res

T = TypeVar("T")


class _Named(Protocol):
    @property
    def name(self) -> str: ...


@dataclass(frozen=True)
class Context:
    """The settings that all facades of a client are built from."""

    engine: Engine
    namespace: str = ""
    seconds: float | None = None
    """The time-out of a call; None for the engine's default."""
    cluster: str | None = None
    """The only cluster that may serve the calls; None for the engine's current one."""

    @property
    def call_seconds(self) -> float:
        """How long a call may take, in seconds."""
        return self.engine.deadline if self.seconds is None else self.seconds

    def at_most(self, seconds: float) -> Context:
        """Returns a context whose time-out is at most ``seconds``."""
        return replace(self, seconds=max(0.0, seconds)) if seconds < self.call_seconds else self

    def of(self, cluster: str | None) -> Context:
        """Returns a context for this cluster. Empty or None (not known yet) changes nothing."""
        return replace(self, cluster=cluster) if cluster and cluster != self.cluster else self

    def here(self) -> Context:
        """Returns a context bound to the engine's current cluster, unless already bound."""
        return self.of(self.cluster or self.engine.runtime.pool.cluster)

    def deadline(self) -> Deadline:
        """The deadline of a call that begins now."""
        return Deadline(self.call_seconds)

    @property
    def is_stopping(self) -> bool:
        """Whether its user was asked to stop. Only the context of a master's turn stops or ends."""
        return False

    def check(self) -> None:
        """Raises ``StaleFence`` if the context has ended."""

    async def until_stopping(self, wait: Make[None]) -> None:
        """Runs a wait, and cancels it when :attr:`is_stopping`."""
        await wait()

    async def until_end(self, wait: Make[T]) -> T:
        """Runs a wait that is not a single call. Raises as :meth:`check` when the context ends."""
        return await wait()

    async def check_name(
        self,
        kind: str,
        name: str | bytes,
        existing: Callable[[], Awaitable[Sequence[_Named]]] | None = None,
    ) -> None:
        """Refuses a stray name before a write, unless ``existing`` lists it; see ``stray``.

        Raises:
            BadRequest: the name is stray.
            NotApplied: no node answered in time.
        """
        text = name.decode(errors="replace") if isinstance(name, bytes) else name
        if not stray.is_stray(text) or self.engine.runtime.takes_any_name:
            return
        try:
            if existing is None or all(one.name != text for one in await existing()):
                raise stray.refusal(kind, text)
        except Unavailable as error:
            raise before_sending(error) from None

    async def read(self, call: Call[Req, Res], request: Req) -> Res:
        """Makes a call that is safe to repeat.

        Raises:
            Unavailable: no node answered in time.
            OtherCluster: the engine uses a different cluster than the call is bound to.
            Refused: the cluster refused it.
        """
        return await self.engine.runtime.read(call, request, self.deadline(), self.cluster)

    async def write(self, call: Call[Req, Res], request: Req) -> Res:
        """Makes a write, exactly once.

        Raises:
            NotApplied: it was definitely not carried out, but not refused either.
            OutcomeUnknown: it was sent, and got no answer in time.
            OtherCluster: the engine uses a different cluster than the call is bound to.
            Refused: the cluster refused it.
        """
        return await self.engine.runtime.write(call, request, self.deadline(), self.cluster)
