"""The cluster-side state of a master on a shared database. Replaced when the settings change."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from holdfast.buildbot.core.loops import spawn
from holdfast.buildbot.core.notes import note
from holdfast.buildbot.core.ownership import Ownership
from holdfast.buildbot.core.watchdog import Watchdog
from holdfast.buildbot.polling.poll_requests import PollRequests
from holdfast.buildbot.polling.poll_times import PollTimes
from holdfast.buildbot.shared.database.members import HeldLease, Leases
from holdfast.buildbot.shared.messages.bus import Bus
from holdfast.buildbot.shared.messages.calls import SharedCluster
from holdfast.buildbot.shared.messages.mq import HoldfastMQ
from holdfast.buildbot.shared.messages.senders import Senders, sender_name
from holdfast.errors import HoldfastError

if TYPE_CHECKING:
    from buildbot.master import BuildMaster

    from holdfast.buildbot.core.cluster import ClusterSettings


class _Lease(Ownership):
    """A lease without claims. In this layout, claims are in the database."""

    def __init__(self, cluster: SharedCluster) -> None:
        super().__init__(cluster, self)

    def granted(self, source: str) -> None:
        raise AssertionError(f"{source!r} was never claimed in the cluster")

    lost = granted


class Link:
    """The lease, the messages, and the records for operators. Nothing waits for the cluster.

    Args:
        master: the master.
        settings: the plugin's settings.
        site: identifies the database.
        epoch: this master's epoch.
        senders: knows the other masters of the database.
    """

    def __init__(
        self,
        master: BuildMaster,
        settings: ClusterSettings,
        site: str,
        epoch: str,
        senders: Senders,
    ) -> None:
        self._cluster = SharedCluster(settings, master)
        self._is_embedded = settings.is_embedded
        self._has_standby = settings.standby
        self._lease = _Lease(self._cluster)
        self._watchdog = Watchdog(master.reactor, settings.watchdog, self._lease.abandon_lease)
        self.poll_times = PollTimes(self._cluster, settings.poll_limit)
        self.poll_requests = PollRequests(self._cluster)
        self._queue = master.mq.impl
        self._bus: Bus | None = None
        if isinstance(self._queue, HoldfastMQ):
            me = sender_name(master.masterid, epoch)
            self._bus = Bus(self._cluster, site, me, senders, self._queue.deliver)
            self._queue.bus = self._bus
        self._lease.start()
        self._lease.resume()
        self._watchdog.start()
        self.poll_requests.start()

    async def close(self) -> None:
        """Sends the last messages, and ends the lease."""
        self._watchdog.stop()
        self.poll_times.stop()
        self.poll_requests.stop()
        if self._bus is not None:
            self._queue.bus = None
            await self._bus.stop()
        await self._lease.stop()
        self._cluster.close()

    @property
    def cluster(self) -> SharedCluster:
        """The cluster, for callers that handle its errors."""
        return self._cluster

    @property
    def lease(self) -> HeldLease | None:
        """The master's lease, if it is live."""
        held = self._lease.lease
        return None if held is None else HeldLease(held.lease.id, held.renewer.cluster)

    @property
    def is_hung(self) -> bool:
        """Whether the watchdog considers the reactor hung."""
        return self._watchdog.is_biting

    def suspend(self, why: str) -> None:
        """Ends the lease, so that other masters can take over."""
        note(why)
        spawn(self._lease.suspend(), "ending the lease")
        spawn(self._tell(why), "telling why this master has no lease")

    def resume(self) -> None:
        """Holds a lease again."""
        self._lease.resume()

    async def live_leases(self) -> Leases | None:
        """Returns the leases of the other masters, or None if the cluster does not answer."""
        if self._is_embedded:
            # Only twins have leases there, so the beats alone decide about all others.
            return Leases("embedded", {})
        try:
            leases = await self._cluster.live_leases()
        except HoldfastError:
            # The lease code reports cluster outages.
            return None
        # This master may have taken the ``master_name`` of a dead one.
        if self.lease is not None:
            leases.by_name.pop(self._cluster.master_name, None)
        return leases

    async def may_move_sources(self) -> bool:
        """Whether another live master could run a change source beside this one."""
        leases = None if self._has_standby else await self.live_leases()
        return leases is not None and bool(leases.by_name)

    async def describe(self, status: dict[str, Any]) -> None:
        """Stores this master's description for operators, if it has changed."""
        await self._lease.describe(status)

    def deliver_held(self) -> None:
        """Delivers the messages that have waited for a beat of their senders."""
        if self._bus is not None:
            self._bus.deliver_held()

    async def forget(self, masterid: int) -> None:
        """Deletes the last messages of a departed master."""
        if self._bus is not None:
            await self._bus.forget(str(masterid))

    async def _tell(self, why: str) -> None:
        try:
            await self._cluster.tell(why)
        except HoldfastError as error:
            note(f"the cluster was not told why this master has no lease: {error}")
