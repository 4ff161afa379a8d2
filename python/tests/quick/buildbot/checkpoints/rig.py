"""Whole masters with the real plug-in, on one thread. The test owns their clocks.

Only the edges are stand-ins: the cluster, threads, ports, signals and the end of a process.
"""

# ruff: noqa: N802
from __future__ import annotations

import contextlib
import functools
import json
from types import SimpleNamespace

import buildbot.master
import buildbot.util.twisted
from buildbot.config.master import MasterConfig
from buildbot.data.base import ResourceType
from buildbot.data.connector import DataConnector
from buildbot.db import enginestrategy
from buildbot.db.model import Model
from buildbot.schedulers.forcesched import ForceScheduler
from buildbot.worker.local import LocalWorker
from buildbot.worker.protocols.manager import base as ports
from buildbot.www.change_hook import ChangeHookResource
from buildbot.www.rest import V2RootResource
from twisted.application.internet import StreamServerEndpointService
from twisted.internet import defer, task
from twisted.internet.testing import StringTransport
from twisted.web import resource, server

from holdfast.buildbot import Holdfast
from holdfast.buildbot.connectors import calls
from holdfast.buildbot.separate import layout as separate
from holdfast.buildbot.separate.checkpoints import duties, layout, records
from holdfast.buildbot.separate.checkpoints.journal import Journal

from ..edges import Database, Reactor, Threads, confine
from .node import Link, Node
from .parts import Push, builder, scheduler

SETTLE_S = 1.5
"""Lets all work end that waits for no timer, and the masters store their status."""
GRACE_S = 15
CHECKPOINT = "SetState journal"
"""The call that writes a checkpoint, or permits a step."""
TURNS_MAX = 100_000


class Answer(StringTransport):
    @property
    def code(self):
        """The HTTP status; None while the client waits."""
        return int(self.value().split()[1]) if self.value() else None


class Master:
    """One run of a master. ``config`` has functions that return entries of ``master.cfg``."""

    def __init__(self, site, name, database, plugin, config):
        self.site, self.name, self.plugin, self.config = site, name, plugin, config
        self.steps, self.reports, self.holds, self.running = [], [], set(), {}
        self.exit_code = None
        self.reactor = Reactor(site.clock.seconds())
        self.link = Link(site.node, self.reactor, name)
        own = Database(database)
        self.database, self.engine, self.sql = own.sql, own.engine, own.query
        self.directory = site.directory / name
        self.directory.mkdir(exist_ok=True)
        self.master = buildbot.master.BuildMaster(
            str(self.directory), reactor=self.reactor, config_loader=self
        )
        self.master.rig = self
        self.master.www.assertUserAllowed = lambda *_: defer.succeed(None)
        self.master.www.getUserInfos = lambda _: {"anonymous": True}

    def loadConfig(self):
        config = {
            "workers": [LocalWorker("w")],
            "protocols": {"null": {}},
            "builders": [builder()],
            "schedulers": [scheduler(), ForceScheduler(name="force", builderNames=["job"])],
            "services": [],
            "buildbotNetUsageData": None,
            **{key: make() for key, make in self.config.items()},
        }
        plugin = {"standby": True, "watchdog": 0, "build_grace": GRACE_S, **self.plugin}
        if not plugin["standby"]:
            plugin.setdefault("share", [one.name for one in config.get("change_source", [])])
        config["services"].append(Holdfast("127.0.0.1:1", **plugin))
        return MasterConfig.loadFromDict(config, "master.cfg")

    @property
    def status(self):
        """What ``holdfast status`` reads."""
        return json.loads(self.site.node.values[self.name]["status"]["value"])

    @property
    def role(self):
        return self.status.get("role")

    @property
    def warnings(self):
        return "\n".join(self.status["held"])

    @property
    def changes(self):
        return self.sql("select revision from changes order by changeid")

    @property
    def results(self):
        return self.sql("select results from builds order by id")

    def checkpoint(self):
        """Reads the cluster's last one."""
        return self.site.run(Journal(records.Shelf(self.link.client.context, "journal")).read())[0]

    def hook(self, *revisions, **more):
        changes = [{"revision": one, **more} for one in revisions]
        page = ChangeHookResource(self.master, {"push": {"custom_class": Push}})
        return self._post(page, "change_hook/push", changes)

    def control(self, path, method, **params):
        """Presses a button."""
        page = V2RootResource(self.master)
        page.reconfigResource(self.master.config)
        call = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        return self._post(page, f"api/{path}", call)

    def force(self, revision):
        return self.control("forceschedulers/force", "force", revision=revision)

    def begin(self, step="job"):
        """Starts a build of the revision ``r``, which stays in a step."""
        self.holds.add(step)
        self.hook("r")
        assert step in self.running

    def finish(self, step, results=0):
        self.holds.discard(step)
        self.running.pop(step).callback(results)
        self.site.wait()

    @contextlib.contextmanager
    def delaying(self, call):
        """Holds back the calls of one kind on their way to the cluster."""
        delay = self.link.faults[call] = defer.Deferred()
        before = len(self.link.calls)
        yield
        assert call in self.link.calls[before:]
        del self.link.faults[call]
        delay.callback(None)
        self.site.wait()

    def cut(self):
        self.link.cut()
        self.site.wait()

    def reconnect(self):
        self.link.is_cut = False
        self.site.wait()

    @contextlib.contextmanager
    def stalling(self):
        """Blocks the reactor. The lease goes on."""
        self.reactor.is_stopped = True
        yield
        self.reactor.is_stopped = False

    def kill(self):
        self.reactor.stop()
        self.link.expire()
        self.site.wait()

    def stop(self):
        return self.site.run(self.master.stopService())

    def reconfigure(self, **config):
        self.config.update(config)
        return self.site.run(self.master.doReconfig())

    def restart(self, **plugin):
        self.kill()
        return self.site.start(self.name, self.database, plugin, **self.config)

    def replace(self, name="b", **config):
        """Kills this master, and starts one with an empty database."""
        self.kill()
        return self.site.start(name, **{**self.config, **config})

    def _post(self, page, path, content):
        root, answer, body = resource.Resource(), Answer(), json.dumps(content)
        root.putChild(path.split("/")[0].encode(), page)
        answer.channel = server.Site(root, reactor=self.reactor).buildProtocol(None)
        answer.channel.makeConnection(answer)
        head = f"Content-Type: application/json\r\nContent-Length: {len(body)}"
        answer.channel.dataReceived(f"POST /{path} HTTP/1.1\r\n{head}\r\n\r\n{body}".encode())
        self.site.wait()
        return answer


