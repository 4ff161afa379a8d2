"""Real Buildbot masters on a real cluster: their directories, processes, signals and results."""

from __future__ import annotations

import contextlib
import importlib.metadata
import json
import os
import shutil
import signal
import sqlite3
import subprocess
import sys
import textwrap
import time
from pathlib import Path

from tests.support.cluster import wait_until
from tests.support.scale import HANG, lasting, scale

from . import overflows
from .forking import Parents, state_of
from .probe import ANSWER, REQUEST
from .stamped import STAMPS

PYTHON = Path(__file__).parents[3]
BUILDBOT = [sys.executable, "-c", "from buildbot.scripts.runner import run; run()"]

LEASE = lasting(scale(3.0, 1.5))
"""The lease of masters that are killed, in seconds."""

CONFIG = """
from buildbot.plugins import changes, schedulers, util, worker
from tests.support.buildbot.probe import Probe
from tests.support.buildbot.stamped import StampedGitPoller, StampedPoller

c = BuildmasterConfig = {}
c['workers'] = [worker.Worker('w', 'secret')]
c['protocols'] = {'pb': {'port': 'tcp:0:interface=127.0.0.1'}}
c['builders'] = [
    util.BuilderConfig(name='b', workernames=['w'], factory=util.BuildFactory())
]
c['schedulers'] = [schedulers.AnyBranchScheduler(name='s', builderNames=['b'])]
c['buildbotNetUsageData'] = None
c['change_source'] = []
c['services'] = [Probe()]
"""
IDLE_SOURCE = """
c['change_source'].append(StampedPoller(name='idle', pollInterval=1, pollAtLaunch=True))
"""
"""A line of ``master.cfg`` for tests that only check who polls. A git poll takes 0.1 s of CPU."""


def now():
    """Reads the clock used for the stamps, in seconds."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


class Repository:
    """A git repository with a history of one file."""

    def __init__(self, path):
        self.path = path
        self.revisions = []
        self._git("init", "-q", "--bare", "-b", "main", str(path), cwd="/")
        self.commit(1)

    def commit(self, count=1):
        """Adds commits; returns their revisions, oldest first."""
        stream = []
        parent = self.revisions[-1] if self.revisions else None
        first = len(self.revisions)
        for nth in range(first, first + count):
            text = f"commit {nth}"
            stream.append(
                f"commit refs/heads/main\nmark :{nth + 1}\n"
                f"committer Test <test@example.org> {1700000000 + nth} +0000\n"
                f"data {len(text)}\n{text}\n"
                + (f"from {parent}\n" if parent and nth == first else "")
                + f"M 100644 inline file\ndata {len(text)}\n{text}\n"
            )
        self._git("fast-import", "--quiet", input="\n".join(stream), cwd=self.path)
        listed = self._git("rev-list", "--reverse", "refs/heads/main", cwd=self.path)
        added = listed.split()[first:]
        self.revisions += added
        return added

    def commit_to(self, branch):
        """Adds a commit to another branch than ``main``, from which it starts; returns it."""
        ref = f"refs/heads/{branch}"
        parent = self._git("for-each-ref", "--format=%(objectname)", ref, cwd=self.path) or "main"
        who = ["-c", "user.name=Test", "-c", "user.email=test@example.org"]
        made = ["commit-tree", "-p", parent.strip(), "-m", branch, "main^{tree}"]
        revision = self._git(*who, *made, cwd=self.path).strip()
        self._git("update-ref", ref, revision, cwd=self.path)
        return revision

    @staticmethod
    def _git(*args, cwd, **kwargs):
        return subprocess.run(
            ["git", *args], cwd=cwd, check=True, capture_output=True, text=True, **kwargs
        ).stdout


class Site:
    """A directory for masters, in which the package appears to be installed."""

    def __init__(self, path):
        self.path = path
        self._template = path / "template"
        self._installed = path / "installed"
        self._parents = None
        self._install()
        self.run("create-master", "-r", str(self._template))

    def run(self, *arguments):
        """Runs a ``buildbot`` command, which must succeed."""
        if self._can_fork():
            code, output = self._parents.run(list(arguments))
        else:
            options = {"env": self.env(), "capture_output": True, "text": True, "timeout": HANG}
            done = subprocess.run([*BUILDBOT, *arguments], **options)
            code, output = done.returncode, done.stdout + done.stderr
        assert code == 0, output

    def env(self):
        """Environment of Buildbot's programs."""
        env = {k: v for k, v in os.environ.items() if not k.startswith("HOLDFAST_")}
        env["PYTHONPATH"] = os.pathsep.join(
            [str(PYTHON), str(self._installed), env.get("PYTHONPATH", "")]
        )
        return env

    @contextlib.contextmanager
    def forking(self):
        """Inside the block, Buildbot runs in forks, unless a test changes what they inherit."""
        self._parents = Parents(self.env())
        try:
            yield
        finally:
            self._parents.close()
            self._parents = None

    def launch(self, path):
        """Starts the master in a directory; returns its process."""
        if self._can_fork():
            return self._parents.fork(path)
        quiet = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.DEVNULL)
        return subprocess.Popen(
            [*BUILDBOT, "start", "--nodaemon", str(path)], env=self.env(), **quiet
        )

    def master(self, name, config, base=CONFIG):
        """A new master, not started."""
        path = self.path / name
        shutil.copytree(self._template, path)
        master = Master(self, path)
        master.configure(config, base)
        return master

    def _can_fork(self):
        return self._parents is not None and self._parents.can_serve(self.env())

    def _install(self):
        """Writes a wheel's metadata, so that ``util.Holdfast`` is found as it is for users."""
        with contextlib.suppress(importlib.metadata.PackageNotFoundError):
            importlib.metadata.distribution("holdfast-cluster")
            return
        metadata = self._installed / "holdfast_cluster-0.dist-info"
        metadata.mkdir(parents=True)
        (metadata / "METADATA").write_text(
            "Metadata-Version: 2.1\nName: holdfast-cluster\nVersion: 0\n"
        )
        (metadata / "entry_points.txt").write_text(entry_points())


