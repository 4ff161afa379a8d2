"""Runs the site's bots and other services only on the active master."""

from __future__ import annotations

import collections
from typing import TYPE_CHECKING, Any

from buildbot.reporters.base import ReporterBase
from twisted.internet import defer

from holdfast.buildbot import adapter
from holdfast.buildbot.core.cluster import Plugin, plugins_in
from holdfast.buildbot.core.loops import spawn, wait_at_most
from holdfast.buildbot.gates import restart

if TYPE_CHECKING:
    from buildbot.master import BuildMaster

    from holdfast.buildbot.adapter.gate import Call
    from holdfast.buildbot.adapter.patches import Patches

START_S = 10.0
STOP_S = 1.0
"""How long a change of the role waits for the services, in seconds. They go on afterwards."""


class _Named(dict[str, Any]):
    """The running services. Steps of draining builds can also look up the stopped ones."""

    def __init__(self) -> None:
        super().__init__()
        self.stopped: dict[str, Any] = {}

    def __missing__(self, name: str) -> Any:
        if name not in self.stopped:
            raise KeyError(
                f"{name}: a master that is not active has only the services of everywhere=[…]"
            )
        return self.stopped[name]

    def get(self, name: str, default: Any = None) -> Any:
        return super().get(name, self.stopped.get(name, default))


class Services:
    """The services of one master. Buildbot must not be reconfiguring them during a call."""

    def __init__(self, master: BuildMaster, patches: Patches) -> None:
        self._master = master
        self._manager = master.service_manager
        self._named = self._manager.namedServices = _Named()
        self._is_open = False
        self._changing: dict[str, defer.DeferredLock] = collections.defaultdict(defer.DeferredLock)
        self._failures: dict[str, tuple[Any, BaseException]] = {}
        self.starting: set[str] = set()
        """The services whose start has not ended."""
        patches.wrap(self._manager, adapter.services.CONFIGURED, self._configured)

    def failures(self) -> dict[str, BaseException]:
        """Returns the errors of the services that should run, and have failed to start."""
        return {
            name: error
            for name, (failed, error) in self._failures.items()
            # A reconfiguration may have removed the service, or started a new one.
            if name in self._master.config.services
            and dict.get(self._named, name, failed) is failed
        }

    async def open(self) -> None:
        """Starts the services."""
        self._is_open = True
        await self._follow_all(self._master.config.services, START_S)

    async def close(self) -> None:
        """Stops the services."""
        self._is_open, self._failures = False, {}
        await self._follow_all({**self._master.config.services, **self._named}, STOP_S)

    def _configured(self, get: Call, config: Any) -> dict[str, Any]:
        held = () if self._is_open else _only_if_active(config, config.services)
        return {name: one for name, one in get(config).items() if name not in held}

    async def _follow_all(self, services: dict[str, Any], seconds: float) -> None:
        verb = "starting" if self._is_open else "stopping"
        names = _only_if_active(self._master.config, services)
        changing = [spawn(self._follow(name), f"{verb} the service {name!r}") for name in names]
        await wait_at_most(self._master.reactor, seconds, defer.DeferredList(changing))

    async def _follow(self, name: str) -> None:
        async with self._changing[name]:
            if self._is_open and name not in self._named:
                await self._start(self._master.config.services[name])
            elif not self._is_open and name in self._named:
                service = self._named.stopped[name] = self._named[name]
                await restart.stop(service)
                # A service finds its master through its parent.
                service.parent = self._manager

    async def _start(self, service: Any) -> None:
        service.parent = None
        self.starting.add(service.name)
        try:
            await restart.start(service, self._manager)
        except Exception as error:
            self._failures[service.name] = (service, error)
            raise
        finally:
            self.starting.discard(service.name)
        self._named.stopped.pop(service.name, None)


def _only_if_active(config: Any, services: dict[str, Any]) -> list[str]:
    """Reporters are exempt, because the database gives each event to one of them."""
    everywhere = plugins_in(config)[0].everywhere
    return [
        name
        for name, one in services.items()
        if name not in everywhere and not isinstance(one, (Plugin, ReporterBase))
    ]
