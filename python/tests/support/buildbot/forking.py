"""Runs ``buildbot`` as a fork of a *parent*: a process that has already imported Buildbot.

The imports are most of a start. A parent never imports Holdfast, so each master loads the plugin
as a user's master does, also that of a release.

Forks share their parent's hash seed, which could hide a dependence on the order of sets. So there
are several parents: two running masters have different ones, and so have two runs of one master.
"""

from __future__ import annotations

import functools
import gc
import importlib
import json
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path
from typing import NoReturn

from tests.support.scale import HANG

PARENTS = 3
_IMPORTED = (
    "buildbot.scripts.runner",
    "buildbot.scripts.start",
    "buildbot.master",
    "buildbot.plugins",
    "buildbot.changes.gerritchangesource",
    "buildbot.changes.gitpoller",
    "buildbot.changes.svnpoller",
    "buildbot.process.factory",
    "buildbot.reporters.irc",
    "buildbot.schedulers.basic",
    "buildbot.schedulers.forcesched",
    "buildbot.schedulers.timed",
    "buildbot.steps.shell",
    "buildbot.steps.transfer",
    "buildbot.worker.docker",
    "buildbot.worker.kubernetes",
    "buildbot_worker.bot",
    "buildbot_www",
    "google.protobuf.internal.builder",
    "psycopg2.extras",
    "sqlalchemy.dialects.postgresql.psycopg2",
    "twisted.scripts.twistd",
)


class Parents:
    """The parents for one environment. Each starts when it is first needed."""

    def __init__(self, env: dict[str, str]) -> None:
        self._inheritance = _inheritance(env)
        self._parents = [_Parent(env) for _ in range(PARENTS)]
        self._latest: dict[Path, Fork] = {}

    def can_serve(self, env: dict[str, str]) -> bool:
        """Whether a fork would inherit the same as a child of this thread."""
        return _inheritance(env) == self._inheritance

    def fork(self, path: Path) -> Fork:
        """Starts the master in a directory."""
        last = self._latest.get(path)
        busy = [one.parent for one in list(self._latest.values()) if one.poll() is None]
        others = [one for one in self._parents if last is None or one is not last.parent]
        self._latest[path] = Fork(min(others, key=busy.count), ["start", "--nodaemon", str(path)])
        return self._latest[path]

    def run(self, arguments: list[str]) -> tuple[int, str]:
        """Runs a command to its end; returns its exit code and its output."""
        with tempfile.NamedTemporaryFile("r") as output:
            fork = Fork(self._parents[0], arguments, output.name)
            try:
                return fork.wait(HANG), output.read()
            finally:
                fork.kill()

    def close(self) -> None:
        """Ends all processes, and waits for them, so that their CPU time counts."""
        for fork in self._latest.values():
            fork.kill()
            fork.wait(HANG)
        for parent in self._parents:
            parent.close()


class Fork:
    """A process of ``buildbot``, with the part of ``Popen`` that tests use."""

    def __init__(self, parent: _Parent, arguments: list[str], output: str = os.devnull) -> None:
        self.parent = parent
        self.pid = parent.ask("run", json.dumps([arguments, output]))
        self.returncode: int | None = None
        self._lock = threading.Lock()

    def poll(self) -> int | None:
        with self._lock:
            if self.returncode is None and state_of(self.pid) == "Z":
                self.returncode = self.parent.ask("reap", self.pid)
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        began = time.monotonic()
        while (code := self.poll()) is None:
            if timeout is not None and time.monotonic() - began > timeout:
                raise subprocess.TimeoutExpired(f"buildbot, pid {self.pid}", timeout)
            time.sleep(0.01)
        return code

    def send_signal(self, number: int) -> None:
        # The pid cannot be reused until ``poll`` has reaped the process.
        with self._lock:
            if self.returncode is None:
                os.kill(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


def state_of(pid: int) -> str:
    """The letter for a process's state; see proc_pid_stat(5)."""
    return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0]


class _Parent:
    def __init__(self, env: dict[str, str]) -> None:
        self._env = env
        self._process: subprocess.Popen[str] | None = None
        self._lock = threading.Lock()

    def ask(self, verb: str, argument: object) -> int:
        with self._lock:
            if self._process is None:
                command = [sys.executable, "-c", f"from {__name__} import serve; serve()"]
                self._process = subprocess.Popen(
                    command, env=self._env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
                )
            print(verb, argument, file=self._process.stdin, flush=True)
            answer = self._process.stdout.readline()
        assert answer, "the masters' parent has ended; see its stderr"
        return int(answer)

    def close(self) -> None:
        if self._process is not None:
            self._process.communicate(timeout=HANG)


def _inheritance(env: dict[str, str]) -> object:
    thread = Path("/proc/thread-self")
    status = (thread / "status").read_text().splitlines()
    return (
        {name: value for name, value in env.items() if name != "PYTEST_CURRENT_TEST"},
        [os.readlink(thread / link) for link in ("cwd", "ns/net", "ns/mnt", "ns/uts")],
        [line for line in status if line.startswith(("Umask:", "Uid:", "Gid:"))],
        (thread / "limits").read_text(),
    )


def serve() -> None:
    """The program of a parent. It answers each line of its input with a number."""
    # After Ctrl-C, the fixtures still need it to reap their masters.
    on_interrupt = signal.signal(signal.SIGINT, signal.SIG_IGN)
    for name in _IMPORTED:
        importlib.import_module(name)
    for name in sys.modules["buildbot.data.connector"].DataConnector.submodules:
        importlib.import_module(name)
    # Buildbot would read the metadata of all packages again for each kind of plugin.
    plugins = sys.modules["buildbot.plugins.db"]
    plugins.entry_points = functools.cache(plugins.entry_points)
    plugins.entry_points()
    assert "holdfast" not in sys.modules
    assert threading.active_count() == 1
    gc.freeze()
    for line in sys.stdin:
        verb, argument = line.rstrip("\n").split(" ", 1)
        if verb == "reap":
            print(os.waitstatus_to_exitcode(os.waitpid(int(argument), 0)[1]), flush=True)
        elif pid := os.fork():
            print(pid, flush=True)
        else:
            signal.signal(signal.SIGINT, on_interrupt)
            _become_buildbot(*json.loads(argument))


def _become_buildbot(arguments: list[str], output: str) -> NoReturn:
    from buildbot.scripts.runner import run
    from twisted.internet import reactor

    for standard, path in enumerate((os.devnull, output, output)):
        file = os.open(path, os.O_RDWR | os.O_APPEND)
        os.dup2(file, standard)
        os.close(file)
    # Importing Buildbot has made the reactor. Forks must not share its epoll set or its pipe.
    reactor._poller.close()
    reactor.waker.connectionLost(None)
    reactor.__init__()
    sys.argv[1:] = arguments
    sys.exit(run())
