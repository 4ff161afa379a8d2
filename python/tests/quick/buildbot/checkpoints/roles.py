"""Stand-ins around the real ``Role``: one claim, one head, and duties that only count."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace

from twisted.internet import defer

from holdfast.buildbot.separate.checkpoints import notices
from holdfast.buildbot.separate.checkpoints.role import Look, Role, State
from holdfast.buildbot.separate.checkpoints.succession import Membership, Own, continued, founded


class Cluster:
    """Also the board."""

    def __init__(self):
        self.id, self.now, self.fence, self.head, self.damage = "first", 0.0, 0, None, None
        self.queue, self.notices, self.puts, self.running = [], {}, [], []

    def get(self, key):
        return self.notices.get(key, {})

    async def put(self, key, **notice):
        self.notices[key] = notice
        self.puts.append(key)

    def start(self, name, before=None, *, is_ending=False, **own):
        own = replace(before.own if before else Own(name, Membership(), "schema", 0), **own)
        self.running.append(Master(self, own, is_ending))
        self.wait()
        return self.running[-1]

    def wait(self, seconds=3):
        for _ in range(round(2 * seconds)):
            self.now += 0.5
            for one in self.running:
                assert defer.ensureDeferred(one.role.round()).result is None
        return [one.own.name for one in self.running if one.role.state is State.ACTIVE]

    def cut(self, *masters):
        for one in masters:
            one.lease = None
        self.queue = [one for one in self.queue if one.master.lease]

    def kill(self, master):
        self.cut(master)
        self.running.remove(master)

    def reconnect(self, *masters):
        self.cut(*masters)
        for one in masters:
            one.lease = object()


class Tenure:
    def __init__(self, cluster, head):
        self.cluster, self.head = cluster, head

    @property
    def has_claim(self):
        return bool(self.cluster.queue) and self.cluster.queue[0] is self.claim

    async def checkpoint(self):
        if self.has_claim:
            self.cluster.head = self.head

    async def finish(self, **marks):
        self.head = replace(self.head, is_final=True, **marks)
        await self.checkpoint()

    def end(self):
        self.claim = None


class Master:
    """The duties and the ownership of a role."""

    is_ready = True
    is_idle = is_open = False
    error = keeps_work = None

    def __init__(self, cluster, own, is_ending):
        self.cluster, self.own, self.lease, self.files = cluster, own, object(), set()
        self.adoptions = self.ends = self.looks = self.joins = self.starts = 0
        self.role = Role(self, self, cluster, lambda: cluster.now, is_ending=is_ending)

    def claim_of(self, _source):
        return next((one for one in self.cluster.queue[:1] if one.master is self), None)

    async def claim(self, _source, _seconds):
        if all(one.master is not self for one in self.cluster.queue):
            self.cluster.queue.append(SimpleNamespace(master=self))

    async def withdraw(self, _source):
        self.cluster.queue = [one for one in self.cluster.queue if one.master is not self]

    def preferred(self, default):
        return default

    def digest(self, _head):
        return "same"

    def has_file(self, name):
        return name in self.files

    def remove_files(self):
        found, self.files = self.files, set()
        return found

    def how(self, name):
        return f"touch {name}"

    async def look(self, _lease):
        self.looks += 1
        return Look(self.cluster.id, self.own, None, {}, self.cluster.head, self.cluster.damage)

    async def join(self, head, _look):
        self.joins += 1
        self.own = replace(self.own, membership=Membership(head.site, master=self.own.name))

    async def adopt(self, look, claim):
        self.adoptions += 1
        await self.serve(None)
        head = continued(look.head, self.own) if look.head else founded(self.own)
        await self.join(head, look)
        self.own = replace(self.own, top=max(self.own.top, head.floor) + 1)
        tenure = Tenure(self.cluster, replace(head, top=self.own.top))
        await self.resume(tenure, look, claim)
        return tenure

    async def resume(self, tenure, look, claim):
        self.cluster.fence, self.cluster.damage = self.cluster.fence + 1, None
        tenure.claim = claim
        tenure.head = replace(tenure.head, cluster=look.cluster, fence=self.cluster.fence)
        await tenure.checkpoint()
        await self.cluster.put(notices.ACTIVE, fence=self.cluster.fence)

    async def serve(self, _tenure):
        if self.error:
            raise self.error

    async def start(self):
        self.starts += 1

    def open(self):
        self.is_open = True

    def close(self):
        self.is_open = False

    pause = close

    async def end(self, _tenure, _why):
        assert not self.claim_of(None)
        self.ends += 1

    async def turn_off(self, tenure):
        await tenure.finish(is_off=True)

    async def leave(self, *, keeps_work):
        self.keeps_work = keeps_work
        self.own = replace(self.own, membership=Membership(former=self.own.membership.site))
