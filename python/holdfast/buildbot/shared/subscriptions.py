"""Connects the layout to Buildbot's message queue, which may be Holdfast's or WAMP."""

from __future__ import annotations

from contextvars import Context
from typing import TYPE_CHECKING, Any, Callable

from twisted.internet import defer

from holdfast.buildbot import adapter
from holdfast.buildbot.shared import cancels
from holdfast.buildbot.shared.database import scope
from holdfast.buildbot.shared.reports.delivery import reporter_of
from holdfast.buildbot.shared.services.scheduling import Scheduling

if TYPE_CHECKING:
    from buildbot.master import BuildMaster

    from holdfast.buildbot.adapter.patches import Patches
    from holdfast.buildbot.shared.messages.waits import Waits
    from holdfast.buildbot.shared.reports.delivery import Reports
    from holdfast.buildbot.shared.reports.events import Events


def install(
    master: BuildMaster, patches: Patches, events: Events, reports: Reports, waits: Waits
) -> None:
    """Feeds reporters and schedulers from the database, in place of their subscriptions."""

    def produce(stock: Callable[..., None], key: tuple[str, ...], message: Any) -> None:
        events.produced(key, message)
        # Consumers are called at once, and do not belong to the producer's unit.
        Context().run(stock, key, message)

    def start_consuming(
        stock: Callable[..., Any],
        callback: Any,
        filter: Any,  # noqa: A002 - Buildbot's name
        *args: Any,
        **kwargs: Any,
    ) -> Any:
        reporter, unit = reporter_of(callback), scope.current.get().unit
        if reporter is not None:
            return defer.Deferred.fromCoroutine(reports.subscribe(reporter, tuple(filter)))
        fed = unit.consume(callback, tuple(filter)) if isinstance(unit, Scheduling) else None
        if fed is not None:
            return defer.succeed(fed)
        callback = cancels.only_own(master, callback, tuple(filter))
        return stock(waits.confirming(callback), filter, *args, **kwargs)

    patches.wrap(master.mq, adapter.messages.PRODUCE, produce)
    patches.wrap(master.mq, adapter.messages.CONSUME, start_consuming)
    patches.set(master.mq, adapter.messages.WAIT, waits.until_event)
