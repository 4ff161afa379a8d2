"""The message queue of ``c['mq'] = {'type': 'holdfast'}``."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Callable

from buildbot.mq.simple import SimpleMQ
from buildbot.util import tuplematch

from holdfast.buildbot.core.notes import note

if TYPE_CHECKING:
    from holdfast.buildbot.shared.messages.bus import Bus


class HoldfastMQ(SimpleMQ):
    """Delivers each message to this master at once, and to the others through the cluster."""

    bus: Bus | None = None
    """Set by the plugin while it runs."""
    divert: Callable[[tuple[str, ...], Any, list[Any]], list[Any]] | None = None
    """Gets each message with its consumers, and returns those that it does not serve itself."""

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
        consumers = [one for one in self.qrefs if tuplematch.matchTuple(key, one.filter)]
        for consumer in self.divert(key, data, consumers) if self.divert else consumers:
            self.invokeQref(consumer, key, data)