def entry_points():
    """The entry points of the package, in the format of a wheel."""
    lines = []
    is_wanted = False
    for line in (PYTHON / "pyproject.toml").read_text().splitlines():
        if line.startswith("["):
            is_wanted = line.startswith("[project.entry-points.")
            if is_wanted:
                lines.append("[" + line.split('"')[1] + "]")
        elif is_wanted and "=" in line:
            lines.append(line.replace('"', ""))
    return "\n".join(lines) + "\n"


class Master:
    """One Buildbot master: its directory, and its process if it is running."""

    def __init__(self, site, path):
        self.site = site
        self.path = path
        self.process = None
        overflows.watch(path)

    @property
    def is_running(self):
        """Whether its process has started and not ended."""
        return self.process is not None and self.process.poll() is None

    def configure(self, config, base=CONFIG):
        """Writes ``master.cfg``."""
        (self.path / "master.cfg").write_text(base + textwrap.dedent(config))

    def start(self):
        """Starts it; see :meth:`wait_running`."""
        assert not self.is_running
        self._log_from = len(self.log())
        self.process = self.site.launch(self.path)
        return self

    def wait_running(self):
        """Waits until the master has started. It counts as hung only if its log stops growing."""
        running, seen = "BuildMaster is running", None

        def news():
            log = self.log()[self._log_from :]
            return log != seen or self.process.poll() is not None

        while running not in (seen or "") and self.process.poll() is None:
            wait_until(news, lambda: f"the start of {self.path} hangs: {self.log()[-6000:]}")
            seen = self.log()[self._log_from :]
        self.wait_log(running)
        return self

    def wait_log(self, text, within=HANG):
        """Waits for a text in the log since the last start."""
        wait_until(
            lambda: text in self.log()[self._log_from :] or self.process.poll() is not None,
            lambda: f"no {text!r} in {self.path}: {self.log()[self._log_from :][-6000:]}",
            within,
        )
        assert text in self.log()[self._log_from :], f"{self.path} has ended: {self.log()[-6000:]}"

    def forget_log(self):
        """Makes :meth:`wait_log` ignore everything logged so far."""
        self._log_from = len(self.log())

    def log(self):
        """Its whole log, across all runs."""
        path = self.path / "twistd.log"
        return path.read_text(errors="replace") if path.exists() else ""

    def signal(self, number):
        """Sends its process a signal; returns the time."""
        self.process.send_signal(number)
        return now()

    def freeze_between_polls(self):
        """Makes it stop itself (SIGSTOP) while its only change source is active and idle.

        An interrupted poll would make the change source step down. Returns the time.
        """
        self.ask(
            """
            import os, signal
            from twisted.internet import reactor

            [source] = master.change_svc

            def freeze():
                if source.active and not source.doPoll._currently_executing:
                    os.kill(os.getpid(), signal.SIGSTOP)
                else:
                    reactor.callLater(0.01, freeze)

            reactor.callLater(0, freeze)
            """
        )
        wait_until(self.is_halted, "it polls on")
        return now()

    def is_halted(self):
        """Whether its process is stopped (SIGSTOP), or has ended and was not waited for."""
        return state_of(self.process.pid) in "TZ"

    def kill(self):
        """Kills the master; returns the time."""
        at = self.signal(signal.SIGKILL)
        self.process.wait()
        return at

    def stop(self, within=HANG):
        """Stops the master cleanly, if it is running."""
        self.begin_to_stop()
        self.wait_stopped(within)

    def begin_to_stop(self):
        """Asks the master to stop cleanly, if it is running; see :meth:`wait_stopped`."""
        if self.is_running:
            self.signal(signal.SIGCONT)
            self.signal(signal.SIGTERM)

    def wait_stopped(self, within=HANG):
        """Waits until the master has exited. If it does not, kills it and fails."""
        if self.process is None:
            return
        try:
            self.process.wait(within)
        except subprocess.TimeoutExpired:
            self.kill()
            raise

    def stamps(self, what="begin", source=None):
        """The times at which it began (or ended) polls, oldest first."""
        return [
            stamp["at"]
            for stamp in self._stamped()
            if stamp["what"] == what and source in (None, stamp["source"])
        ]

    def first_polls(self):
        """The time of the first poll of each change source, by name."""
        first = {}
        for stamp in self._stamped():
            first.setdefault(stamp["source"], stamp["at"])
        return first

    def is_polling(self):
        """Whether its latest poll is unfinished. A killed master's poll never finishes."""
        return self.stamps("end")[-1:] < self.stamps()[-1:]

    def polls_since(self, at):
        """The start times of its polls after a given time."""
        return [stamp for stamp in self.stamps() if stamp > at]

    def ask(self, body, within=HANG):
        """Runs a coroutine body in the master, with ``master`` defined; returns its result.

        An exception is returned as ``(name of the exception, traceback)``.
        """
        answer = self.path / ANSWER
        answer.unlink(missing_ok=True)
        request = self.path / REQUEST
        request.with_suffix(".new").write_text(textwrap.dedent(body))
        request.with_suffix(".new").rename(request)
        wait_until(answer.exists, lambda: f"no answer: {self.path}: {self.log()[-4000:]}", within)
        found = json.loads(answer.read_text())
        return found["returned"] if "returned" in found else (found["raised"], found["text"])

    def changes(self):
        """The revisions of the changes in its database, in the order they were added."""
        return [row[0] for row in self.sql("SELECT revision FROM changes ORDER BY changeid")]

    def sql(self, query, *values):
        """Reads rows from its SQLite database."""
        uri = f"file:{self.path / 'state.sqlite'}?mode=ro"
        with contextlib.closing(sqlite3.connect(uri, HANG, uri=True)) as database:
            return database.execute(query, values).fetchall()

    def _stamped(self):
        path = self.path / STAMPS
        if not path.exists():
            return []
        return [json.loads(line) for line in path.read_text().splitlines()]


