"""Restarts and kills a Buildbot master during builds, under ``holdfast-buildbot``.

``scripts/demo-buildbot`` runs it in Buildbot's environment, with the path of ``holdfast`` as its
argument.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import secrets
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Callable, TypeVar, Union

T = TypeVar("T")
Command = Sequence[Union[str, Path]]

ROOT = Path(__file__).resolve().parents[3]
TOOLS = Path(sys.executable).parent
SUPERVISOR = (sys.executable, ROOT / "python/data/scripts/holdfast-buildbot")
STEP_S = 90
"""The limit of each step, in seconds. It only ends a hang."""
SUCCESS, SKIPPED, RETRY = 0, 3, 5
PORTS = ("pb", "www", "spare")

MASTER_CFG = """\
from buildbot.plugins import schedulers, steps, util, worker

c = BuildmasterConfig = {{}}
c['protocols'] = {{'pb': {{'port': 'tcp:{pb}:interface=127.0.0.1'}}}}
c['www'] = {{'port': 'tcp:{www}:interface=127.0.0.1', 'change_hook_dialects': {{'base': True}}}}
c['buildbotURL'] = 'http://127.0.0.1:{www}/'
c['buildbotNetUsageData'] = None

wait = ['sh', '-c', 'touch "$0.began"; while [ -e "$0" ]; do sleep 0.1; done', {hold!r}]
factory = util.BuildFactory([
    steps.ShellCommand(name='checkout', command='echo source >app.c'),
    steps.ShellCommand(name='compile', command='cp app.c app'),
    steps.ShellCommand(name='test', command=wait, descriptionDone='passed'),
    steps.ShellCommand(name='package', command='tar cf app.tar app', descriptionDone='packed'),
])
c['workers'] = [worker.Worker('worker', {password!r})]
c['builders'] = [util.BuilderConfig(name='tests', workernames=['worker'], factory=factory)]
c['schedulers'] = [schedulers.AnyBranchScheduler(name='commits', builderNames=['tests'])]
"""


class Failed(Exception):
    """A step has failed; the message says which one, and why."""


class Interrupted(Exception):
    """A signal has arrived; the argument is its number."""


class Processes:
    """Runs programs in a directory, and ends them when ``cleanup`` closes.

    A signal only sets a flag, which the next step raises. So it cannot come between the start of a
    process and the note to end it, and it cannot break off the clean-up. Each program has its own
    session, where Ctrl-C does not reach it.
    """

    def __init__(self, cleanup: contextlib.ExitStack) -> None:
        self._signal: int | None = None
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, self._note_signal)
        self._cleanup = cleanup
        self._running: dict[str, subprocess.Popen[bytes]] = {}
        self.path = Path(
            cleanup.enter_context(tempfile.TemporaryDirectory(prefix="holdfast-demo-"))
        )
        self.env = dict(os.environ)

    def run(self, command: Command, codes: Sequence[int] = (0,)) -> str:
        """Runs a program to its end; returns its output."""
        options = {**self._options(), "capture_output": True, "text": True}
        done = subprocess.run(command, timeout=STEP_S, check=False, **options)
        if done.returncode not in codes:
            name = f"{Path(command[0]).name} {command[1]}"
            raise Failed(f"{name} exited with {done.returncode}\n{done.stdout}{done.stderr}")
        return str(done.stdout)

    def start(self, name: str, command: Command) -> None:
        """Starts a server. SIGTERM ends it, together with the command of a running build."""
        self._check_signal()
        with (self.path / f"{name}.log").open("w") as log:
            options = {**self._options(), "stdout": log, "stderr": log}
            process = self._running[name] = subprocess.Popen(command, **options)
        self._cleanup.callback(process.wait)
        self._cleanup.callback(process.terminate)

    def kill(self, name: str) -> None:
        """Ends a server with SIGKILL."""
        process = self._running.pop(name)
        process.kill()
        process.wait()

    def run_at_end(self, command: Command) -> None:
        """Runs a program after the servers that start from now on have ended."""
        self._cleanup.callback(self.run, command)

    def log(self, name: str) -> str:
        """Returns a server's output, and the log in its directory if it has one."""
        paths = (self.path / name / "twistd.log", self.path / f"{name}.log")
        return "".join(path.read_text(errors="replace") for path in paths if path.exists())

    def wait(self, what: str, find: Callable[[], T | None]) -> T:
        """Waits until ``find`` returns something true. Fails if a server ends meanwhile."""
        deadline = time.monotonic() + STEP_S
        while time.monotonic() < deadline:
            self._check_signal()
            for name, process in self._running.items():
                if process.poll() is not None:
                    raise Failed(f"{name} exited with {process.returncode}{self._tails([name])}")
            if found := find():
                return found
            time.sleep(0.1)
        raise Failed(f"waited {STEP_S} s for {what}{self._tails(list(self._running))}")

    def wait_log(self, name: str, text: str) -> None:
        """Waits for a text in a server's output."""
        self.wait(f"{text!r} from {name}", lambda: text in self.log(name))

    def _options(self) -> dict[str, Any]:
        stdin = subprocess.DEVNULL
        return {"cwd": self.path, "env": self.env, "stdin": stdin, "start_new_session": True}

    def _tails(self, names: list[str]) -> str:
        tails = ([f"\n--- {name}", *self.log(name).splitlines()[-15:]] for name in names)
        return "".join("\n".join(lines) for lines in tails)

    def _note_signal(self, number: int, _frame: object) -> None:
        self._signal = number

    def _check_signal(self) -> None:
        if self._signal is not None:
            raise Interrupted(self._signal)


