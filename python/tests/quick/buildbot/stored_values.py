"""The cluster's stored values in memory, for the parts that need nothing else of it."""

from __future__ import annotations

from collections import defaultdict
from types import SimpleNamespace

from twisted.internet import defer, task

from holdfast.errors import HoldfastError

LATENCY_S = 0.01


class Values:
    """The id of an object is its name. ``writes`` counts the changes."""

    master_name = "a"

    def __init__(self, clock):
        self.reactor, self.is_down, self.writes, self.lookups = clock, False, 0, 0
        self.objects, self._watchers = defaultdict(dict), defaultdict(list)

    def put(self, name, key, value):
        self.writes += 1
        self.objects[name][key] = SimpleNamespace(value=value, mod_revision=self.writes)
        if value is None:
            del self.objects[name][key]
        for seen in self._watchers[name]:
            self.reactor.callLater(LATENCY_S, seen, key, value, self.writes)

    async def find_object_id(self, name, _class_name):
        await self._send()
        self.lookups += 1
        return name

    async def get_value(self, name, key):
        await self._send()
        return self.objects[name].get(key)

    async def list_keys(self, name):
        return list(self.objects[name])

    async def replace_value(self, name, key, value, revision):
        found = await self.get_value(name, key)
        if written := revision in (None, found.mod_revision if found else 0):
            self.put(name, key, value)
        return SimpleNamespace(written=written)

    async def remove_value(self, name, key):
        self.put(name, key, None)

    def follow_values(self, name, seen):
        self._watchers[name].append(seen)
        return defer.Deferred(lambda _: self._watchers[name].remove(seen))

    def follow_writes(self, name, seen):
        return self.follow_values(name, lambda key, value, _: seen(key, value))

    async def _send(self):
        await task.deferLater(self.reactor, LATENCY_S)
        if self.is_down:
            raise HoldfastError("no node answers")
