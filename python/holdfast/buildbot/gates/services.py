"""Runs the site's bots and other services only on the active master.

Buildbot's schedulers and change sources wait for their claims, and its reporters get each event
once, so they start on every master. A service with the site's own ``startService`` may begin its
work there, so it is *gated* like a bot.
"""

from __future__ import annotations

import collections
import enum
from typing import TYPE_CHECKING, Any

from buildbot.changes.base import ReconfigurablePollingChangeSource
from buildbot.interfaces import ITriggerableScheduler
from buildbot.reporters.base import ReporterBase
from buildbot.schedulers.forcesched import ForceScheduler
from twisted.internet import defer

from holdfast.buildbot import adapter
from holdfast.buildbot.adapter.patches import is_of_site
from holdfast.buildbot.core.cluster import Plugin, plugins_in
from holdfast.buildbot.core.loops import spawn, wait_at_most
from holdfast.buildbot.core.mutex import Lock
from holdfast.buildbot.core.notes import note_error
from holdfast.buildbot.gates import restart

if TYPE_CHECKING:
    from buildbot.master import BuildMaster

    from holdfast.buildbot.adapter.gate import Call
    from holdfast.buildbot.adapter.patches import Patches

START_S = 10.0
STOP_S = 1.0
"""How long a change of the role waits for the services, in seconds.

Slower services are not interrupted.
"""


class Ungated:
    """Marks a service of Holdfast that runs on every master."""


class Services:
    """The gated services of one master. Buildbot must not be reconfiguring them during a call."""

    def __init__(self, master: BuildMaster, patches: Patches) -> None:
        self._master = master
        managers = (master.service_manager, master.scheduler_manager, master.change_svc)
        self._groups = [_Group(master, patches, one) for one in managers]

    @property
    def starting(self) -> set[str]:
        """The services whose start has not ended."""
        return {name for group in self._groups for name in group.starting}

    def failures(self) -> dict[str, BaseException]:
        """Returns the errors of the services that should run, and have failed to start."""
        return {name: error for group in self._groups for name, error in group.failures().items()}

    def reporters(self, config: Any) -> list[str]:
        """Returns the names of a configuration's gated reporters."""
        found = (one for one in config.services.values() if isinstance(one, ReporterBase))
        return [one.name for one in found if self._groups[0].is_gated(config, one)]

    def moves(self, service: Any) -> bool:
        """Whether an object is a service that stops here when the role moves."""
        parent, config = getattr(service, "parent", None), self._master.config
        is_gated = any(parent is x.manager and x.is_gated(config, service) for x in self._groups)
        return is_gated and not ITriggerableScheduler.providedBy(service)

    async def open(self) -> None:
        """Starts the gated services.

        Change sources start last, so that the other services do not miss the first change.
        """
        for group in self._groups:
            group.phase = _Phase.OPEN
        for group in self._groups:
            await wait_at_most(self._master.reactor, START_S, group.follow())

    async def pause(self) -> None:
        """Stops the bots until the next :meth:`open`, but no scheduler, source or reporter."""
        if self._groups[0].phase is _Phase.OPEN:
            await self._stop(_Phase.PAUSED)

    async def drain(self) -> None:
        """Stops all but the schedulers that this master's builds may still trigger."""
        await self._stop(_Phase.DRAINING)

    async def close(self) -> None:
        """Stops the gated services."""
        await self._stop(_Phase.CLOSED)

    async def _stop(self, phase: _Phase) -> None:
        for group in self._groups:
            group.phase = phase
        stopping = defer.DeferredList([group.follow() for group in reversed(self._groups)])
        await wait_at_most(self._master.reactor, STOP_S, stopping)


class _Phase(enum.Enum):
    CLOSED = enum.auto()
    OPEN = enum.auto()
    PAUSED = enum.auto()
    DRAINING = enum.auto()


class _Named(dict[str, Any]):
    """The running services. Steps of draining builds can also look up the stopped ones."""

    def __init__(self, running: dict[str, Any]) -> None:
        super().__init__(running)
        self.stopped: dict[str, Any] = {}

    def __missing__(self, name: str) -> Any:
        if name not in self.stopped:
            raise KeyError(
                f"{name}: a master that is not active has only the services of everywhere=[…]"
            )
        return self.stopped[name]

    def get(self, name: str, default: Any = None) -> Any:
        return super().get(name, self.stopped.get(name, default))