class Site:
    """The master's directory and the worker."""

    def __init__(self, binary: str, cleanup: contextlib.ExitStack) -> None:
        self.processes = Processes(cleanup)
        self.path = self.processes.path
        self.hold = self.path / "hold"
        """Builds run for as long as this file exists."""
        self._password = secrets.token_hex(16)
        with contextlib.ExitStack() as held:
            sockets = [held.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in PORTS]
            self.ports = {name: one.getsockname()[1] for name, one in zip(PORTS, sockets)}
        # This checkout's package and program stand in for the wheel.
        (self.path / "holdfast").symlink_to(binary)
        env = self.processes.env
        env.update(PYTHONPATH=f"{ROOT}/python", PATH=f"{self.path}:{env.get('PATH', os.defpath)}")

    def create_master(self, name: str, more: str = "", **ports: int) -> Path:
        """Creates a stock master's directory, with more lines in its ``master.cfg``."""
        home = self.path / name
        self.processes.run([TOOLS / "buildbot", "create-master", home])
        values = {**self.ports, **ports, "hold": str(self.hold), "password": self._password}
        (home / "master.cfg").write_text(MASTER_CFG.format(**values) + more)
        return home

    def start_master(self) -> None:
        """Creates a stock master, and starts it with a standby."""
        home = self.create_master("master")
        (home / "holdfast.cfg").write_text("resume = ['tests']\n")
        self.processes.start("master", [*SUPERVISOR, "start", "--nodaemon", home])

    def start_worker(self) -> None:
        """Starts a stock worker."""
        home = self.path / "worker"
        home.mkdir(mode=0o700)
        login = [f"127.0.0.1:{self.ports['pb']}", "worker", self._password]
        self.processes.run([TOOLS / "buildbot-worker", "create-worker", home, *login])
        self.processes.start("worker", [TOOLS / "buildbot-worker", "start", "--nodaemon", home])
        self.processes.wait_log("worker", "worker is ready")

    def show(self, command: str) -> None:
        """Runs a command of the supervisor, and prints what an operator would see."""
        said = self.processes.run([*SUPERVISOR, command, "master"], codes=(0, 6))
        say(f"$ holdfast-buildbot {command} master\n{said}")

    def wait_for_standby(self) -> int:
        """Waits for one active master and one standby; returns the pid of the active one."""

        def find() -> int | None:
            asking: Command = [*SUPERVISOR, "status", "-o", "json", "master"]
            masters = json.loads(self.processes.run(asking, codes=(0, 3, 4, 6)))["masters"]
            pids = {one["role"]: one["pid"] for one in masters}
            is_whole = len(masters) == 2 and pids.keys() == {"active", "standby"}
            return int(pids["active"]) if is_whole else None

        return self.processes.wait("a standby", find)

    def begin_build(self, revision: str) -> None:
        """Starts a build, and waits until it is in its third step."""
        began = self.hold.with_suffix(".began")
        began.unlink(missing_ok=True)
        self.hold.touch()
        self.hook(revision)
        self.processes.wait("the step 'test'", began.exists)

    def wait_results(self, *wanted: int | None) -> None:
        """Waits until the builds have these results; None is that of a running build."""

        def results() -> tuple[int | None, ...]:
            builds = sorted(self.get("builds"), key=lambda build: build["buildid"])
            return tuple(build["results"] for build in builds)

        self.processes.wait(f"builds with the results {wanted}", lambda: results() == wanted)

    def get(self, path: str) -> list[dict[str, Any]]:
        """Returns a collection of Buildbot's REST API."""
        answer = self._request("GET", f"/api/v2/{path}", None)
        return list(json.loads(answer)[path.rpartition("/")[2]])

    def hook(self, revision: str) -> None:
        """Reports a commit, as a web hook does."""
        change = f"revision={revision}&branch=main&repository=demo&author=demo&comments=demo"
        self._request("POST", "/change_hook/base", change)

    def _request(self, method: str, path: str, body: str | None) -> bytes:
        connection = http.client.HTTPConnection("127.0.0.1", self.ports["www"], STEP_S)
        with contextlib.closing(connection):
            form = {"Content-Type": "application/x-www-form-urlencoded"}
            connection.request(method, path, body, form if body else {})
            answer = connection.getresponse()
            if answer.status not in (200, 202):
                raise Failed(f"{method} {path}: {answer.status} {answer.reason}")
            return answer.read()


