"""What a lease and a claim have in common: a final loss, and whether the program has seen it."""

from __future__ import annotations

import abc
from typing import TYPE_CHECKING, Callable, Generic, TypeVar

from holdfast._engine import loop, task
from holdfast._engine.life import Life, Loss
from holdfast.errors import Applied, LeaseLost

if TYPE_CHECKING:
    from concurrent.futures import Future

T = TypeVar("T")


class Holding(abc.ABC, Generic[T]):
    """Something that a program holds until it is lost. Any thread may check or end it."""

    _NOTHING: T
    """The result of :meth:`closing` if the exit of the program has already freed it."""

    def __init__(self, life: Life, subject: str) -> None:
        self.life = life
        self.subject = subject
        """Its name in messages."""
        self.is_loss_seen = False
        """Whether the program was told that it is lost, or has asked to be told."""
        self.is_given_up = False
        """Whether the program has ended it, before it was lost."""
        self.is_let_go = False
        """Whether the program has ended it, even if it was lost by then."""
        self.is_freed = False
        """Whether the cluster has confirmed that the program released it, and had not lost it."""
        self.is_ended_by_exit = False
        """Lets ``__del__``, which runs after the exit has freed it, close it without an error."""
        self.user: int | None = None
        """The id of the program's thread that got it, or entered its block."""

    @property
    @abc.abstractmethod
    def is_live(self) -> bool:
        """Whether it is still held. Never waits."""

    @property
    def is_end_known(self) -> bool:
        """Whether the program has ended it or has seen its loss."""
        return self.is_loss_seen or self.is_given_up or self.is_ended_by_exit

    def loss(self) -> Loss | None:
        """How it was lost, or None if it is live."""
        return None if self.is_live else self.life.loss()

    def check(self) -> None:
        """As :attr:`is_live`.

        Raises:
            LeaseLost: it is no longer held.
        """
        if not self.is_live:
            raise self._lost(Applied.NO)

    def check_unseen(self) -> None:
        """As :meth:`check`, unless :attr:`is_end_known`."""
        if not self.is_end_known:
            self.check()

    async def lost(self, seconds: float | None = None) -> Loss | None:
        """Waits until it is lost and returns why, or None after ``seconds``."""
        # Check first: a forked child does not have the thread that signals the loss.
        return self.loss() or await self.life.lost.wait(seconds)

    async def wait_lost(self, seconds: float | None = None) -> Loss | None:
        """Waits until it is lost and returns why, or None after ``seconds``."""
        loss = await self.lost(seconds)
        if loss is not None:
            self.is_loss_seen = True
        return loss

    def on_lost(self, callback: Callable[[Loss], object]) -> None:
        """Calls back on a separate thread once it is lost; at once if it is already lost."""

        def call(told: Future[Loss]) -> None:
            loop.start_thread(lambda: callback(told.result()), "holdfast-lost")

        self.is_loss_seen = True
        loss = self.loss()
        told = self.life.lost.waiter() if loss is None else task.done(loss)
        told.add_done_callback(call)

    def closing(self) -> task.Make[T]:
        """Ends it at once. Returns an operation that waits for :meth:`freed`."""
        was_live = self.give_up()

        async def closed() -> T:
            if not was_live:
                if self.is_ended_by_exit:
                    return self._NOTHING
                raise self._lost(Applied.NO)
            return await self.freed()

        return closed

    def give_up(self) -> bool:
        """Ends it, and frees it in the background; returns whether it was still live."""
        self.is_let_go = True
        if not self.is_live:
            return False
        # Set this first: callbacks triggered by the end read it.
        self.is_given_up = True
        self.life.end(Loss.CLOSED)
        self.is_given_up = self.life.loss() == Loss.CLOSED
        return self.is_given_up

    @abc.abstractmethod
    async def freed(self) -> T:
        """Waits for the cluster's answer after :meth:`give_up`."""

    @abc.abstractmethod
    def _lost(self, applied: Applied) -> LeaseLost:
        """The error that tells the program of the loss."""

    def _note_exit(self) -> None:
        # Daemon threads that wait for a loss might change the exit code.
        self.life.lost = task.Signal()
        self.is_ended_by_exit = True