class _AbsentPoller(ReconfigurablePollingChangeSource):
    """Has the name of a gated poller, so that ``/change_hook/poller`` reaches the active master."""


class _Group:
    """The gated children of one of Buildbot's managers."""

    def __init__(self, master: BuildMaster, patches: Patches, manager: Any) -> None:
        self._master = master
        self.manager = manager
        self.phase = _Phase.CLOSED
        self.starting: set[str] = set()
        self._named = manager.namedServices = _Named(manager.namedServices)
        self._all_of = manager.get_service_config
        self._changing: dict[str, Lock] = collections.defaultdict(Lock)
        self._failures: dict[str, tuple[Any, BaseException]] = {}
        patches.wrap(manager, adapter.services.CONFIGURED, self._configured)

    def failures(self) -> dict[str, BaseException]:
        return {
            name: error
            for name, (failed, error) in self._failures.items()
            # A reconfiguration may have removed the service, or started a new one.
            if name in self._all_of(self._master.config)
            and dict.get(self._named, name, failed) is failed
        }

    def is_gated(self, config: Any, service: Any) -> bool:
        if not ((self._is_bot(service) or is_of_site(service.startService)) and plugins_in(config)):
            return False
        plugin = plugins_in(config)[0]
        # Without a supervisor, a standby serves pages too.
        has_page = isinstance(service, ForceScheduler) and plugin.supervision is None
        is_ours = isinstance(service, (Plugin, Ungated))
        return not (has_page or is_ours or service.name in plugin.everywhere)

    def follow(self) -> defer.Deferred[Any]:
        """Starts and stops the services as :attr:`phase` says."""
        config, verb = self._master.config, "starting"
        if self.phase is not _Phase.OPEN:
            self._failures, verb = {}, "stopping"
        services = [*self._all_of(config).values(), *self._named.values()]
        names = dict.fromkeys(one.name for one in services if self.is_gated(config, one))
        changing = [spawn(self._follow(name), f"{verb} the service {name!r}") for name in names]
        return defer.DeferredList(changing)

    def _is_bot(self, service: Any) -> bool:
        is_service = self.manager is self._master.service_manager
        return is_service and not isinstance(service, ReporterBase)

    def _configured(self, get: Call, new_config: Any) -> dict[str, Any]:
        wanted = ((name, self._wanted(new_config, one)) for name, one in get(new_config).items())
        return {name: one for name, one in wanted if one is not None}

    def _wanted(self, config: Any, service: Any) -> Any:
        """Returns what runs now for a service: itself, a placeholder, or None."""
        if self.phase is _Phase.OPEN or not self.is_gated(config, service):
            return service
        if self.phase is _Phase.DRAINING and ITriggerableScheduler.providedBy(service):
            return service
        if self.phase is _Phase.PAUSED and not self._is_bot(service):
            return service
        is_poller = isinstance(service, ReconfigurablePollingChangeSource)
        return _AbsentPoller(name=service.name) if is_poller else None

    async def _follow(self, name: str) -> None:
        master = self._master
        async with self._changing[name]:
            running = dict.get(self._named, name)
            if isinstance(running, _AbsentPoller):
                if self.phase is _Phase.OPEN:
                    await restart.stop(running)
            elif running is not None and self._wanted(master.config, running) is not running:
                self._named.stopped[name] = running
                await restart.stop(running)
                # A service finds its master through its parent.
                running.parent = self.manager
            configured = self._all_of(master.config).get(name)
            wanted = None if configured is None else self._wanted(master.config, configured)
            if wanted is not None and name not in self._named and self.manager.running:
                await self._start(wanted)

    async def _start(self, service: Any) -> None:
        service.parent = None
        self.starting.add(service.name)
        try:
            await restart.start(service, self.manager)
        except Exception as error:
            self._failures[service.name] = (service, error)
            note_error(error, f"starting the service {service.name!r}")
        else:
            self._named.stopped.pop(service.name, None)
        finally:
            self.starting.discard(service.name)