def git_source(repository, **kwargs):
    """A line of ``master.cfg``: a GitPoller, called ``git``, that polls every second."""
    settings = {"name": "git", "branches": ["main"], "pollInterval": 1, "pollAtLaunch": True}
    settings.update(kwargs)
    return (
        f"c['change_source'].append(StampedGitPoller({str(repository.path)!r}, **{settings!r}))\n"
    )


def reconfigure(master, config, base=CONFIG):
    """Reconfigures a running master, and waits until it has applied the configuration."""
    master.configure(config, base)
    master.forget_log()
    master.signal(signal.SIGHUP)
    master.wait_log("configuration update complete")


def holdfast(cluster, namespace, share=("git",), **kwargs):
    """A line of ``master.cfg``: the plug-in. ``share=None`` is for release 0.13.0."""
    settings = {"namespace": namespace, "lease": LEASE, **kwargs}
    if share is not None:
        settings["share"] = list(share)
    return f"c['services'].append(util.Holdfast({cluster.text!r}, **{settings!r}))\n"


class Pair:
    """Two masters that share their change sources."""

    def __init__(self, first, second):
        self.masters = (first, second)

    def start(self):
        """Starts any stopped master, and waits until both are running."""
        started = [master.start() for master in self.masters if not master.is_running]
        for master in started:
            master.wait_running()
        return self

    def stop(self):
        """Stops both, and fails if one does not exit."""
        for master in self.masters:
            master.begin_to_stop()
        for master in self.masters:
            master.wait_stopped()

    def owner(self):
        """Returns the master that polled last, and the other one."""
        first, second = self.masters
        is_first = max(first.stamps(), default=0.0) > max(second.stamps(), default=0.0)
        return (first, second) if is_first else (second, first)

    def wait_poll(self, at, within=HANG, master=None):
        """Waits until a master (or the given one) polls after a given time; returns the time."""
        polled = [master] if master is not None else self.masters
        return min(
            wait_until(
                lambda: [stamp for one in polled for stamp in one.polls_since(at)],
                lambda: "\n".join(f"no poll: {one.path}: {one.log()[-4000:]}" for one in polled),
                within,
            )
        )

    def turns(self):
        """The indexes of the masters that polled, in order, with one entry per turn as owner."""
        polls = sorted(
            (stamp, nth) for nth, one in enumerate(self.masters) for stamp in one.stamps()
        )
        return [who for n, (_, who) in enumerate(polls) if n == 0 or polls[n - 1][1] != who]
