"""A real master with the plug-in, without workers and ports. The test plays all other masters."""

from __future__ import annotations

import copy
import functools
import json

import sqlalchemy as sa
from buildbot.config.master import MasterConfig
from buildbot.db.model import Model
from buildbot.master import BuildMaster
from buildbot.util.service import MasterService
from twisted.internet import defer

from holdfast._engine import task
from holdfast.buildbot import Holdfast
from holdfast.buildbot.core.stored import MARKS_CLASS
from holdfast.buildbot.core.watchdog import Watchdog
from holdfast.instance import Instance
from tests.support.scale import HANG, NEVER

from ..edges import confine, result_of
from .services import SOURCE, Poller
from .surroundings import Network, Pool, Reactor

ME, RIVAL = "me", "rival"


class Master(BuildMaster):
    """Starts and stops in Buildbot's order, but installs no signal handlers."""

    def __init__(self, basedir, reactor):
        super().__init__(str(basedir), reactor=reactor)
        self.name = ME
        self.services = [self.change_svc, self.scheduler_manager, self.mq, self.service_manager]

    async def open(self):
        await self.mq.setup()
        self.masterid = await self.db.masters.findMasterId(self.name)
        await MasterService.startService(self)

    async def configure(self, config):
        async with self.initLock:
            self.config = config
            for manager in (self.service_manager, self.change_svc, self.scheduler_manager):
                await manager.reconfigServiceWithBuildbotConfig(config)

    async def stop(self):
        async with self.initLock:
            self.botmaster.shuttingDown = True
            await MasterService.stopService(self)


class World:
    """Each action returns when the master is idle again."""

    def __init__(self, cluster, client, basedir, log, monkeypatch):
        self.client, self.log, self._cluster = client, log, cluster
        self.reactor = Reactor()
        self.settle, self.wait = self.reactor.settle, self.reactor.wait
        self.network = Network(self.reactor, client, monkeypatch)
        confine(monkeypatch, self.reactor)
        # Its thread measures real time.
        monkeypatch.setattr(Watchdog, "start", lambda _self: None)
        self.master, self.others = Master(basedir, self.reactor), []
        self.database = Pool(self.master)
        self.stock_state = self.master.db.state
        self.result(self.master.open())

    def another(self, name):
        """Returns this world as a further master with its own database sees it."""
        other = copy.copy(self)
        other.master, other.others = Master(self.master.basedir, self.reactor), []
        other.master.name = name
        other.database, other.stock_state = Pool(other.master), other.master.db.state
        self.result(other.master.open())
        self.others.append(other)
        return other

    def close(self):
        for other in self.others:
            other.close()
        self.network.mend()
        self.database.mend()
        self.settle()
        if self.master.running:
            self.result(self.master.stop())

    def begin(self, work):
        """Returns a list, which gets the outcome of the work."""
        outcome = []
        defer.ensureDeferred(work).addBoth(outcome.append)
        self.settle()
        return outcome

    def result(self, work):
        return result_of(work, lambda _: self.settle())

    def configuring(self, *sources, schedulers=(), has_plugin=True, **settings):
        config = MasterConfig()
        config.change_sources = list(sources)
        config.schedulers = {one.name: one for one in schedulers}
        if has_plugin:
            settings.update(namespace=self.client.namespace, credential=self._cluster.credential)
            settings.setdefault("share", [SOURCE, "other", "mine"])
            plugin = Holdfast(self._cluster.endpoints, lease=NEVER, **settings)
            config.services = {plugin.name: plugin}
        return self.master.configure(config)

    def configure(self, *sources, **options):
        self.result(self.configuring(*sources, **options))

    def start(self, source=None, **options):
        """Configures one change source, which the other methods refer to."""
        self.source = source or Poller()
        self.configure(self.source, **options)
        return self.source

    def poll(self, *steps):
        """Lets the change source take the steps; returns a list that gets their outcomes."""
        outcomes = self.source.plan(*steps)
        self.source.force()
        self.settle()
        return outcomes

    def stop_cleanly(self):
        """As ``buildbot stop --clean`` while a build runs."""
        self.master.botmaster.shuttingDown = True

    def lose_claim(self):
        """Ends the newest claim. As after a freeze, the reactor hears of it in a later turn."""
        task.start(self.network.claims[-1].release()).result(HANG)

    def take_claim_away(self):
        """Frees the change source as an operator does. The master learns of it from a refusal."""
        self.client.changesources.set_master(self._source_id, None)

    def rival_claims(self):
        """Another master claims the change source, or queues for it."""
        self.client.changesources.await_claim(self._rival.id, self._source_id)

    def rival_stops(self):
        self.client.masters.close_lease(self._rival.id)

    @property
    def owner(self):
        claimant = self.client.changesources.get(self._source_id).claimant
        return claimant and claimant.master_name

    @property
    def changes(self):
        return self.column(Model.changes.c.revision)

    @property
    def marks(self):
        return sorted(self.stored(SOURCE, MARKS_CLASS).values())

    @property
    def seen(self):
        """The progress of the change source, from which its next owner would go on."""
        return self.stored(SOURCE, type(self.source).__name__).get("seen")

    @property
    def everything(self):
        """All names and values in the cluster, as one text."""
        state = self.client.state
        found = [(one, state.list_state(one.id)) for one in state.list_objects()]
        return str([found, self.client.changesources.list_changesources()])

    def stored(self, name, class_name):
        found = self.client.state.find_object_id(name, class_name)
        items = self.client.state.list_state(found) if found else ()
        return {item.name: json.loads(item.value) for item in items}

    def column(self, column):
        with self.database.engine.connect() as conn:
            return list(conn.scalars(sa.select(column).order_by(column)))

    def execute(self, statement):
        with self.database.engine.begin() as conn:
            conn.execute(statement)

    def neighbour(self, masterid=7, *, active=1, age=0):
        """Writes the heartbeat of another master into this master's database."""
        name, at = f"neighbour{masterid}", int(self.reactor.seconds()) - age
        row = {"id": masterid, "name": name, "name_hash": name, "active": active, "last_active": at}
        self.execute(Model.masters.insert().prefix_with("OR REPLACE").values(row))

    @functools.cached_property
    def _source_id(self):
        return self.client.changesources.find_id(SOURCE)

    @functools.cached_property
    def _rival(self):
        return self.client.masters.open_lease(RIVAL, Instance.random(), NEVER)
