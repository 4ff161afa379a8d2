"""Real masters that are never started, each with a real ``Role`` and fence, on SQLite in memory.

A test owns the clock. Database calls run whole, in an order that a seed decides.
"""

# ruff: noqa: N802
from __future__ import annotations

import random
from types import SimpleNamespace

from buildbot.config.master import MasterConfig
from buildbot.master import BuildMaster
from twisted.internet import defer

from holdfast.buildbot import Holdfast
from holdfast.buildbot.adapter.patches import Patches
from holdfast.buildbot.core.cluster import ClusterSettings
from holdfast.buildbot.shared.database import members
from holdfast.buildbot.shared.database.feed import Feed
from holdfast.buildbot.shared.database.ids import Ceilings
from holdfast.buildbot.shared.database.leftovers import Remains
from holdfast.buildbot.shared.database.role import RoleRows
from holdfast.buildbot.shared.database.rows import Rows
from holdfast.buildbot.shared.database.transactions import Transactions
from holdfast.buildbot.shared.failover.peers import Peers
from holdfast.buildbot.shared.messages.mq import HoldfastMQ
from holdfast.buildbot.shared.services.claims import Claims
from holdfast.buildbot.shared.services.holder import Holder
from holdfast.buildbot.shared.standby import configuration, role
from holdfast.buildbot.shared.standby.renames import Renames

from ..edges import Database, Pool, Reactor, confine, result_of

TICK_S = 0.25


class Exited(Exception):
    """The master's process would have ended."""


class IdlePlugin(Holdfast):
    async def start_layout(self, master):
        pass

    def canReconfigWithSibling(self, _sibling):
        return True


class Supervisor:
    home = "host:/srv/master"

    def __init__(self):
        self.ended = set()

    def has_ended(self, epoch):
        return epoch in self.ended

    def has_same_lock(self, _epoch):
        return False

    def follow(self, standing):
        self.standing = standing


class Master(BuildMaster):
    """Only its services are configured. ``builds`` are its running builds."""

    def __init__(self, world, masterid, supervisor):
        loader = SimpleNamespace(loadConfig=lambda: self.next_config)
        super().__init__(str(world.path), reactor=Reactor(), config_loader=loader)
        self.world, self.masterid, self.running = world, masterid, True
        self.before_services = self.after_services = None
        """What a reconfiguration waits for."""
        self.builds = []
        self.botmaster.builders["b"] = SimpleNamespace(building=self.builds, config=None)
        queue = self.mq.impl = HoldfastMQ()
        self.mq.produce, self.mq.startConsuming = queue.produce, queue.startConsuming
        db = self.db
        Pool(self, world.database)
        db.configured_db_config = SimpleNamespace(db_url="", engine_kwargs={})
        self.rows, fences, prints, roles, claims, tops, ledgers = (Rows(db, -n) for n in range(7))
        remains, ceilings = Remains(db, prints, roles), Ceilings(db, tops)
        self.membership = me = members.Membership(self, masterid, self.rows, fences, remains.bury)
        me.configure(ClusterSettings(standby=True, supervision=supervisor))
        with db.pool.engine.begin() as conn:
            me.join(conn)
        db.pool.do = Transactions(db.pool, me, ceilings).do
        self.feed = Feed(self, ledgers, ceilings)
        self.peers = Peers(has_standby=True, supervision=supervisor)
        self.claims = Claims(self, claims)
        self.role_rows = RoleRows(db, roles, self.rows, masterid, me.epoch)
        renames = Renames(self, SimpleNamespace(by_master=world.configured), self.claims, ledgers)
        self.role = role.Role(
            self, me, self.peers, self.claims, self.role_rows, remains, renames, supervisor
        )

    def open(self, services):
        """Does the rest of a start."""
        self.config = config_of(services)
        self.service_manager.startService(), self.change_svc.startService()
        hold = lambda source: Holder(self, source, self.claims.sources)  # noqa: E731
        self.claims.adopt(Patches(), self.change_svc, hold)
        self.world.result(self.reconfigServiceWithBuildbotConfig(self.config))
        self.masterHeartbeatService.parent = self
        self.role.loop.start()

    @defer.inlineCallbacks
    def reconfigServiceWithBuildbotConfig(self, new_config):
        yield self.before_services
        yield self.service_manager.reconfigServiceWithBuildbotConfig(new_config)
        yield self.after_services and self.after_services()

    @property
    def state(self):
        return self.role.status()["role"]

    def begin_reconfiguration(self, *services):
        self.next_config = config_of(services)
        return self.doReconfig()

    def begin_stop(self):
        """As the layout does at SIGTERM."""
        defer.ensureDeferred(self.claims.hand_over(self.peers.is_alone))
        defer.ensureDeferred(self.role.stop())

    def begin_build(self):
        build = SimpleNamespace(buildid=1, number=None, executedSteps=[], currentStep=None)
        build.workerforbuilder = SimpleNamespace(worker=None)
        build.finished, build.locks, build._locks_to_acquire = False, [], []
        build._acquiringLock, build._is_substantiating = None, False
        self.builds.append(build)

    def write(self, function, *arguments):
        return self.world.result(self.db.pool.do_with_transaction(function, *arguments))

    def sighting_of(self, other):
        return next(x for x in self.membership.beat(None) if x.member.masterid == other.masterid)

    def end_epoch_of(self, other):
        assert self.write(self.membership.inherit, self.sighting_of(other))


def config_of(services):
    config = MasterConfig()
    config.services = {one.name: one for one in (IdlePlugin(), *services)}
    return config


class World:
    """``running`` are the masters that get time. Take one out to freeze or kill it."""

    def __init__(self, path, monkeypatch):
        self.path, self.chance, self.running, self._count = path, random.Random(0), [], 0
        self.clock = Reactor()
        self.configured = {}
        """Stands in for the registry's rows."""
        self.checks = [self._has_one_active_at_most]
        self.database = Database()
        self.database.serve_heartbeats(monkeypatch)
        self.sql = self.database.query
        confine(monkeypatch, self.clock)
        monkeypatch.setattr(members, "end_process", self._exit)
        monkeypatch.setattr(role, "time", SimpleNamespace(monotonic=self.clock.seconds))
        monkeypatch.setattr(configuration, "threads", SimpleNamespace(deferToThread=defer.execute))

    def join(self, masterid=None, supervisor=None):
        """Adds a master that is not configured yet."""
        self._count += 1
        self.running.append(Master(self, masterid or self._count, supervisor))
        return self.running[-1]

    def start(self, *services, **options):
        master = self.join(**options)
        master.open(services)
        self.wait(1)
        return master

    def wait(self, seconds=2):
        """A call may stay in its queue while other masters go on."""
        for _ in range(round(seconds / TICK_S)):
            self.clock.advance(TICK_S)
            for master in self.running:
                if self.clock.seconds() % 0.5 == 0:
                    master.peers.sighted(master.membership.beat(None), 0.5)
                master.reactor.advance(TICK_S)
            while self._run_a_call() and self.chance.random() < 0.9:
                pass

    def result(self, work):
        return result_of(work, self._until)

    def _until(self, is_met):
        while not is_met() and self._run_a_call():
            pass

    def _run_a_call(self):
        queues = [one.db.pool.calls for one in self.running if one.db.pool.calls]
        if queues:
            self.chance.choice(queues).pop(0).callback(None)
        for check in self.checks:
            check()
        return bool(queues)

    def _has_one_active_at_most(self):
        assert sum(one.state == "active" for one in self.running) <= 1

    def _exit(self, master, code):
        self.running.remove(master)
        raise Exited(code)
