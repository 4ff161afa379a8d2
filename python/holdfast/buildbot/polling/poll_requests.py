"""Forwards a poll request, such as from ``/change_hook/poller``, to the change source's owner.

Buildbot calls ``force()`` on the master that receives the request, and an inactive poller ignores
the call. With the plugin, the call writes the request to the cluster instead, in an object with
one key per change source. All masters watch that object. The master on which the change source is
active polls, and replaces the request with null unless a newer one has arrived.

So a request waits in the cluster until there is an owner, and requests that wait together cause one
poll. While the cluster is down, the master keeps one request per change source in memory.
"""

from __future__ import annotations

import json
import uuid
from typing import TYPE_CHECKING, Any, Callable

from buildbot.changes.base import ReconfigurablePollingChangeSource
from twisted.internet import defer, task

from holdfast.buildbot import adapter
from holdfast.buildbot.adapter.patches import Patches
from holdfast.buildbot.core.cluster import BRIEF_S, RETRY_S
from holdfast.buildbot.core.logins import without_logins
from holdfast.buildbot.core.notes import note, note_failure
from holdfast.buildbot.core.timers import steady
from holdfast.errors import HoldfastError, Refused

if TYPE_CHECKING:
    from holdfast.buildbot.core.cluster import Cluster

OBJECT = ("requests", "holdfast.buildbot.PollRequests")
"""Name and class of the object."""
SERVED = b"null"
LOOK_S = 0.2
"""How often a master checks whether it has become the owner while a request waits, in seconds."""


class PollRequests:
    """Sends and serves the requests of one master, between :meth:`start` and :meth:`stop`."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._clock = steady(cluster.reactor)
        self._services: dict[str, tuple[Any, Callable[[], Any], Patches]] = {}
        """The pollers with their original ``force``, by name."""
        self._waiting: dict[str, int] = {}
        """The revisions of the requests in the cluster, by change source."""
        self._unsent: dict[str, int | None] = {}
        """What to write, by change source: None for a request, or the revision of a served one."""
        self._watching: defer.Deferred[None] | None = None
        self._sending: defer.Deferred[None] | None = None
        self._timer: Any = None
        self._is_in_trouble = False

    def start(self) -> None:
        """Starts to watch for requests. Does not wait for the cluster."""
        self._watching = defer.Deferred.fromCoroutine(self._watch())
        note_failure(self._watching, "watching for requests to poll")
        self._send()

    def stop(self) -> None:
        """Stops watching and sending."""
        watching, self._watching = self._watching, None
        for running in (watching, self._sending):
            if running is not None:
                running.cancel()
        self._waiting.clear()
        self._serve()

    def install(self, service: Any) -> None:
        """Replaces ``force`` of a poller. Ignores other change sources."""
        if not isinstance(service, ReconfigurablePollingChangeSource):
            return
        if service.name in self._services:
            self.remove(self._services[service.name][0])
        force = service.force

        def force_anywhere(*args: Any, **kwargs: Any) -> Any:
            if not _is_polling(service):
                self._unsent[without_logins(service.name)] = None
                self._send()
            return force(*args, **kwargs)

        patches = Patches()
        patches.set(service, adapter.pollers.FORCE, force_anywhere)
        self._services[service.name] = (service, force, patches)
        self._serve()

    def remove(self, service: Any) -> None:
        """Restores ``force``, if it was replaced."""
        if service.name in self._services and self._services[service.name][0] is service:
            self._services.pop(service.name)[2].undo()

    async def _watch(self) -> None:
        while True:
            try:
                object_id = await self._cluster.find_object_id(*OBJECT)
                self._waiting.clear()
                await self._cluster.follow_values(object_id, self._seen)
            except HoldfastError as error:
                self._note_trouble(error)
                await task.deferLater(self._clock, _pause_after(error))

    def _seen(self, source: str, value: bytes | None, revision: int) -> None:
        self._is_in_trouble = False
        if value is None or value == SERVED:
            self._waiting.pop(source, None)
        else:
            self._waiting[source] = revision
            self._serve()

    def _serve(self) -> None:
        """Polls for the requests that this master can serve now."""
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        pollers = [(key, *one[:2]) for key in self._waiting for one in self._pollers(key)]
        for key, service, force in pollers:
            if _is_polling(service):
                if key in self._waiting:
                    self._unsent.setdefault(key, self._waiting.pop(key))
                note_failure(defer.maybeDeferred(force), f"polling {key!r} on request")
                self._send()
        if any(key in self._waiting for key, _, _ in pollers):
            self._timer = self._clock.callLater(LOOK_S, self._serve)

    def _pollers(self, key: str) -> list[tuple[Any, Callable[[], Any], Patches]]:
        """The names of several pollers may differ only in the login, which a key leaves out."""
        name = without_logins(key)
        return [one for source, one in self._services.items() if without_logins(source) == name]

    def _send(self) -> None:
        if self._watching is not None and (self._sending is None or self._sending.called):
            self._sending = defer.Deferred.fromCoroutine(self._send_all())
            note_failure(self._sending, "passing on requests to poll")

    async def _send_all(self) -> None:
        while self._unsent:
            source = next(iter(self._unsent))
            served = self._unsent.pop(source)
            pause = 0.0 if self._unsent else RETRY_S
            try:
                await self._write(source, served)
            except HoldfastError as error:
                self._note_trouble(error)
                pause = _pause_after(error)
                if served is None or source not in self._unsent:
                    self._unsent[source] = served
            # Requests that arrive meanwhile are sent as one.
            await task.deferLater(self._clock, pause)

    async def _write(self, source: str, served: int | None) -> None:
        cluster = self._cluster
        object_id = await cluster.find_object_id(*OBJECT)
        if served is not None:
            await cluster.replace_value(object_id, source, SERVED, served)
            return
        # Each value is unique, because rewriting the same value would go unnoticed.
        value = json.dumps({"master": cluster.master_name, "id": uuid.uuid4().hex}).encode()
        written = await cluster.replace_value(object_id, source, value, None)
        if not written.written:
            # The concurrent write may be the answer to an earlier request.
            self._unsent[source] = None

    def _note_trouble(self, error: HoldfastError) -> None:
        if not self._is_in_trouble:
            self._is_in_trouble = True
            note(f"requests to poll are not passed between masters, retrying: {error}")


def _is_polling(service: Any) -> bool:
    """Whether ``force`` has an effect. Buildbot sets ``active`` before it starts the poller."""
    return bool(service.active and service.doPoll.running)


def _pause_after(error: HoldfastError) -> float:
    return BRIEF_S if isinstance(error, Refused) else RETRY_S
