"""A stock master's directory, the commands that run it, a worker, and a sender of hooks."""

from __future__ import annotations

import collections
import contextlib
import http.client
import json
import os
import signal
import socket
import subprocess
import sys
import textwrap
import threading
import time
import urllib.parse
import urllib.request
from pathlib import Path

import sqlalchemy as sa

from tests.support.buildbot import overflows
from tests.support.buildbot.masters import BUILDBOT, PYTHON
from tests.support.cluster import wait_until
from tests.support.ports import reserved
from tests.support.scale import HANG, is_timed

from ..shared.farm import WORKER, unpack_release

COMMAND = [sys.executable, str(PYTHON / "data/scripts/holdfast-buildbot")]
SUCCESS, RETRY = 0, 5

CONFIG = """
import os
from buildbot.plugins import schedulers, steps, util, worker

site = BuildmasterConfig = {{'buildbotNetUsageData': None, 'db': {{'db_url': {url!r}}}}}
site['title'] = 'first'
site['buildbotURL'] = 'http://127.0.0.1:{web}/'
site['www'] = {{'port': 'tcp:{web}:interface=127.0.0.1', 'change_hook_dialects': {{'base': True}}}}
site['protocols'] = {{'pb': {{'port': 'tcp:{pb}:interface=127.0.0.1'}}}}
site['workers'] = [worker.Worker('w', 'secret'), worker.Worker('w2', 'secret')]
site['builders'], site['schedulers'] = [], []

def builder(name, workername, *listed, **options):
    factory = util.BuildFactory(listed)
    site['builders'].append(
        util.BuilderConfig(name=name, workernames=[workername], factory=factory, **options))
    site['schedulers'].append(
        schedulers.SingleBranchScheduler(name=name, branch=name, builderNames=[name]))

def until(name):
    file = {path!r} + '/' + name
    script = f'echo $$ >{{file}}.pid; until test -e {{file}}; do sleep 0.1; done'
    return steps.ShellCommand(command=script)

builder('quick', 'w', steps.SetProperty(property='title', value=util.Interpolate('x')))
builder('long', 'w2', until('go'))
"""
"""Its dictionary is not named ``c``. A change on a branch starts the builder of that name."""


