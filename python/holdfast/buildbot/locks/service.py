"""The lock-related state of one master.

Locks use a separate client, because builds outlive a reconfiguration that replaces the plugin's
layout. A lock stays with the client that acquired it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from buildbot.util.service import ReconfigurableServiceMixin, SharedService
from twisted.internet import defer

from holdfast.buildbot.core.loops import Loop
from holdfast.buildbot.core.notes import note
from holdfast.buildbot.core.watchdog import Watchdog
from holdfast.buildbot.locks.calls import LockCluster
from holdfast.buildbot.locks.owners import Owners
from holdfast.buildbot.locks.reservations import Reservations
from holdfast.buildbot.service import Holdfast
from holdfast.errors import HoldfastError
from holdfast.twisted import deferred_of

if TYPE_CHECKING:
    from buildbot.master import BuildMaster

    from holdfast.buildbot.core.cluster import ClusterSettings

SWEEP_S = 10.0
"""How often to check that reservations and grants are still needed, in seconds."""
_NAME = "holdfast-locks"


def plugin_of(config: Any) -> Holdfast | None:
    """Returns the plugin of a configuration."""
    return next((one for one in config.services.values() if isinstance(one, Holdfast)), None)


class LockService(ReconfigurableServiceMixin, SharedService):
    """A child of the botmaster, which stops it after the builds."""

    name = _NAME

    def __init__(self, master: BuildMaster) -> None:
        super().__init__()
        self._master = master
        self._settings: ClusterSettings | None = None
        self._clusters: list[LockCluster] = []
        self._watchdog: Watchdog | None = None
        self.reservations = Reservations(master, self._cluster)
        self.owners = Owners(master, self._cluster, self.has_cluster)
        self._sweeping = Loop(master.reactor, "checking the locks", self._sweep, SWEEP_S)
        # A second loop, because it may wait for the database.
        self._reviewing = Loop(
            master.reactor, "checking the reservations", self.reservations.review, SWEEP_S
        )

    @classmethod
    def of(cls, master: BuildMaster) -> LockService:
        """Returns the lock service of a master, which is created if necessary."""
        service: LockService | None = master.botmaster.namedServices.get(_NAME)
        if service is None:
            service = cls(master)
            service.reconfigServiceWithBuildbotConfig(master.config)
            service._sweeping.start()
            service._reviewing.start()
            service.setServiceParent(master.botmaster)
        return service

    @classmethod
    def follow_settings(cls, master: BuildMaster) -> None:
        """Applies settings that have changed without a reconfiguration."""
        if service := master.botmaster.namedServices.get(_NAME):
            service.reconfigServiceWithBuildbotConfig(master.config)

    def has_cluster(self) -> bool:
        """Whether the plugin is or was configured. Running builds may still need locks."""
        return bool(self._clusters)

    def reconfigServiceWithBuildbotConfig(self, new_config: Any) -> None:  # noqa: N802
        """Applies the plugin's settings to all locks that are not held yet."""
        plugin = plugin_of(new_config)
        if plugin is None or plugin.settings() == self._settings:
            return
        settings = plugin.settings()
        self._clusters.append(LockCluster(settings, self._master))
        self._settings = settings
        self._stop_watchdog()
        # A master with a hung reactor loses its lease first, and its builds after the grace period.
        limit = settings.watchdog and settings.watchdog + settings.build_grace
        self._watchdog = Watchdog(self._master.reactor, limit, self._abandon)
        self._watchdog.start()
        self.reservations.close()
        self.owners.queue_again()

    def stopService(self) -> defer.Deferred[None]:  # noqa: N802
        """Leaves all queues, and waits briefly until the cluster has freed the locks."""
        return defer.Deferred.fromCoroutine(self._stop())

    async def _stop(self) -> None:
        self._reviewing.stop()
        await self._sweeping.stop()
        self._stop_watchdog()
        self.reservations.close()
        self.owners.sweep()
        # Builds outlive a clean shutdown that SIGTERM interrupts. Process exit frees their locks.
        if not self.owners.is_any_inside:
            for ending in [cluster.end() for cluster in self._clusters]:
                try:
                    await deferred_of(ending)
                except HoldfastError as error:
                    note(f"stopping without an answer about its locks, which will expire: {error}")
        await super().stopService()

    def _cluster(self) -> LockCluster:
        return self._clusters[-1]

    async def _sweep(self) -> None:
        self.reservations.sweep()
        self.owners.sweep()

    def _abandon(self) -> None:
        for cluster in list(self._clusters):
            cluster.end()

    def _stop_watchdog(self) -> None:
        if self._watchdog is not None:
            self._watchdog.stop()
