"""Gives each message to the site's services once, while they move to another master.

The old master mutes its services, and sends :data:`CLOSED` in the same turn. From there on, each
standby holds the messages. The heir gives them to each service once that service has started. All
other consumers get their messages at once.

Buildbot's queue does not know who subscribes. A consumer counts as a service's if it is one of its
methods, or if it subscribes while the services start.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from buildbot.util import tuplematch

from holdfast.buildbot import adapter
from holdfast.buildbot.core.loops import spawn, wait_until
from holdfast.buildbot.core.notes import note
from holdfast.buildbot.core.timers import steady
from holdfast.buildbot.shared.messages.mq import HoldfastMQ
from holdfast.buildbot.shared.standby.presence import Message, Presence

if TYPE_CHECKING:
    from buildbot.master import BuildMaster

    from holdfast.buildbot.adapter.patches import Call, Patches
    from holdfast.buildbot.gates.services import Services
    from holdfast.buildbot.shared.messages.batches import Key

CLOSED = ("holdfast", "services", "closed")
"""Announces that the sender's services get no later message.

The body lists the workers that those services know as connected.
"""
OPENED = ("holdfast", "services", "opened")
"""Announces that the sender is the heir, so the other standbys need not hold anything."""
HELD_S = 60.0
HELD_MAX = 20_000
"""How long and how many messages are held. A build of ten steps makes about 300."""
SEND_S = 1.0
"""How long the old master keeps the role until :data:`CLOSED` is sent, in seconds."""
_NO_SERVICES = ("buildbot.process.", "buildbot.worker.", "buildbot.www.", "holdfast.")


class ServiceEvents:
    """Starts and stops the services of one master. With WAMP, it does nothing else."""

    def __init__(self, master: BuildMaster, patches: Patches, services: Services) -> None:
        self._master = master
        self._services = services
        self._queue = master.mq.impl
        self._presence = Presence(lambda: {x.workerid for x in master.workers if x.conn})
        self._is_open = False
        self._is_opening = False
        self._owners: dict[Any, Any] = {}
        """The services' consumers, each with its service if that is known."""
        self._waiting: set[Any] = set()
        """The consumers that have not received the held messages yet."""
        self._held: list[Message] | None = None
        self._limit: Any = None
        if isinstance(self._queue, HoldfastMQ):
            self._queue.divert = self._divert
            patches.wrap(master.mq, adapter.messages.CONSUME, self._subscribe)

    async def open(self) -> None:
        """Starts the services."""
        self._is_open = self._is_opening = True
        if self._held is not None:
            self._held = [told for one in self._held for told in self._presence.told(*one)]
        self._master.mq.produce(OPENED, {})
        try:
            await self._services.open()
        finally:
            self._is_opening = False
        spawn(self._follow_starts(), "giving the services their messages")

    async def drain(self) -> None:
        """Stops the services. The heir must get :data:`CLOSED` before it finds the role free."""
        self._stop_holding()
        self._is_open = False
        # The other consumers may belong to something that goes on running here.
        self._owners = {x: its for x, its in self._owners.items() if self._services.moves(its)}
        closed = {"master": self._master.masterid, "workers": self._presence.connected()}
        self._master.mq.produce(CLOSED, closed)
        await self._services.drain()
        if bus := getattr(self._queue, "bus", None):
            await wait_until(self._master.reactor, lambda: not bus.is_behind, SEND_S)

    async def _subscribe(self, subscribe: Call, callback: Call) -> Any:
        consumer = await subscribe(callback)
        owner = getattr(callback, "__self__", None)
        is_method = self._services.moves(owner)
        is_other = str(getattr(callback, "__module__", None)).startswith(_NO_SERVICES)
        if is_method or (self._is_opening and not is_other):
            self._owners = {one: its for one, its in self._owners.items() if one.callback}
            self._owners[consumer] = owner if is_method else None
            if self._held is not None and self._is_starting(consumer):
                self._waiting.add(consumer)
        return consumer

    def _divert(self, key: Key, data: Any, consumers: list[Any]) -> list[Any]:
        if key == CLOSED and data["master"] != self._master.masterid:
            self._inherit(data["workers"])
        elif key == OPENED and not self._is_open:
            self._stop_holding()
        elif key[:1] != ("holdfast",):
            self._take(key, data)
        return [one for one in consumers if one not in self._owners]

    def _inherit(self, workers: list[Any]) -> None:
        if not self._is_open:
            self._stop_holding()
            self._held = []
            self._limit = steady(self._master.reactor).callLater(HELD_S, self._give_up)
        for key, data in self._presence.unknown(workers):
            self._take(key, data)

    def _take(self, key: Key, data: Any) -> None:
        for message in self._presence.told(key, data) if self._is_open else [(key, data)]:
            if self._held is not None and len(self._held) >= HELD_MAX:
                self._give_up()
            if self._held is not None:
                self._held.append(message)
            if self._is_open:
                self._give([one for one in self._owners if one not in self._waiting], *message)

    def _give(self, consumers: list[Any], key: Key, data: Any) -> None:
        for one in consumers:
            if tuplematch.matchTuple(key, one.filter):
                self._queue.invokeQref(one, key, data)

    def _is_starting(self, consumer: Any) -> bool:
        name = getattr(self._owners.get(consumer), "name", None)
        return self._is_opening or name in self._services.starting

    async def _follow_starts(self) -> None:
        held = self._held

        def is_done() -> bool:
            self._release({one for one in self._waiting if not self._is_starting(one)})
            return self._held is not held or not self._services.starting

        if held is not None:
            await wait_until(self._master.reactor, is_done)
            if self._held is held:
                self._stop_holding()

    def _release(self, ready: set[Any]) -> None:
        self._waiting -= ready
        if consumers := [one for one in self._owners if one in ready]:
            for message in list(self._held or ()):
                self._give(consumers, *message)

    def _give_up(self) -> None:
        self._stop_holding()
        note(
            "a service that has not subscribed yet misses events: "
            f"at most {HELD_MAX:,} are held, for {HELD_S:g} s"
        )

    def _stop_holding(self) -> None:
        if self._limit is not None and self._limit.active():
            self._limit.cancel()
        self._release(set(self._waiting))
        self._held = None
