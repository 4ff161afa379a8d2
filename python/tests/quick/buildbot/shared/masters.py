"""Real masters with the whole shared layout, but without threads, ports or a cluster.

A test owns the clock. Database calls run whole and one at a time, on SQLite in memory.
"""

from __future__ import annotations

import json
from types import SimpleNamespace

import buildbot.master
from buildbot.changes.base import ChangeSource
from buildbot.config.master import MasterConfig
from buildbot.interfaces import IScheduler
from twisted.internet import defer

from holdfast.buildbot import Holdfast
from holdfast.buildbot.core.loops import SWEEP_S
from holdfast.buildbot.core.outage import Withheld
from holdfast.buildbot.shared import layout
from holdfast.buildbot.shared.database import configured, dialects, feed, members, transactions
from holdfast.buildbot.shared.services import registry, scheduler

from ..edges import Database, Pool, Reactor, confine, nothing, result_of
from .stand_ins import Cluster, Heartbeat, Link

START = 1_800_000_000
"""The time at which each site starts: a full hour."""
RIVAL = 99
"""The id of a master that exists only in the tables of claims."""
STEPS_MAX = 5_000


class Master(buildbot.master.BuildMaster):
    """Has no workers and no web server. ``status`` is what operators read about it."""

    exit_code = status = None

    def __init__(self, site, name):
        loader = SimpleNamespace(loadConfig=lambda: self.next_config)
        super().__init__(
            str(site.path), reactor=Reactor(site.clock.seconds()), config_loader=loader
        )
        self.site, self.name = site, name
        self.reactor.beat = nothing
        managers = (self.change_svc, self.scheduler_manager, self.service_manager)
        self.services = [x for x in self.services if x in (self.botmaster, self.mq, *managers)]
        db = self.db
        db.services, db.setup = [], nothing
        Pool(self, site.database)
        db.configured_db_config = site.result(self.get_db_config(self.config))

    def configure(self, *services, is_stock=False, supervisor=None, **settings):
        """Writes its ``master.cfg``."""
        config = self.next_config = MasterConfig()
        config.mq, config.buildbotNetUsageData = {"type": "holdfast"}, None
        # Buildbot 4.4 also collapses the requests of a builder that the master lacks.
        config.collapseRequests = False
        if not is_stock:
            plugin = config.services["Holdfast"] = Holdfast(database="shared", **settings)
            plugin.supervision = supervisor
        for one in services:
            if isinstance(one, ChangeSource):
                config.change_sources.append(one)
            else:
                (config.schedulers if IScheduler.providedBy(one) else config.services)[one.name] = (
                    one
                )

    def reconfigure(self, *services, **options):
        self.configure(*services, **options)
        return self.site.begin(self.doReconfig())

    def stop(self):
        return self.site.begin(self.stopService())

    def add_change(self, revision, **fields):
        fields = {"author": "ann", "comments": "", "branch": "main", **fields}
        return self.data.updates.addChange(revision=revision, **fields)

    def push(self, *revisions, **fields):
        """Adds changes, as a hook does, and lets the site handle them."""
        for revision in revisions:
            self.site.result(self.add_change(revision, **fields))
        self.site.settle()

    @property
    def claims(self):
        """What the role of a standby steers."""
        return self.service_manager.namedServices["Holdfast"].layout._claims