class Site:
    """The masters around one cluster, and their common log."""

    def __init__(self, directory, log, monkeypatch):
        self.directory, self.log, self.node = directory, log, Node()
        self.clock = Reactor(1_800_000_000)
        self.masters, self.commits, self.ports = [], [], set()
        self.errors = log.failures
        self._replace_edges(monkeypatch)

    def close(self):
        for one in self.masters:
            one.database.close()
            # Otherwise the compiled statements would keep the master alive.
            one.engine.dialect.dispatch.handle_error.for_modify(one.engine.dialect.dispatch).clear()
            vars(one).clear()
        vars(self).clear()
        # So would Buildbot's caches of methods.
        for method in (*vars(ResourceType).values(), *vars(DataConnector).values()):
            if hasattr(method, "cache_clear"):
                method.cache_clear()

    def start(self, name, database=None, plugin=(), **config):
        master = self.create(name, database, plugin, **config)
        self.run(master.master.startService())
        return master

    def create(self, name, database=None, plugin=(), **config):
        self.masters.append(Master(self, name, database, dict(plugin), config))
        return self.masters[-1]

    def pair(self, **config):
        """Starts an active master and its standby."""
        return self.start("a", **config), self.start("b", **config)

    def run(self, work):
        """Returns a list that gets the result or the error of a Deferred."""
        outcome = []
        defer.ensureDeferred(work).addErrback(lambda why: why.value).addCallback(outcome.append)
        self.wait()
        return outcome

    def wait(self, seconds=SETTLE_S):
        end = self.clock.seconds() + seconds
        clocks = [self.clock, *(one.reactor for one in self.masters)]
        for _ in range(TURNS_MAX):
            awake = [one for one in clocks if not one.is_stopped]
            due = min((x.getTime() for one in awake for x in one.calls[:1]), default=end + 1)
            now = max(self.clock.seconds(), min(due, end))
            for one in clocks:
                one.rightNow = now
            if due > end:
                return
            for one in awake:
                one.advance(0)
        raise AssertionError("the masters do not come to rest")

    @contextlib.contextmanager
    def blocking(self, owner, name):
        """Makes the calls of one of Buildbot's methods wait."""
        method, waiting = getattr(owner, name), []

        def call(*args, **kwargs):
            waiting.append(defer.Deferred())
            return waiting[-1].addCallback(lambda _: defer.maybeDeferred(method, *args, **kwargs))

        setattr(owner, name, call)
        yield
        assert waiting
        setattr(owner, name, method)
        for one in waiting:
            one.callback(None)
        self.wait()

    def expect_errors(self, *texts):
        """Accepts tracebacks in the log, which otherwise fail the test."""
        assert self.errors
        self.errors[:] = [x for x in self.errors if not any(t in x.getTraceback() for t in texts)]

    def _listen(self, address, _factory):
        if address in self.ports:
            raise OSError("the address is in use")
        self.ports.add(address)
        return SimpleNamespace(stopListening=lambda: self.ports.remove(address), getHost=object)

    def _replace_edges(self, monkeypatch):
        confine(monkeypatch, self.clock)
        for owner, name, value in (
            (separate, "Cluster", lambda _settings, master: master.rig.link),
            (records, "task", SimpleNamespace(start=defer.ensureDeferred)),
            (records, "deferred_of", defer.ensureDeferred),
            (calls, "deferred_of", defer.ensureDeferred),
            (layout, "threads", SimpleNamespace(deferToThread=defer.execute)),
            (duties, "end_process", _end_process),
            (buildbot.util.twisted, "ThreadPool", Threads),
            (buildbot.util, "asyncSleep", functools.partial(task.deferLater, self.clock)),
            (enginestrategy, "create_engine", lambda *_, **__: self.masters[-1].engine),
            (ports, "strports", strports_with(self._listen)),
            # This check of the schema is slow, and the same for each master.
            (Model, "is_current", lambda _: defer.succeed(True)),
        ):
            monkeypatch.setattr(owner, name, value)


def strports_with(listen):
    """Stands in for Twisted's module. Buildbot 4.3 calls ``listen``, and 4.4 ``service``."""

    def service(address, factory):
        endpoint = SimpleNamespace(listen=functools.partial(defer.execute, listen, address))
        return StreamServerEndpointService(endpoint, factory)

    return SimpleNamespace(listen=listen, service=service)


def _end_process(master, code):
    master.rig.exit_code = code
    master.reactor.stop()