def main(binary: str, show: Callable[[Site], None], guide: str) -> int:
    """Runs a demo; returns the exit code."""
    began = time.monotonic()
    try:
        with contextlib.ExitStack() as cleanup:
            show(Site(binary, cleanup))
    except Interrupted as interrupted:
        print("demo-buildbot: interrupted; everything is stopped and removed", file=sys.stderr)
        return 128 + int(interrupted.args[0])
    except (Failed, OSError, subprocess.TimeoutExpired, http.client.HTTPException) as error:
        print(f"demo-buildbot: {error}", file=sys.stderr)
        return 1
    say(f"Done in {time.monotonic() - began:.1f} s. Everything is stopped and removed.")
    say(f"To set this up for your site, read {guide}.")
    return 0


def supervised(site: Site) -> None:
    """Shows ``holdfast-buildbot``."""
    began = time.monotonic()
    say("A stock master on SQLite, with resume = ['tests'] in holdfast.cfg, and one worker.")
    site.start_master()
    site.wait_for_standby()
    site.start_worker()
    say(f"Ready in {time.monotonic() - began:.1f} s.\n")
    restart(site)
    fail_over(site)


def restart(site: Site) -> None:
    """Restarts the site during a build."""
    site.begin_build("c0ffee")
    say("A web hook has reported a commit, and build 1 is in its third step.\n")
    site.show("status")
    site.show("restart")
    site.hold.unlink()
    site.wait_results(SUCCESS)
    say("Build 1 has succeeded on the old master, without an interruption.\n")


def fail_over(site: Site) -> None:
    """Kills the active master during a build, and tells each step of the take-over."""

    def tell(text: str) -> None:
        say(f"{time.monotonic() - killed:5.1f} s  {text}")

    active = site.wait_for_standby()
    site.begin_build("decade")
    os.kill(active, signal.SIGKILL)
    killed = time.monotonic()
    tell("Build 2 is in its third step, and the active master is killed with SIGKILL.")
    site.processes.wait_log("master", f"(pid {active}) was killed")
    site.get("builders")
    tell("The standby is active, and answers on the same port.")
    site.wait_results(SUCCESS, RETRY, None)
    tell("The worker is back, and build 2 continues as build 3.")
    site.hold.unlink()
    site.wait_results(SUCCESS, RETRY, SUCCESS)
    tell("Build 3 has succeeded:\n")
    steps = site.get("builds/3/steps")
    for step in steps:
        say(f"         {step['name']:20}{step['state_string']}")
    if [step["name"] for step in steps if step["results"] == SKIPPED] != ["checkout", "compile"]:
        raise Failed("build 3 has not skipped the finished steps")
    site.wait_for_standby()
    say("")
    site.show("status")


def say(text: str) -> None:
    """Prints a line at once, also into a pipe."""
    print(text, flush=True)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1], supervised, "docs/buildbot/one-machine.md"))
