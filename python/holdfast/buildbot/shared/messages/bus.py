"""Carries messages between masters through the cluster, on a best-effort basis.

Each master writes its batches to one key of an object, and watches that object. The object is named
after the database, and the key after the master and its epoch. A copy of the database leads to the
same object, so :mod:`.senders` decides which keys count.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Callable

from twisted.internet import defer, task

from holdfast.buildbot.core.cluster import BRIEF_S, pause_after
from holdfast.buildbot.core.loops import spawn
from holdfast.buildbot.core.notes import note
from holdfast.buildbot.core.timers import steady
from holdfast.buildbot.shared.messages import batches
from holdfast.errors import HoldfastError, Refused

if TYPE_CHECKING:
    from holdfast.buildbot.shared.messages.calls import SharedCluster
    from holdfast.buildbot.shared.messages.senders import Senders

CLASS_NAME = "holdfast.buildbot.Messages"
GATHER_S = 0.03
"""How long a message waits to be batched, in seconds. Limits a master's rate of cluster writes."""
LAZY_S = 0.3
"""How long a message for browsers, such as a new log line, waits to be batched, in seconds."""


class Bus:
    """The messages of one master.

    Args:
        cluster: carries the messages.
        site: identifies the database.
        me: this master's name as a sender.
        senders: knows the other masters of the database.
        deliver: called with the key and body of each message from another master.
    """

    def __init__(
        self,
        cluster: SharedCluster,
        site: str,
        me: str,
        senders: Senders,
        deliver: Callable[[batches.Key, Any], None],
    ) -> None:
        self._cluster = cluster
        self._clock = steady(cluster.reactor)
        self._site = site
        self._me = me
        self._senders = senders
        self._deliver = deliver
        self._outbox = batches.Outbox()
        self._inboxes: dict[str, batches.Inbox] = {}
        self._id: int | None = None
        self._sending: defer.Deferred[None] = defer.succeed(None)
        self._is_sending = False
        self._is_writing = False
        self._is_in_trouble = False
        self._listening = spawn(self._listen(), "receiving messages")
        self._tidying = spawn(self.forget(_masterid(me), me), "deleting an earlier run's messages")

    @property
    def is_behind(self) -> bool:
        """Whether a message that other masters act on may still be on its way to the cluster."""
        return (self._outbox.is_urgent or self._is_writing) and not self._is_in_trouble

    def send(self, key: batches.Key, body: Any) -> None:
        """Sends a message to the other masters. Never waits, and never fails."""
        try:
            self._outbox.put(key, batches.encode(body), self._clock.seconds())
        except (TypeError, ValueError, RecursionError) as error:
            note(f"message {key!r} is not sent to other masters: {error}")
            return
        if not self._is_sending:
            self._is_sending = True
            self._sending = spawn(self._send_all(), "sending messages")

    async def stop(self) -> None:
        """Sends the last messages if the cluster answers at once, and stops."""
        self._listening.cancel()
        self._tidying.cancel()
        self._outbox.is_urgent = True
        await self._sending.addTimeout(BRIEF_S, self._clock, lambda *_: None)
        self._is_sending = True
        forgetting = spawn(self.forget(_masterid(self._me)), "deleting the last messages")
        await forgetting.addTimeout(BRIEF_S, self._clock, lambda *_: None)

    def deliver_held(self) -> None:
        """Delivers the held batches whose senders have now written a beat.

        Logs new unknown senders.
        """
        released, strangers = self._senders.release(self._clock.seconds())
        for sender, value in released:
            self._unpack(sender, value)
        for sender in strangers:
            note(
                f"ignoring messages of master {sender!r}, which has no heartbeat in this database. "
                "If a site runs on a copy of this database, give it another namespace"
            )

    async def forget(self, masterid: str, kept: str | None = None) -> None:
        """Deletes the last batch of each run of a master except one, if the cluster answers."""
        try:
            object_id = await self._object_id()
            for sender in await self._cluster.list_keys(object_id):
                if _masterid(sender) == masterid and sender != kept:
                    await self._cluster.remove_value(object_id, sender)
        except HoldfastError as error:
            note(f"the last messages of master {masterid} stay in the cluster: {error}")

    async def _object_id(self) -> int:
        if self._id is None:
            self._id = await self._cluster.find_object_id(f"{self._site}-epochs", CLASS_NAME)
        return self._id

    async def _send_all(self) -> None:
        try:
            while self._outbox:
                await self._gather()
                taken_at, self._is_writing = self._clock.seconds(), self._outbox.is_urgent
                for value in self._outbox.take(taken_at):
                    await self._write(value, taken_at + batches.AGE_MAX_S)
                self._is_writing = False
                if self._outbox.dropped and not self._is_in_trouble:
                    note(f"{self._outbox.dropped:,} messages were dropped: the cluster was away")
                    self._outbox.dropped = 0
        finally:
            self._is_sending = False

    async def _gather(self) -> None:
        for _ in range(round(LAZY_S / GATHER_S)):
            await task.deferLater(self._clock, 0 if self._outbox.is_full else GATHER_S)
            if self._outbox.is_urgent or self._outbox.is_full:
                return

    async def _write(self, value: bytes, until: float) -> None:
        while self._clock.seconds() < until:
            try:
                await self._cluster.replace_value(await self._object_id(), self._me, value, None)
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
                await self._cluster.follow_writes(await self._object_id(), self._seen)
            except HoldfastError as error:
                # The lease code reports cluster outages. Sweeps make up for missed messages.
                await self._pause(error)

    async def _pause(self, error: HoldfastError) -> None:
        # Another cluster may have replaced this one.
        self._id = None
        seconds = BRIEF_S if isinstance(error, Refused) else pause_after(error)
        await task.deferLater(self._clock, seconds)

    def _seen(self, sender: str, value: bytes | None) -> None:
        if value is None:
            self._inboxes.pop(sender, None)
        elif sender != self._me and self._senders.admit(sender, value, self._clock.seconds()):
            self._unpack(sender, value)

    def _unpack(self, sender: str, value: bytes) -> None:
        try:
            messages = self._inboxes.setdefault(sender, batches.Inbox()).take_in(value)
        except ValueError as error:
            note(f"ignoring messages of master {sender!r}: {error}")
            return
        for key, body in messages:
            self._deliver(key, body)


def _masterid(sender: str) -> str:
    return sender.partition("/")[0]
