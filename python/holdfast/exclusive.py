"""Creates a value with a callback that only one caller in the cluster runs at a time.

A caller asks for the right to create. It gets the existing value, the right, or a place in the
queue. A queued caller watches the key until the value appears or its turn comes. The holder of the
right renews it while the callback runs, then writes the result with the right's token. If the
holder dies, the cluster gives the right to the next waiter.

Invariants:
- The callback runs only with the right. The right is timed like a lease (``life``): from just
  before the granting call was first sent, less a margin. The callback can check that it is still
  held.
- The result is written only if the caller still has the right when the write is applied. The
  cluster decides that, not a clock.
- A caller that leaves gives up its place. If it dies, its place expires.
"""

from __future__ import annotations

import logging
import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, Union

from holdfast._engine import arguments, boottime, fences, task
from holdfast._engine.deadline import Deadline
from holdfast._engine.life import RENEWAL_MIN, Life, Loss, counted, pause
from holdfast._wire import calls, state_pb2
from holdfast.errors import (
    Compacted,
    CreationLost,
    Header,
    HoldfastError,
    NotApplied,
    OtherCluster,
    OutcomeUnknown,
    Reason,
    Unavailable,
)
from holdfast.watch import CreatorChanged, StateFilter, StatePut, Watch

if TYPE_CHECKING:
    from holdfast._engine.context import Context
    from holdfast._engine.fences import Explicit

log = logging.getLogger("holdfast")

_WAIT_MIN = 0.01
"""Shortest wait that the cluster accepts, in seconds."""
_WAIT_MAX = 3600.0
"""Longest wait that the cluster accepts, in seconds."""
_NO_REVISION = 2**64 - 1
"""A revision that no value has."""


class Creator:
    """The right to create a value, passed to the callback."""

    def __init__(self, token: int, life: Life) -> None:
        self.token = token
        """The token of the right. It rises with each new creator of a value, so that effects of an
        earlier callback that arrive late can be recognised.
        """
        self._life = life

    @property
    def is_live(self) -> bool:
        """Whether the right is still held. Only reads the clock and never waits."""
        return self._life.loss() is None


@dataclass(frozen=True)
class Found:
    """An existing value."""

    value: bytes
    mod_revision: int
    revision: int


@dataclass(frozen=True)
class _Creating:
    token: int
    ttl: float


@dataclass(frozen=True)
class _Waiting:
    token: int


# A caller's status. None: it is not waiting, does not have the right, and no value exists.
_Told = Union[Found, _Creating, _Waiting, None]


@dataclass(frozen=True)
class Key:
    """A key, with a client that is bound to the key's cluster."""

    context: Context
    object_id: int
    name: str

    def at_most(self, seconds: float) -> Key:
        """Returns a copy whose time-out is at most ``seconds``."""
        return Key(self.context.at_most(seconds), self.object_id, self.name)

    async def ask(self, ttl: float, wait: float) -> _Told:
        """Asks for the right."""
        request = state_pb2.AskToCreateRequest(
            namespace=self.context.namespace,
            object_id=self.object_id,
            name=self.name,
            ttl_ms=arguments.milliseconds("ttl", ttl),
            wait_ms=round(wait * 1000),
        )
        response = await self.context.write(calls.ASK_TO_CREATE, request)
        return _told(response)

    async def keep(self, token: int) -> _Told:
        """Renews the right, or returns the status of a waiting caller."""
        request = state_pb2.KeepCreatingRequest(
            namespace=self.context.namespace,
            object_id=self.object_id,
            name=self.name,
            token=token,
        )
        try:
            response = await self.context.write(calls.KEEP_CREATING, request)
        except CreationLost:
            return None
        return _told(response)

    async def check_fences(self, explicit: Explicit) -> None:
        """Sends a write that has all fences of the real one, and whose comparison must fail."""
        if explicit is None and self.context.engine.runtime.grants_around() is None:
            return
        request = state_pb2.SetStateRequest(
            namespace=self.context.namespace,
            object_id=self.object_id,
            name=self.name,
            if_revision=_NO_REVISION,
        )
        fences.put(request, explicit)
        await self.context.write(calls.SET_STATE, request)

    async def abandon(self, token: int) -> None:
        """Gives up the right or the place in the queue. If that fails, it expires."""
        request = state_pb2.AbandonCreatingRequest(
            namespace=self.context.namespace,
            object_id=self.object_id,
            name=self.name,
            token=token,
        )
        try:
            await self.context.write(calls.ABANDON_CREATING, request)
        except HoldfastError as error:
            log.debug("cannot release the right to create %d; it will expire: %s", token, error)