class Site:
    """``running`` are the masters that get time. Take one out to freeze or kill it."""

    def __init__(self, path, log, monkeypatch):
        self.database, self.path, self.cluster = Database(), path, Cluster()
        self.running, self._masters, self._pauses = [], [], []
        self.failures, self.said, self.take_errors = log.failures, log.count, log.take_errors
        self.clock, self.sql, self.log = Reactor(START), self.database.query, log.lines
        self.database.serve_heartbeats(monkeypatch)
        confine(monkeypatch, self.clock)
        self.sql("INSERT INTO builders (name, name_hash) VALUES ('b', 'b')")
        time = SimpleNamespace(time=self.clock.seconds, monotonic=self.clock.seconds)
        for owner, name, value in [
            *((module, "time", time) for module in (configured, feed, registry, scheduler)),
            (layout, "Link", Link),
            (layout, "Heartbeat", Heartbeat),
            (dialects, "unfit", nothing),
            (members, "end_process", self._exit),
            # Its thread would outlive the test.
            (transactions.Transactions, "hurry", nothing),
        ]:
            monkeypatch.setattr(owner, name, value)

    def close(self):
        """Lets all work in hand end, so that none goes on when it is collected."""
        count = len(self.failures)
        while self._pauses:
            self._pauses.pop().end()
        for _ in range(STEPS_MAX):
            if not any(one.db.pool.run_a_call() for one in self._masters):
                break
        # The fence refuses the work of masters that the test has killed.
        del self.failures[count:]

    def boot(self, *services, name=None, **options):
        """Begins the start of a master."""
        master = Master(self, name or f"host:/srv/{len(self._masters) + 1}")
        master.configure(*services, **options)
        self._masters.append(master)
        self.running.append(master)
        master.startService()
        return master

    def start(self, *services, **options):
        master = self.boot(*services, **options)
        self.settle()
        return master

    def restart(self, master, *services, **options):
        """Kills a master, and starts one under its name."""
        self.running.remove(master)
        return self.start(*services, name=master.name, **options)

    def pause(self):
        self._pauses.append(Pause(self))
        return self._pauses[-1]

    def tick(self, seconds):
        """Moves the clock in one leap. Each master beats once, and its timers fire."""
        self.clock.advance(seconds)
        for master in self.running:
            master.reactor.beat(seconds)
            master.reactor.advance(self.clock.seconds() - master.reactor.seconds())

    def wait(self, *leaps):
        for seconds in leaps or [SWEEP_S]:
            self.tick(seconds)
            self.settle()

    def until(self, is_met):
        """Runs database calls until a condition holds. No time passes."""
        for _ in range(STEPS_MAX):
            if is_met():
                return
            assert self._step() or is_met(), "it waits for something other than the database"
        raise AssertionError("the masters never come to rest")

    def settle(self):
        assert any(not self._step() for _ in range(STEPS_MAX)), "the masters never come to rest"

    def begin(self, work):
        """Runs work as far as it goes now. Returns a list that gets its result."""
        results = []
        defer.ensureDeferred(work).addCallbacks(results.append, self.failures.append)
        self.settle()
        return results

    def result(self, work):
        return result_of(work, self.until)

    def statements(self, text, during):
        """Returns the statements with a text that run during a call."""
        seen = []
        self.database.sql.set_trace_callback(seen.append)
        try:
            during()
        finally:
            self.database.sql.set_trace_callback(None)
        return [one for one in seen if text in one]

    def state(self, name):
        """Returns the stored values of an object, such as a scheduler or the ``ledgers``."""
        query = "SELECT s.name, value_json FROM object_state s JOIN objects o ON objectid = id"
        return {key: json.loads(text) for key, text in self.sql(f"{query} WHERE o.name = ?", name)}

    def changes(self):
        return self.sql("SELECT revision FROM changes ORDER BY changeid")

    def built(self):
        """Returns the revision of each buildset."""
        tables = "buildset_sourcestamps JOIN sourcestamps s ON s.id = sourcestampid"
        return self.sql(f"SELECT revision FROM {tables} ORDER BY buildsetid")

    def owners(self):
        query = "SELECT masterid FROM {}_masters".format
        return self.sql(query("scheduler")) + self.sql(query("changesource"))

    def give_claims_to_rival(self):
        """No master notices this before its next write or sweep."""
        for kind in ("scheduler", "changesource"):
            self.sql(f"UPDATE {kind}_masters SET masterid = ?", RIVAL)

    def free_claims(self):
        for kind in ("scheduler", "changesource"):
            self.sql(f"DELETE FROM {kind}_masters")

    def _step(self):
        clocks = [self.clock, *(one.reactor for one in self.running)]
        due = [x for x in clocks if any(call.getTime() <= x.seconds() for call in x.calls)]
        for clock in due:
            clock.advance(0)
        return bool(due) or sum(one.db.pool.run_a_call() for one in self.running) > 0

    def _exit(self, master, code):
        master.exit_code = code
        self.running = [one for one in self.running if one is not master]
        raise Withheld("the process has ended")


class Pause:
    """Holds up the code that awaits a call of it, until it ends."""

    def __init__(self, site):
        self._site, self._is_over, self.waiting = site, False, []

    def __call__(self, *_):
        if self._is_over:
            return defer.succeed(None)
        self.waiting.append(defer.Deferred())
        return self.waiting[-1]

    def let_one_pass(self):
        self.waiting.pop(0).callback(None)
        self._site.settle()

    def end(self):
        self._is_over = True
        while self.waiting:
            self.let_one_pass()
