"""Stand-ins for a master's heartbeat, cluster and supervisor."""

from __future__ import annotations

from twisted.internet import defer

from holdfast.buildbot.polling.poll_requests import PollRequests
from holdfast.buildbot.polling.poll_times import PollTimes
from holdfast.buildbot.shared.database.members import HeldLease, Leases
from holdfast.errors import HoldfastError

from ..edges import nothing
from ..rules import masters


class Heartbeat:
    """Beats when the test moves the clock."""

    def __init__(self, reactor, membership, listener):
        self._reactor, self._membership, self._listener = reactor, membership, listener

    def start(self, _settings):
        self._reactor.beat = self._beat
        self._beat(0)

    def stop(self):
        self._reactor.beat = nothing

    def _beat(self, seconds):
        self._listener.sighted(self._membership.beat(self._listener.lease()), seconds)


class Cluster:
    """``state`` is what the separate layout has left. Each call is listed in ``asked``."""

    def __init__(self):
        self.state, self.asked, self.is_down = {}, [], False
        self.delay = lambda: defer.succeed(None)

    async def source_names(self):
        return set()

    async def other_statuses(self):
        return {}

    async def remove_names(self, is_due, _lists):
        self.is_removed = is_due

    async def read_state(self, _names, _kinds):
        self.asked.append("state")
        await self.delay()
        if self.is_down:
            raise HoldfastError("no node answers")
        return self.state


class Link:
    """Each running master has a lease, and gets each message. Records of polls go nowhere."""

    lease = HeldLease(1, "cluster")
    deliver_held, is_behind = nothing, False

    def __init__(self, master, settings, *_):
        self._master, self._site, self.cluster = master, master.site, master.site.cluster
        self.reactor, self.master_name = master.reactor, master.name
        self.poll_times = PollTimes(self, settings.poll_limit)
        self.poll_requests = PollRequests(self)
        master.mq.impl.bus = self

    def send(self, key, message):
        for other in self._others():
            other.reactor.callLater(0, other.mq.impl.deliver, key, message)

    def find_object_id(self, name, _class_name):
        self.cluster.asked.append(f"polls of {name}")
        return defer.Deferred()

    async def live_leases(self):
        self.cluster.asked.append("leases")
        await self.cluster.delay()
        return Leases("cluster", {one.name: self.lease.id for one in self._others()})

    async def may_move_sources(self):
        return bool((await self.live_leases()).by_name)

    async def describe(self, status):
        self._master.status = status

    async def forget(self, _masterid):
        pass

    async def close(self):
        self.poll_times.stop()

    def _others(self):
        return [one for one in self._site.running if one.running and one is not self._master]


class Supervisor(masters.Supervisor):
    """As the master with this epoch sees it. The epochs ``here-…`` have held its lock."""

    watchdog_s = 0

    def __init__(self, epoch="mine"):
        super().__init__()
        self.epoch = epoch

    def complete(self, settings):
        return settings

    def has_ended(self, epoch):
        assert isinstance(epoch, str)
        return super().has_ended(epoch)

    def has_same_lock(self, epoch):
        return epoch.startswith("here-")

    def is_twin(self, name):
        return name.startswith(self.home)

    async def finish_requests(self):
        pass