class Rig(contextlib.ExitStack):
    """One site. With ``server``, its database is there, and otherwise in SQLite."""

    command_s = 2 * HANG
    """The time limit of each command."""

    def __init__(self, site, path, server=None, config=""):
        super().__init__()
        self.site, self.path, self.directory = site, path, path / "master"
        overflows.watch(self.directory)
        self.ports = self.enter_context(reserved(range(4)))
        self.web, self.pb = self.ports[:2]
        self.env = site.env()
        self.url = "sqlite:///state.sqlite"
        site.master(path.name, "").path.rename(self.directory)
        if server is not None:
            self.url = server.buildbot_url(server.create())
        self.configure(config)
        if server is not None:
            self.buildbot("upgrade-master")
        self.callback(self.kill_all, path)

    def __exit__(self, kind, *more):
        for name in overflows.LOGS if kind else ():
            print(f"--- {name}\n{self.log(name)[-8000:]}")
        return super().__exit__(kind, *more)

    def configure(self, config=""):
        base = CONFIG.format(url=self.url, web=self.web, pb=self.pb, path=str(self.path))
        (self.directory / "master.cfg").write_text(base + textwrap.dedent(config))

    def run(self, *arguments, code=0):
        """Runs ``holdfast-buildbot``, and returns all that it has printed."""
        return self._run([*COMMAND, *arguments, str(self.directory)], code)

    def buildbot(self, *arguments, code=0):
        """Runs ``buildbot``."""
        return self._run([*BUILDBOT, *arguments, str(self.directory)], code)

    def start_stock(self):
        self.buildbot("start", "--start_timeout", str(HANG))

    def start_workers(self, *names):
        for name in names:
            (self.path / name).mkdir(exist_ok=True)
            command = [sys.executable, "-c", WORKER, name, str(self.pb), str(self.path / name)]
            self.spawn(command)

    def spawn(self, command):
        """Runs a program as long as the rig."""
        process = self.enter_context(subprocess.Popen(command, start_new_session=True))
        self.callback(os.killpg, process.pid, signal.SIGKILL)

    def use_release(self, version):
        """Makes the commands use a release's package, until the returned folder is deleted."""
        unpack_release(version, folder := self.path / "released")
        self.env["PYTHONPATH"] = f"{folder}:{self.env['PYTHONPATH']}"
        return folder

    def start_in_foreground(self, command, **options):
        """Returns the process when its site is healthy. ``output`` gets what it prints."""
        (self.directory / ".holdfast/control").unlink(missing_ok=True)
        with (self.path / "output").open("wb") as output:
            options = {"env": self.env, "stdout": output, "cwd": self.path, **options}
            process = self.enter_context(subprocess.Popen(command, **options))
        self.callback(process.kill)

        def answers():
            assert process.poll() is None, (self.path / "output").read_text()
            with contextlib.suppress(FileNotFoundError, ConnectionRefusedError):
                return self.status()

        wait_until(answers, "the supervisor starts")
        self.wait_healthy()
        return process

    def status(self):
        """Asks the supervisor as the command does, which would take a tenth of a second."""
        folder = os.open(self.directory / ".holdfast", os.O_RDONLY)
        with socket.socket(socket.AF_UNIX) as end, end.makefile() as answer:
            try:
                end.connect(f"/proc/self/fd/{folder}/control")
            finally:
                os.close(folder)
            end.sendall(b'{"command": "status"}\n')
            return json.loads(answer.readline())["result"]

    def pids(self, role):
        return [one["pid"] for one in self.status()["masters"] if one["role"] == role]

    def active(self, but=None):
        """Waits for an active master other than ``but``, and returns its pid."""
        return wait_until(lambda: set(self.pids("active")) - {but}, self.status).pop()

    def wait_healthy(self):
        """Waits for an active master, a standby, and nothing else."""

        def is_healthy():
            status = self.status()
            is_quiet = len(status["masters"]) == 2 and status["restart"] is None
            return status["verdict"] == "healthy" and is_quiet

        wait_until(is_healthy, self.status)

    def wait_warning(self, text):
        wait_until(lambda: text in str(self.status()["warnings"]), self.status)

    def hook(self, branch="quick", revision="r"):
        body = urllib.parse.urlencode(
            {"branch": branch, "revision": revision, "author": "a", "comments": "c"}
        )
        self.get("change_hook/base", body.encode())

    def get(self, path, body=None):
        with urllib.request.urlopen(f"http://127.0.0.1:{self.web}/{path}", body, HANG) as answer:
            return answer.read().decode()

    def title(self):
        return json.loads(self.get("config"))["title"]

    def query(self, statement):
        url = self.url.replace("sqlite:///", f"sqlite:///{self.directory}/")
        # A master that is frozen while it closes its connection keeps even readers out.
        patience = {"timeout": HANG} if url.startswith("sqlite") else {}
        # Only Buildbot knows this option.
        url = sa.make_url(url).difference_update_query(["storage_engine"])
        engine = sa.create_engine(url, poolclass=sa.NullPool, connect_args=patience)
        deadline = time.monotonic() + HANG
        while True:
            try:
                with engine.connect() as conn:
                    return [tuple(row) for row in conn.execute(sa.text(statement))]
            except sa.exc.OperationalError as error:
                # For some locks, SQLite waits only 10 s or not at all, whatever the timeout is.
                is_locked = str(error.orig) in ("locking protocol", "database is locked")
                if not is_locked or time.monotonic() > deadline:
                    raise
                time.sleep(0.05)

    def results(self, builder):
        """The results of a builder's builds, in order. None for one that runs."""
        join = f"builds b JOIN builders r ON r.id = b.builderid AND r.name = '{builder}'"
        return [one for (one,) in self.query(f"SELECT results FROM {join} ORDER BY b.id")]

    def wait_results(self, builder, wanted):
        wait_until(lambda: self.results(builder) == wanted, lambda: str(self.results(builder)))

    def begin_long_build(self, branch="long", name="go"):
        """Returns the pid of its command, which runs until the file of that name exists."""
        told = self.path / f"{name}.pid"
        for file in (told, self.path / name):
            file.unlink(missing_ok=True)
        self.hook(branch)
        return int(wait_until(lambda: told.exists() and told.read_text(), "the command runs"))

    def buildsets(self):
        """The number of buildsets of each revision that a test has named."""
        join = "changes c JOIN buildset_sourcestamps s ON s.sourcestampid = c.sourcestampid"
        found = self.query(f"SELECT revision FROM {join} WHERE revision <> 'r'")
        return collections.Counter(one for (one,) in found)

    def assert_scheduled_once(self, revisions, *, is_built=True):
        """Waits until each of these changes has a buildset. No change has two."""

        def missing():
            return set(revisions) - set(self.buildsets())

        wait_until(lambda: not missing(), lambda: f"of {len(revisions)}, {missing()} are scheduled")
        waiting = "SELECT id FROM buildrequests WHERE complete = 0"
        wait_until(lambda: not (is_built and self.query(waiting)), "all requests are built")
        assert set(self.buildsets().values()) == {1}

    def log(self, name="twistd.log"):
        file = self.directory / name
        return file.read_text() if file.exists() else ""

    def processes(self, below=None):
        """The pids of all that runs in a directory, by default the master's."""
        found = []
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                if (process / "cwd").resolve(strict=True).is_relative_to(below or self.directory):
                    found.append(int(process.name))
        return found

    def listening(self, of=None):
        """The TCP addresses of some processes; by default of the site's, apart from the node."""
        if of is None:
            of = set(self.processes())
            if (self.directory / ".holdfast/control").exists():
                of.discard(self.status()["node"]["pid"])
        listed = subprocess.run(["ss", "-ltnpH"], capture_output=True, text=True, check=True).stdout
        mine = (line for line in listed.splitlines() if any(f"pid={pid}," in line for pid in of))
        return sorted(line.split()[3] for line in mine)

    def kill_all(self, below=None):
        """As a power cut: no process sees the end of another."""
        for number in (signal.SIGSTOP, signal.SIGKILL):
            for pid in self.processes(below):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, number)
        self.wait_gone()

    def wait_gone(self):
        wait_until(lambda: not self.processes(), lambda: f"processes are left: {self.processes()}")

    def _run(self, command, code):
        done = subprocess.run(
            command, env=self.env, capture_output=True, text=True, timeout=self.command_s, cwd="/"
        )
        assert code in (done.returncode, None), done.stdout + done.stderr
        return done.stdout + done.stderr


