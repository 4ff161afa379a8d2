"""A cluster in memory, which answers on the masters' simulated clocks."""

from __future__ import annotations

import itertools
from collections import defaultdict
from types import SimpleNamespace

from twisted.internet import defer, task

from holdfast._engine.context import Context
from holdfast._wire import calls
from holdfast.buildbot.core.cluster import Cluster
from holdfast.buildbot.core.stored import MARKS_CLASS
from holdfast.changesources import Fence
from holdfast.errors import HoldfastError, LimitReached, OtherCluster, StaleFence
from holdfast.state import State

LATENCY_S = 0.001


class Node:
    """The values, and a queue of claims for each change source. The first claim owns it."""

    def __init__(self):
        self.id, self.quota = "first", 1 << 30
        self.revisions = itertools.count(1)
        self.names, self.watchers = [None], []
        self.values, self.queues = defaultdict(dict), defaultdict(list)

    def id_of(self, name):
        if name not in self.names:
            self.names.append(name)
        return self.names.index(name)

    def size(self):
        return sum(len(x["value"]) for one in self.values.values() for x in one.values())

    def remove(self, is_gone):
        """Removes claims without telling their holders, and grants the next ones."""
        for source, queue in list(self.queues.items()):
            queue[:] = [one for one in queue if not is_gone(one)]
            if queue and queue[0].fence is None:
                queue[0].grant(Fence(source, next(self.revisions)))

    def answer(self, call, request):
        """Returns the fields of the response."""
        if call is calls.GET_OBJECT_ID:
            prefix = "marks of " if request.class_name == MARKS_CLASS else ""
            return {"object_id": self.id_of(prefix + request.name)}
        if call is calls.LIST_CHANGE_SOURCES:
            return {}
        values = self.values[self.names[request.object_id]]
        if call is calls.LIST_STATE:
            return {"items": [{"name": key, **values[key]} for key in sorted(values)]}
        if call is calls.GET_STATE:
            return {"found": request.name in values, **values.get(request.name, {})}
        owners = [queue[0].fence.to_wire() for queue in self.queues.values() if queue]
        if request.HasField("fence") and request.fence not in owners:
            raise StaleFence("STALE_FENCE", "the claim has ended")
        if call is calls.DELETE_STATE:
            return {"deleted": bool(values.pop(request.name, None))}
        if request.name not in values and self.size() + len(request.value) > self.quota:
            raise LimitReached("QUOTA", "the quota is used up")
        revision = next(self.revisions)
        values[request.name] = {"value": request.value, "mod_revision": revision}
        for watcher in self.watchers:
            watcher(request.object_id, request.name)
        return {"written" if call is calls.SET_STATE else "created": True, "mod_revision": revision}


class Held:
    """A lease, or a claim under one."""

    fence = failure = None

    def __init__(self, link, lease):
        self.link, self.lease, self.is_live = link, lease, True
        self.context = link.client.context.of(link.node.id)
        self.granted, self.ended = defer.Deferred(lambda _: self.give_up()), defer.Deferred()
        link.held.append(self)

    def grant(self, fence):
        self.fence = fence
        self.link.later(lambda: self.granted.called or self.granted.callback(self))

    def give_up(self):
        self.is_live = False
        self.link.node.remove(lambda one: one is self)
        self.link.later(lambda: self.ended.called or self.ended.callback(None))


class Link(Cluster):
    """One master's connection. It also takes the place of the client's engine."""

    deadline = 5.0

    def __init__(self, node, reactor, name):
        self.node, self.reactor, self.runtime = node, reactor, self
        self.master_name = self._me = name
        self.client = SimpleNamespace(context=Context(self), engine=self, namespace="")
        self._state = State(self.client.context)
        self.idle = None
        self.is_cut, self.gets_notices = False, True
        self.held, self.calls = [], []
        self.faults = {}
        """By call and object, as in ``SetState journal``: an error, or a Deferred to wait for."""

    def later(self, function, *args):
        return task.deferLater(self.reactor, LATENCY_S, function, *args)

    def cut(self):
        """Ends the lease on both sides. All calls fail while ``is_cut``."""
        self.is_cut = True
        self.close_lease(None)

    def expire(self):
        """Ends the claims only in the cluster."""
        self.node.remove(lambda one: one.link is self)

    def read(self, call, request, deadline, cluster):  # noqa: ARG002
        return self.later(self._call, call, request, cluster)

    write = read

    async def open_lease(self):
        await self.later(self._check)
        return Held(self, SimpleNamespace(id=len(self.held)))

    def close_lease(self, _lease):
        for one in self.held:
            one.give_up()
        return defer.succeed(0)

    def find_source_id(self, name):
        return self.later(self.node.id_of, name)

    def hold_claim(self, lease, source_id, _queued):
        claim = Held(self, lease)
        self.node.queues[source_id].append(claim)
        self.node.remove(lambda one: not one.lease.is_live)
        return claim.granted

    def release(self, held):
        return defer.execute(held.give_up)

    def lost(self, held):
        return held.ended

    def follow_values(self, object_id, seen):
        values = self.node.values[self.node.names[object_id]]

        def tell(changed, key):
            if changed == object_id and self.gets_notices:
                self.later(seen, key, *values[key].values())

        self.node.watchers.append(tell)
        for key in values:
            tell(object_id, key)
        return defer.Deferred()

    async def tell(self, why):
        self.idle = why

    def close(self):
        pass

    def _deferred(self, operation):
        return defer.ensureDeferred(operation)

    def _check(self):
        if self.is_cut:
            raise HoldfastError("no node answers")

    @defer.inlineCallbacks
    def _call(self, call, request, cluster):
        name = f"{call.name} {self.node.names[getattr(request, 'object_id', 0)]}"
        self.calls.append(name)
        fault = self.faults.get(name)
        if isinstance(fault, Exception):
            raise fault
        yield fault
        self._check()
        if cluster not in (None, self.node.id):
            raise OtherCluster("OTHER_CLUSTER", "the cluster was replaced")
        answer = self.node.answer(call, request)
        yield self.faults.get(f"answer to {name}")
        return call.response(header={"cluster_id": self.node.id}, **answer)