class Tenure:
    """Holds and renews a creator's right."""

    def __init__(self, key: Key, token: int, ttl: float, life: Life, began: float) -> None:
        self._key = key
        self._ttl = ttl
        self._life = life
        self.creator = Creator(token, life)
        self._renewals = task.spawn(self._renew(began))

    async def check(self, explicit: Explicit) -> None:
        """Raises the error that the write would get, so that a stale caller runs no callback."""
        try:
            await self._key.check_fences(explicit)
        except OutcomeUnknown as error:
            raise NotApplied(error.summary, error.attempts, error.header) from error
        if not self.creator.is_live:
            raise CreationLost(Reason.CREATION_LOST, "the right to create ended before it was used")

    def end(self) -> None:
        """Stops renewing, without notifying the cluster."""
        self._life.end(Loss.CLOSED)
        self._renewals.cancel()

    async def give_up(self) -> None:
        """Passes the right to the next waiter.

        This does not run in the background, because the program may exit right afterwards.
        """
        self.end()
        await self._key.at_most(self._ttl).abandon(self.creator.token)

    async def _renew(self, began: float) -> None:
        """Renews the right until it is lost."""
        pausing = self._ttl / 3
        while await self._life.sleep_until(began + pausing) is None:
            began = boottime.now()
            key = self._key.at_most(self._life.remaining() - RENEWAL_MIN)
            try:
                told = await key.keep(self.creator.token)
            except OtherCluster:
                told = None
            except HoldfastError as error:
                log.warning("cannot renew the right to create; retrying: %s", error)
                pausing = boottime.now() - began + pause(self._ttl)
                continue
            if not isinstance(told, _Creating):
                self._life.end(Loss.ENDED)
                return
            ttl = min(told.ttl, self._ttl)
            # `extend` checks the clock first, so a late answer cannot revive the right.
            if not self._life.extend(began + counted(ttl)):
                return
            pausing = ttl / 3


async def wait_for_right(key: Key, ttl: float, wait: float) -> Found | Tenure:
    """The value of a key, or the right to create it.

    Raises:
        NotApplied: neither was available in time. No callback was run.
    """
    while True:
        # An endless wait takes a new place in the queue each hour.
        caller = _Caller(key, ttl, Deadline(_WAIT_MAX if wait == math.inf else wait))
        try:
            outcome = await caller.wait_in_queue(is_waiting=wait > 0)
        except (OutcomeUnknown, Unavailable) as error:
            raise NotApplied(error.summary, error.attempts, error.header) from error
        finally:
            caller.leave()
        if outcome is not None:
            return outcome
        if wait != math.inf:
            raise NotApplied(f"another caller was still creating {key.name!r} after {wait} s")


class _Caller:
    """A caller that waits for a value, or for the right to create it."""

    def __init__(self, key: Key, ttl: float, deadline: Deadline) -> None:
        self._key = key
        self._ttl = ttl
        self._deadline = deadline
        # Its place in the queue, to give up when it leaves.
        self._token: int | None = None
        self._watch: Watch | None = None

    async def wait_in_queue(self, *, is_waiting: bool) -> Found | Tenure | None:
        """Returns the value or the right, or None at the deadline.

        A caller that does not wait asks once, with the normal time-out of a call.
        """
        must_ask = not is_waiting
        while must_ask or not self._deadline.has_passed():
            began, must_ask = boottime.now(), False
            key = self._key.at_most(self._deadline.remaining()) if is_waiting else self._key
            if self._token is None:
                told = await key.ask(self._ttl, max(self._deadline.remaining(), _WAIT_MIN))
            else:
                told = await key.keep(self._token)
            if told is None:
                self._token = None
                continue
            if isinstance(told, Found):
                self._token = None
                return told
            self._token = told.token
            if isinstance(told, _Creating):
                ttl = min(told.ttl, self._ttl)
                life = Life(began + counted(ttl))
                # If the right expired before the answer arrived, ask again.
                if life.loss() is None:
                    self._token = None
                    return Tenure(self._key, told.token, ttl, life, began)
            elif not is_waiting:
                break
            elif self._watch is None:
                # Open the watch and then ask again, so that no change is missed.
                filters = [StateFilter(self._key.object_id, self._key.name)]
                self._watch = await Watch.open(key.context, filters, None)
            else:
                found = await self._wait_for_news(self._watch, told.token)
                if found is not None:
                    self._token = None
                    return found
        return None

    def leave(self) -> None:
        """Closes the watch, and gives up the place in the queue in the background."""
        if self._watch is not None:
            self._watch.close()
        if self._token is not None:
            task.spawn(self._key.abandon(self._token))

    async def _wait_for_news(self, watch: Watch, token: int) -> Found | None:
        """Waits for the value. Returns None if the caller's status may have changed."""
        news = task.start(self._news(watch, token))
        try:
            return await task.within(self._deadline.remaining(), news)
        except TimeoutError:
            return None
        except Compacted:
            self._watch = None
            return None

    async def _news(self, watch: Watch, token: int) -> Found | None:
        while True:
            try:
                change = await watch.next()
            except Unavailable:
                continue  # The watch resumes once a node answers. The deadline limits the wait.
            event = change.event
            # The filter matches every name that begins with ours.
            if isinstance(event, StatePut) and event.name == self._key.name:
                return Found(event.value, change.revision, change.revision)
            if (
                isinstance(event, CreatorChanged)
                and event.name == self._key.name
                and (event.token is None or event.token >= token)
            ):
                return None


def _told(response: state_pb2.AskToCreateResponse | state_pb2.KeepCreatingResponse) -> _Told:
    outcome = response.WhichOneof("outcome")
    if outcome == "exists":
        exists = response.exists
        if exists.is_gone:
            return None
        return Found(exists.value, exists.mod_revision, response.header.revision)
    if outcome == "creating":
        return _Creating(response.creating.token, response.creating.ttl_ms / 1000)
    if outcome == "waiting":
        return _Waiting(response.waiting.token)
    raise OutcomeUnknown(
        "the answer to AskToCreate contains no outcome",
        header=Header.of(response.header),
    )