class Hooks(threading.Thread):
    """Sends a hook a second during a ``with`` statement, without waiting for the answers.

    On SQLite and a busy disk, stock Buildbot needs seconds for each change. So unless the run is
    timed, the sender pauses while ``BACKLOG_MAX`` changes wait for the scheduler.
    """

    BACKLOG_MAX = 4

    def __init__(self, rig, period=1.0, branch="quick"):
        super().__init__()
        self._rig, self._period, self._branch = rig, period, branch
        self._over = threading.Event()
        self.accepted, self.failed, self.seconds = [], [], []
        self.sent = 0
        self._error = None

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self._over.set()
        self.join()
        if self._error:
            raise self._error

    def run(self):
        try:
            self._keep_sending()
        except Exception as error:
            self._error = error

    def _keep_sending(self):
        senders = []
        while not (senders and self._over.wait(self._period)):
            if self._is_ahead():
                continue
            senders.append(threading.Thread(target=self._send, args=[os.urandom(8).hex()]))
            senders[-1].start()
            self.sent += 1
        for sender in senders:
            sender.join()

    def wait_for_next(self):
        count = len(self.accepted)
        wait_until(
            lambda: len(self.accepted) > count or self._error,
            lambda: f"no hook passes: {self.failed}",
        )

    def _is_ahead(self):
        if is_timed() or self._branch != "quick":
            return False
        scheduled = set(self.accepted) & set(self._rig.buildsets())
        return self.sent - len(self.failed) - len(scheduled) >= self.BACKLOG_MAX

    def _send(self, revision):
        began = time.monotonic()
        try:
            self._rig.hook(self._branch, revision)
        except (OSError, http.client.HTTPException) as error:
            self.failed.append(getattr(error, "reason", error))
        else:
            self.accepted.append(revision)
            self.seconds.append(time.monotonic() - began)


def is_running(pid):
    """A zombie has no working directory."""
    return Path(f"/proc/{pid}/cwd").exists()
