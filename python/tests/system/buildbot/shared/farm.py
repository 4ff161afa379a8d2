"""A site with one database: real masters, a real worker for each engine, and their results."""

from __future__ import annotations

import collections
import contextlib
import json
import os
import re
import subprocess
import sys
import time
import urllib.parse
import urllib.request

import sqlalchemy as sa
from buildbot.util.sautils import hash_columns

from tests.support.buildbot.masters import Master
from tests.support.checkout import RELEASES, ROOT
from tests.support.cluster import wait_until
from tests.support.ports import reserved
from tests.support.proxy import Proxy
from tests.support.scale import HANG, is_timed, scale

LEASE = 3.0 if is_timed() else 4.0
GRACE = scale(10.0, 4.0)
SUCCESS, RETRY, CANCELLED = 0, 5, 6

POOL = "BuildmasterConfig['db']['engine_kwargs'] = {'pool_size': 15, 'max_overflow': 0}\n"
"""Keeps all of a master's 15 connections open. By default, ten of them close after each use.

Their server processes would take up to half of a test's CPU time. Timed runs keep the default, and
so do masters whose connections a test breaks with a proxy.
"""

WORKER = """
import sys
from buildbot_worker.bot import Worker
from twisted.internet import reactor
name, port, directory = sys.argv[1:]
worker = Worker("127.0.0.1", int(port), name, "secret", directory, 600, maxdelay=0.3,
                allow_shutdown=None, protocol="pb")
reactor.callWhenRunning(worker.startService)
reactor.run()
"""

BUILDBOTS_RACE = re.compile(r"Traceback.*\n(?:\t .*\n)+\t.*'NoneType' .* 'nextWorker'\n")
"""Buildbot logs this if a request is announced while a starting master configures its builders.

It starts the build when a worker attaches.
"""


def unpack_release(version, directory):
    """Puts the Python package of a release into a new directory."""
    directory.mkdir()
    tree = f"{RELEASES[version]}:python"
    files = subprocess.check_output(["git", "archive", tree, "holdfast"], cwd=ROOT)
    subprocess.run(["tar", "x"], input=files, cwd=directory, check=True)


@contextlib.contextmanager
def released(master, version):
    """The start of a master inside the block loads the plug-in of a release."""
    directory, tac = master.path / "released", master.path / "buildbot.tac"
    unpack_release(version, directory)
    usual = tac.read_text()
    tac.write_text(f"import sys; sys.path.insert(0, {str(directory)!r})\n{usual}")
    yield
    tac.write_text(usual)
    assert is_released(master)


def is_released(master):
    return master.ask("import holdfast; return '/released/' in holdfast.__file__")


class Host(Master):
    """A master with its ports, and with a worker if it is an engine."""

    def __init__(self, farm, name, options):
        super().__init__(farm.site, farm.path / name)
        self.farm, self.name, self.options = farm, name, options
        self.ports = farm.owned.enter_context(reserved([0, 1]))
        self.worker = None
        self._excused = 0
        self.proxy = None
        """The proxy between the master and the database, with the option ``has_proxy``."""
        if options.pop("has_proxy", False):
            self.proxy = farm.owned.enter_context(Proxy(f"127.0.0.1:{farm.server.port}"))
        self.path.mkdir()
        (self.path / "buildbot.tac").write_text((farm.site._template / "buildbot.tac").read_text())
        self.write_config()

    def write_config(self, **changes):
        farm = self.farm
        self.options.update(changes)
        port = self.proxy and int(self.proxy.address.rpartition(":")[2])
        settings = {
            "url": farm.server.buildbot_url(farm.database, port),
            "ports": self.ports,
            "workers": [f"worker-{name}" for name in farm.names],
            "plugin": farm.plugin,
            **self.options,
        }
        pool = "" if is_timed() or self.proxy else POOL
        self.configure(
            f"BuildmasterConfig = configuration(basedir, **{settings!r})\n{pool}",
            base=f"from {farm.PARTS} import configuration\n",
        )

    def reconfigure(self, **changes):
        self.write_config(**changes)
        self.forget_log()
        self.signal(1)
        self.wait_log("seconds)")
        assert "configuration update complete" in self.log()[self._log_from :], self.log()[-3000:]

    def start_released(self, version):
        """Starts the master once with the plug-in of a release."""
        with released(self, version):
            self.farm.start(self)

    def is_released(self):
        return is_released(self)

    def excuse_errors(self):
        """Marks the tracebacks logged so far as expected."""
        self._excused = len(self.log())

    def errors(self):
        """The log, starting at the first unexpected traceback."""
        log = BUILDBOTS_RACE.sub("", self.log()[self._excused :])
        return "".join(log.partition("Traceback")[1:])[:4000]

    @property
    def id(self):
        found = self.farm.sql("SELECT id, name FROM masters ORDER BY id DESC")
        return next(id_ for id_, name in found if name.endswith(str(self.path)))

    def start_worker(self):
        if self.worker is None or self.worker.poll() is not None:
            directory = self.path / "worker"
            directory.mkdir(exist_ok=True)
            arguments = [f"worker-{self.name}", str(self.ports[0]), str(directory)]
            self.worker = subprocess.Popen(
                [sys.executable, "-c", WORKER, *arguments], stdin=subprocess.DEVNULL
            )

    def stop_worker(self):
        if self.worker is not None:
            self.worker.kill()
            self.worker.wait()

    def request(self, path, body=None, headers=None):
        request = urllib.request.Request(f"http://127.0.0.1:{self.ports[1]}/{path}", body)
        for name, value in (headers or {}).items():
            request.add_header(name, value)
        return urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
            request, None, HANG
        )

    def hook(self, revision, project="", branch="main"):
        """Sends a change as a web hook does; returns when the master has accepted it."""
        change = {"revision": revision, "project": project, "branch": branch, "repository": "r"}
        body = urllib.parse.urlencode({**change, "author": "me", "comments": "c"}).encode()
        with self.request("change_hook/base", body) as answer:
            assert answer.read() == b"1 change found"

    def control(self, path, method, **params):
        """Presses a button of the web page."""
        call = json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}).encode()
        with self.request(f"api/v2/{path}", call, {"Content-Type": "application/json"}) as answer:
            return json.load(answer)["result"]


