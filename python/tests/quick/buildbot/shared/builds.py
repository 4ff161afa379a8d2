"""Builds with real steps, properties and rows. Their commands and their workers are stand-ins."""

# ruff: noqa: N802
from __future__ import annotations

import posixpath
from types import SimpleNamespace
from typing import Any

from buildbot.config import BuilderConfig
from buildbot.process.factory import BuildFactory
from buildbot.process.properties import Properties
from buildbot.process.results import RETRY, SUCCESS
from buildbot.steps.shell import ShellCommand
from buildbot.worker.protocols import pb
from twisted.internet import defer

from holdfast.buildbot.shared.database.rows import Rows
from holdfast.buildbot.shared.retries.progress import Progress
from holdfast.buildbot.shared.retries.records import Records

from ..edges import nothing
from .masters import Site
from .services import sources


def step(name: str, command: Any = "make", kind: type = ShellCommand, **options: Any) -> Any:
    return kind(name=name, command=command, **options)


class Connection(pb.Connection):
    def __init__(self) -> None:
        """Connects to nothing."""

    def notifyOnDisconnect(self, _callback: Any) -> Any:
        return SimpleNamespace(unsubscribe=nothing)


class Worker:
    """``inodes`` and ``names`` describe its directories, and ``files`` its process."""

    worker_basedir, max_builds = "/w", None

    def __init__(self, name: str, workerid: int) -> None:
        self.name, self.workerid, self.conn = name, workerid, Connection()
        self.locks, self.access, self.workerforbuilders = [], [], {}
        self.inodes = {".": 1, "build": 2}
        self.names = {".": ["build"], "build": ["a.o"]}
        self.files = {"/proc/sys/kernel/random/boot_id": "boot"}
        self.start(at=1)

    def start(self, at: int) -> None:
        self.files["/proc/self/stat"] = f"7 (a worker) {'0 ' * 19}{at}"


class Command:
    """In place of ``RemoteCommand``."""

    worker: Worker

    def __init__(self, name: str, arguments: dict[str, Any]) -> None:
        self._name, self._arguments, self.updates = name, arguments, {}

    def run(self, *_: Any) -> defer.Deferred[None]:
        worker, given = self.worker, self._arguments
        if self._name == "stat" and given["file"] in worker.inodes:
            self.updates["stat"] = [[0, worker.inodes[given["file"]], *[0] * 8]]
        elif self._name == "listdir" and given["dir"] in worker.names:
            self.updates["files"] = [worker.names[given["dir"]]]
        elif self._name == "uploadFile" and given["workersrc"] in worker.files:
            given["writer"].remote_write(worker.files[given["workersrc"]])
            self.updates["rc"] = [0]
        return defer.succeed(None)

    def didFail(self) -> bool:
        return not self.updates


class Builds:
    """A master with the builders ``b`` and ``other``, and the workers ``w`` and ``v``."""

    def __init__(self, site: Site) -> None:
        self.site, self.master = site, site.start()
        self.updates = self.master.data.updates
        rows = site.result(Rows.named(self.master, "progress"))
        self.records = Records(self.master.db.model, rows)
        self.w, self.v = (Worker(x, site.result(self.updates.findWorkerId(x))) for x in "wv")
        self.master.workers.workers.update(w=self.w, v=self.v)
        site.sql("INSERT INTO builders (name, name_hash) VALUES ('other', 'other')")
        self.b, self.other = self.master.config.builders = [
            BuilderConfig(name=name, workernames=["w", "v"], factory=BuildFactory())
            for name in ("b", "other")
        ]
        self.steps = [step("one"), step("two"), step("three")]
        self.definition, self.repeatable, self.locks = {"the factory": "old"}, [], []

    def request(self, builderid: int = 1, *, is_awaited: bool = False, **more: Any) -> int:
        more.update(sourcestamps=sources("a"), builderids=[builderid])
        return self.site.result(self.updates.addBuildset(is_awaited, **more))[1][builderid]

    def start(self, request: int | None = None, worker: Worker | None = None) -> Build:
        return Build(self, request or self.request(), worker or self.w)


class Build:
    """Calls its ``Progress`` at the points at which a real build does."""

    path_module = posixpath

    def __init__(self, builds: Builds, request: int, worker: Worker) -> None:
        self._builds, self._result, self._updates = builds, builds.site.result, builds.updates
        self.master, self.conn, self.request = builds.master, worker.conn, request
        [builderid] = builds.site.sql("SELECT builderid FROM buildrequests WHERE id = ?", request)
        config = self.master.config.builders[builderid - 1]
        self.builder = SimpleNamespace(name=config.name, config=config)
        self.requests = [SimpleNamespace(id=request)]
        self.workerforbuilder = SimpleNamespace(worker=worker)
        added = self._updates.addBuild(builderid, request, worker.workerid)
        self.buildid, self.number = self._result(added)
        self.properties = Properties(buildnumber=self.number, builddir="/w/b", owner="ann")
        self.render, self.getProperty = self.properties.render, self.properties.getProperty
        self.getProperties, self.setUniqueStepName = self.properties.getProperties, str
        self.env, self.workdir, self.sources, self.text = {"OLD": "1"}, "build", [], []
        self.stopped, self.stopped_reason, self.terminate = False, None, False
        self.results, self._locks_to_acquire, self.executedSteps = SUCCESS, builds.locks, []
        self.steps = [one.get_step_factory().buildStep() for one in builds.steps]
        for one in self.steps:
            one.setBuild(self)
        # An attribute that appears after this point counts as the work of a step.
        self._progress = None
        self._progress = Progress(self, builds.records, builds.definition, builds.repeatable)
        self._result(self._progress.begin())

    @property
    def notice(self) -> str:
        """What its page says about the last try."""
        return self.shown[0]

    @property
    def shown(self) -> list[str]:
        query = "SELECT state_string FROM steps WHERE buildid = ? ORDER BY id"
        return self._builds.site.sql(query, self.buildid)

    def run_step(self, results: int = SUCCESS, *, is_recorded: bool = True) -> Build:
        self.executedSteps.append(one := self.steps.pop(0))
        self._result(one.addStep())
        self._result(self._updates.startStep(one.stepid, locks_acquired=True))
        one.results = results
        self._result(self._updates.finishStep(one.stepid, results, False))
        if is_recorded:
            self._result(self._progress.advance())
            self._result(self._progress.settle())
        return self

    def lose_worker(self) -> Build:
        self.conn = None
        return self.run_step(RETRY)

    def stopBuild(self, reason: str) -> defer.Deferred[None]:
        assert not self.stopped, "a second stop interrupts the steps with alwaysRun"
        self.stopped, self.stopped_reason = True, reason
        return defer.succeed(None)

    def finish(self, results: int = RETRY) -> Build:
        self._result(self.master.db.builds.finishBuild(self.buildid, results))
        return self

    def retry(self, worker: Worker | None = None) -> Build:
        return self._builds.start(self.finish().request, worker)
