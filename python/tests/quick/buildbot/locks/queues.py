"""The cluster's lock queues, below the real ``LockCluster``."""

from __future__ import annotations

import os
from fractions import Fraction
from types import SimpleNamespace

from twisted.internet import defer, task

from holdfast.buildbot.locks.calls import LockCluster
from holdfast.errors import Refused
from holdfast.locks import Request


class Place:
    """A place in a queue, and then the grant."""

    is_live = is_fresh = True

    def __init__(self, queues, request):
        self._queues, self.request, self._must_stop = queues, request, defer.Deferred()
        self.requester = SimpleNamespace(label=request.label, pid=os.getpid())
        self.granted = defer.Deferred(lambda _: self.free())

    def reason_to_stop(self):
        return None if self.is_live else "it has expired"

    def when_must_stop(self):
        self._must_stop = defer.Deferred()
        return self._must_stop

    def expire(self):
        self.free()
        self._must_stop.callback(self.reason_to_stop())

    def free(self):
        self.is_live = self.is_fresh = False
        self._queues.clock.callLater(0, self._queues.grant)


class Queues:
    """All calls fail while ``error`` is set."""

    def __init__(self, clock):
        self.clock, self.places, self.error = clock, [], None

    def of(self, name):
        return [one for one in self.places if one.request.name == name and one.is_live]

    def labels(self, name):
        return [one.requester.label.partition(", master")[0] for one in self.of(name)]

    def rival(self, name, label="rival", **units):
        return self.join(Request(name, label=label, **units))

    def join(self, request):
        if request.capacity and self.capacity(request.name) not in (None, request.capacity):
            raise Refused("OTHER_SLOTS", "the lock has another capacity")
        self.places.insert(0 if request.first else len(self.places), place := Place(self, request))
        self.clock.callLater(0, self.grant)
        return place

    def capacity(self, name):
        return next(filter(None, (one.request.capacity for one in self.of(name))), None)

    def grant(self):
        for name in sorted({one.request.name for one in self.places}):
            used = 0
            for one in sorted(self.of(name), key=lambda x: not x.granted.called):
                used += Fraction(one.request.weight or 1, one.request.capacity or 1)
                if used <= 1 and not one.granted.called:
                    one.granted.callback(one)


class Cluster(LockCluster):
    master_name = "a"

    def __init__(self, queues, settings):
        self._queues, self._settings = queues, settings

    def end(self):
        return defer.succeed(None)

    async def relabel(self, grant, label):
        await self._send()
        grant.requester.label = label

    async def _get(self, name):
        await self._send()
        holders = [one for one in self._queues.of(name) if one.granted.called]
        lock = SimpleNamespace(holders=holders, capacity=self._queues.capacity(name))
        return lock if holders else None

    async def _hold(self, request):
        await self._send()
        return await self._queues.join(request).granted

    async def _send(self):
        await task.deferLater(self._queues.clock, 0.001)
        if self._queues.error:
            raise self._queues.error