class Farm:
    """Masters on a new database. ``hosts`` are the options of each master, by name."""

    PARTS = "tests.system.buildbot.shared.parts"

    def __init__(self, site, path, server, cluster, **hosts):
        self.site, self.path, self.server, self.cluster = site, path, server, cluster
        self.database = server.create()
        self.namespace = f"farm-{os.getpid()}-{self.database}"
        self.plugin = {"endpoints": cluster.text, "namespace": self.namespace}
        self.plugin.update(lease=LEASE, build_grace=GRACE)
        self.names = list(hosts)
        self.owned = contextlib.ExitStack()
        url = server.url(self.database)
        self._engine = sa.create_engine(url, isolation_level="AUTOCOMMIT", pool_pre_ping=True)
        self.owned.callback(self._engine.dispose)
        self.hosts = [Host(self, name, dict(options)) for name, options in hosts.items()]

    def __enter__(self):
        directory = str(self.hosts[0].path)
        self.server.add_schema(self.database, lambda: self.site.run("upgrade-master", directory))
        return self

    def __exit__(self, *_):
        for host in self.hosts:
            if host.is_running:
                host.kill()
            host.stop_worker()
        for held in self.path.glob("hold-*"):
            held.unlink()
        self.owned.close()

    @contextlib.contextmanager
    def on_a_copy(self, idle, twin):
        """Enters the farm on a copy of the database of ``idle``, a master that does not run.

        The first host gets the id of the master ``twin``.
        """
        with contextlib.ExitStack() as stack:
            stack.push(self)
            self.site.run("copy-db", self.server.buildbot_url(self.database), str(idle.path))
            names = self.column("SELECT name FROM masters")
            [old] = [name for name in names if name.endswith(str(twin.path))]
            new = old.replace(str(twin.path), str(self.hosts[0].path))
            rename = "UPDATE masters SET name = :new, name_hash = :hash WHERE name = :old"
            self.sql(rename, new=new, hash=hash_columns(new), old=old)
            yield self

    def start(self, *hosts):
        """Starts these masters, or all, if stopped. Waits for them and their workers."""
        hosts = hosts or self.hosts
        started = [host.start() for host in hosts if not host.is_running]
        engines = [host for host in hosts if host.options.get("is_engine", True)]
        for host in started:
            host.wait_running()
        for host in engines:
            host.start_worker()
        wanted = {host.id for host in engines}
        connected = "SELECT masterid FROM connected_workers"
        self.wait(lambda: wanted <= set(self.column(connected)), "the workers are connected")

    def wait(self, condition, what, seconds=HANG):
        """Waits for a condition; a failure shows the ends of the logs."""

        def logs():
            return "\n".join(
                [what, *(f"--- {one.name}\n{one.log()[-1500:]}" for one in self.hosts)]
            )

        # Querying in a tight loop would take CPU time from the masters.
        return wait_until(lambda: condition() or time.sleep(0.04), logs, seconds)

    def sql(self, statement, **values):
        with self._engine.connect() as conn:
            result = conn.execute(sa.text(statement), values)
            return [tuple(row) for row in result] if result.returns_rows else []

    def column(self, statement, **values):
        return [row[0] for row in self.sql(statement, **values)]

    @contextlib.contextmanager
    def holding(self, builder):
        """Keeps this builder's builds from finishing inside the block."""
        path = self.path / f"hold-{builder}"
        path.touch()
        try:
            yield
        finally:
            path.unlink()

    def owners(self):
        """The owner's master id for each claimed scheduler or change source."""
        return self.column(
            "SELECT masterid FROM scheduler_masters UNION ALL "
            "SELECT masterid FROM changesource_masters"
        )

    def host_of(self, masterid):
        return next(host for host in self.hosts if host.process and host.id == masterid)

    def owner(self, scheduler="all"):
        """The master that runs a scheduler; waits until there is one."""
        query = (
            "SELECT masterid FROM scheduler_masters JOIN schedulers ON id = schedulerid "
            "WHERE name = :name"
        )
        return self.host_of(self.wait(lambda: self.column(query, name=scheduler), scheduler)[0])

    def scheduled(self, scheduler):
        """The revisions of a scheduler's buildsets, oldest first."""
        return self.column(
            "SELECT revision FROM buildset_properties p "
            "JOIN buildset_sourcestamps b ON b.buildsetid = p.buildsetid "
            "JOIN sourcestamps s ON s.id = b.sourcestampid "
            "WHERE property_name = 'scheduler' AND property_value = :value ORDER BY p.buildsetid",
            value=json.dumps([scheduler, "Scheduler"]),
        )

    def builds(self, revision):
        """Id, builder, master and result of the builds of a revision, oldest first."""
        return self.sql(
            "SELECT b.id, n.name, b.masterid, b.results FROM builds b "
            "JOIN builders n ON n.id = b.builderid "
            "JOIN buildrequests r ON r.id = b.buildrequestid "
            "JOIN buildset_sourcestamps t ON t.buildsetid = r.buildsetid "
            "JOIN sourcestamps s ON s.id = t.sourcestampid "
            "WHERE revision = :revision ORDER BY b.id",
            revision=revision,
        )

    def results(self, revision):
        return [build[3] for build in self.builds(revision)]

    def running(self, revision, builder="main"):
        """Waits until a build's command is running; returns the build's id and its master."""

        def found():
            logs = "SELECT buildid FROM steps JOIN logs ON steps.id = stepid"
            return [
                (id_, self.host_of(masterid))
                for id_, name, masterid, result in self.builds(revision)
                if name == builder and result is None and id_ in self.column(logs)
            ]

        return self.wait(found, f"{builder} of {revision} runs")[0]

    def lines(self, name):
        path = self.path / name
        return [json.loads(line) for line in path.read_text().splitlines()] if path.exists() else []

    def waiting_reports(self):
        return self.column(
            "SELECT value_json FROM object_state JOIN objects ON id = objectid "
            "WHERE class_name = 'holdfast.buildbot.Reports'"
        )

    def settle(self, seconds=HANG):
        """Waits until all buildsets are complete, and all reports are sent."""
        unfinished = "SELECT id FROM buildsets WHERE complete = 0"
        self.wait(lambda: not self.sql(unfinished), "all buildsets are complete", seconds)
        self.wait(lambda: not self.waiting_reports(), "all reports are sent")

    def check(self, repeats=0):
        """Asserts that each request succeeded at most once, and each end was reported once.

        Up to ``repeats`` reports may have been in flight when a master was killed.
        """
        self.settle()
        twice = (
            "SELECT buildrequestid FROM builds WHERE results <> 5 GROUP BY 1 HAVING COUNT(*) > 1"
        )
        assert self.sql(twice) == []
        assert self.sql("SELECT id FROM builds WHERE results IS NULL") == []
        told = collections.Counter(
            (kind, int(id_), result)
            for _, kind, id_, event, result, _ in self.lines("told")
            if event in ("finished", "complete")
        )
        ended = self.sql("SELECT 'builds', id, results FROM builds")
        ended += self.sql("SELECT 'buildsets', id, results FROM buildsets")
        assert set(told) == set(ended)
        assert sum(told.values()) - len(told) <= repeats
        for host in self.hosts:
            assert not host.errors(), host.errors()
