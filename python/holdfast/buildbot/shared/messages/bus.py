"""Carries messages between masters through the cluster, on a best-effort basis.

Each master writes its batches to one key of an object, and watches that object. The object is named
after the database, so two sites in one namespace never receive each other's messages.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Callable

from twisted.internet import defer, task

from holdfast.buildbot.core.cluster import BRIEF_S, pause_after
from holdfast.buildbot.core.loops import spawn
from holdfast.buildbot.core.notes import note
from holdfast.buildbot.shared.messages import batches
from holdfast.errors import HoldfastError, Refused

if TYPE_CHECKING:
    from holdfast.buildbot.shared.messages.calls import SharedCluster

CLASS_NAME = "holdfast.buildbot.Messages"
GATHER_S = 0.03
"""How long a message waits to be batched, in seconds. Limits a master's rate of cluster writes."""


class Bus:
    """The messages of one master.

    Args:
        cluster: carries the messages.
        site: identifies the database.
        masterid: the master's id in the database.
        deliver: called with the key and body of each message from another master.
    """

    def __init__(
        self,
        cluster: SharedCluster,
        site: str,
        masterid: int,
        deliver: Callable[[batches.Key, Any], None],
    ) -> None:
        self._cluster = cluster
        self._reactor = cluster.reactor
        self._site = site
        self._me = str(masterid)
        self._deliver = deliver
        self._outbox = batches.Outbox()
        self._inboxes: dict[str, batches.Inbox] = {}
        self._object_id: int | None = None
        self._sending: defer.Deferred[None] = defer.succeed(None)
        self._is_sending = False
        self._is_in_trouble = False
        self._listening = spawn(self._listen(), "receiving messages")

    def send(self, key: batches.Key, body: Any) -> None:
        """Sends a message to the other masters. Never waits, and never fails."""
        try:
            self._outbox.put(key, batches.encode(body), self._reactor.seconds())
        except (TypeError, ValueError) as error:
            note(f"message {key!r} is not sent to other masters: {error}")
            return
        if not self._is_sending:
            self._is_sending = True
            self._sending = spawn(self._send_all(), "sending messages")

    async def stop(self) -> None:
        """Sends the last messages if the cluster answers at once, and stops."""
        self._listening.cancel()
        await self._sending.addTimeout(BRIEF_S, self._reactor, lambda *_: None)
        self._is_sending = True
        forgetting = spawn(self.forget(self._me), "deleting the last messages")
        await forgetting.addTimeout(BRIEF_S, self._reactor, lambda *_: None)

    async def forget(self, masterid: int | str) -> None:
        """Deletes the last batch of a departed master, if the cluster answers."""
        try:
            await self._cluster.remove_value(await self._object(), str(masterid))
        except HoldfastError as error:
            note(f"the last messages of master {masterid} stay in the cluster: {error}")

    async def _object(self) -> int:
        if self._object_id is None:
            self._object_id = await self._cluster.find_object_id(self._site, CLASS_NAME)
        return self._object_id

    async def _send_all(self) -> None:
        try:
            await task.deferLater(self._reactor, GATHER_S)
            while self._outbox:
                taken_at = self._reactor.seconds()
                for value in self._outbox.take(taken_at):
                    await self._write(value, taken_at + batches.AGE_MAX_S)
                if self._outbox.dropped and not self._is_in_trouble:
                    note(f"{self._outbox.dropped:,} messages were dropped: the cluster was away")
                    self._outbox.dropped = 0
                await task.deferLater(self._reactor, 0 if self._outbox.is_full else GATHER_S)
        finally:
            self._is_sending = False

    async def _write(self, value: bytes, until: float) -> None:
        while self._reactor.seconds() < until:
            try:
                await self._cluster.replace_value(await self._object(), self._me, value, None)
            except HoldfastError as error:
                if not self._is_in_trouble:
                    note(f"messages do not reach the other masters, retrying: {error}")
                self._is_in_trouble = True
                await self._pause(error)
            else:
                self._is_in_trouble = False
                return

    async def _listen(self) -> None:
        while True:
            try:
                await self._cluster.follow_writes(await self._object(), self._seen)
            except HoldfastError as error:
                # The lease code reports cluster outages. Sweeps make up for missed messages.
                await self._pause(error)

    async def _pause(self, error: HoldfastError) -> None:
        # Another cluster may have replaced this one.
        self._object_id = None
        seconds = BRIEF_S if isinstance(error, Refused) else pause_after(error)
        await task.deferLater(self._reactor, seconds)

    def _seen(self, sender: str, value: bytes | None) -> None:
        if value is None:
            self._inboxes.pop(sender, None)
        elif sender != self._me:
            try:
                messages = self._inboxes.setdefault(sender, batches.Inbox()).take_in(value)
            except ValueError as error:
                note(f"ignoring messages of master {sender!r}: {error}")
                return
            for key, body in messages:
                self._deliver(key, body)
