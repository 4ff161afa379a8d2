"""The message queue of ``c['mq'] = {'type': 'holdfast'}``."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from buildbot.mq.simple import SimpleMQ
from buildbot.util import tuplematch

from holdfast.buildbot.core.notes import note

if TYPE_CHECKING:
    from holdfast.buildbot.shared.messages.bus import Bus


class HoldfastMQ(SimpleMQ):
    """Delivers each message to this master at once, and to the others through the cluster."""

    bus: Bus | None = None
    """Set by the plug-in while it runs."""

    def produce(self, routingKey: tuple[str, ...], data: Any) -> None:  # noqa: N803
        """Publishes a message."""
        # Send first, because local consumers may change the message or produce others.
        if self.bus is not None:
            self.bus.send(routingKey, data)
        self.deliver(routingKey, data)

    def deliver(self, key: tuple[str, ...], data: Any) -> None:
        """Calls this master's consumers."""
        if self.debug:
            note(f"message {key}: {data!r}")
        # Iterate over a copy: a consumer that unsubscribes would make the loop skip the next one.
        for consumer in list(self.qrefs):
            if tuplematch.matchTuple(key, consumer.filter):
                self.invokeQref(consumer, key, data)
