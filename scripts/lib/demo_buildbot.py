"""Kills a Buildbot master during a build, and shows its standby resume the build.

``scripts/demo-buildbot`` runs it in Buildbot's environment, with the path of ``holdfast`` as its
argument, and with ``initdb`` and ``haproxy`` in ``PATH``.
"""

from __future__ import annotations

import contextlib
import http.client
import importlib.metadata
import json
import os
import re
import secrets
import shutil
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

ROOT = Path(__file__).resolve().parents[2]
TOOLS = Path(sys.executable).parent
STEP_S = 90
"""The limit of each step, in seconds. It only ends a hang."""
SUCCESS, SKIPPED, RETRY = 0, 3, 5
PORTS = ("database", "pb", "www", "verdict", "a-pb", "a-www", "b-pb", "b-www")

MASTER_CFG = """\
import os
from buildbot.plugins import schedulers, steps, util, worker

c = BuildmasterConfig = {{}}
c['db'] = {{'db_url': {url!r}}}
c['multiMaster'] = True
c['mq'] = {{'type': 'holdfast'}}
c['services'] = [util.Holdfast({endpoints!r}, database='shared', standby=True,
                               resume=['tests'], master_name=os.path.basename(basedir))]

# The masters share a machine here, so each has its own ports.
c['protocols'] = {{'pb': {{'port': 'tcp:%(PB_PORT)s:interface=127.0.0.1' % os.environ}}}}
c['www'] = {{'port': 'tcp:%(WWW_PORT)s:interface=127.0.0.1' % os.environ,
            'change_hook_dialects': {{'base': True}}}}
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
c['schedulers'] = [schedulers.AnyBranchScheduler(name='commits', builderNames=['tests']),
                   schedulers.Nightly(name='nightly', builderNames=['tests'], hour=3,
                                      onlyIfChanged=True)]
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
        # The user's own cluster and settings stay out of it.
        self.env = {k: v for k, v in os.environ.items() if not k.startswith(("HOLDFAST_", "PG"))}
        self.env.update(XDG_STATE_HOME=f"{self.path}/state", XDG_DATA_HOME=f"{self.path}/data")

    def run(self, command: Command, **options: Any) -> str:
        """Runs a program to its end; returns its output."""
        options = {**self._options(), "capture_output": True, "text": True, **options}
        done = subprocess.run(command, timeout=STEP_S, check=False, **options)
        if done.returncode != 0:
            name = f"{Path(command[0]).name} {command[1]}"
            raise Failed(f"{name} exited with {done.returncode}\n{done.stdout}{done.stderr}")
        return str(done.stdout)

    def start(
        self, name: str, command: Command, stop: int = signal.SIGKILL, **options: Any
    ) -> None:
        """Starts a server, which the signal ``stop`` ends."""
        self._check_signal()
        with (self.path / f"{name}.log").open("w") as log:
            options = {**self._options(), "stdout": log, "stderr": log, **options}
            process = self._running[name] = subprocess.Popen(command, **options)
        self._cleanup.callback(process.wait)
        self._cleanup.callback(process.send_signal, stop)

    def kill(self, name: str) -> None:
        """Ends a server with SIGKILL."""
        process = self._running.pop(name)
        process.kill()
        process.wait()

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
    """The servers of the demo."""

    def __init__(self, binary: str, cleanup: contextlib.ExitStack) -> None:
        self._binary = binary
        self._cleanup = cleanup
        self.processes = Processes(cleanup)
        self.path = self.processes.path
        self.hold = self.path / "hold"
        """Builds run for as long as this file exists."""
        self._password = secrets.token_hex(16)
        with contextlib.ExitStack() as held:
            sockets = [held.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in PORTS]
            self.ports = {name: one.getsockname()[1] for name, one in zip(PORTS, sockets)}

    def holdfast(self, *arguments: str) -> str:
        """Runs a command of ``holdfast``; returns its output."""
        return self.processes.run([self._binary, *arguments])

    def start_cluster(self) -> str:
        """Starts three nodes; returns their endpoints."""
        self._cleanup.callback(self._stop_cluster)
        nodes = json.loads(self.holdfast("up", "--base-port", "0", "--direct", "-o", "json"))
        return ",".join(node["endpoint"] for node in nodes["nodes"])

    def start_database(self) -> str:
        """Starts PostgreSQL; returns its URL."""
        home, port = self.path / "postgresql", self.ports["database"]
        home.mkdir(mode=0o700)
        (home / "password").write_text(self._password)
        options: dict[str, Any] = {"cwd": home}
        # PostgreSQL refuses to run as root.
        if os.getuid() == 0:
            self.path.chmod(0o711)
            for path in (home, home / "password"):
                shutil.chown(path, "nobody")
            options.update(user="nobody", group=65534, extra_groups=[])
        programs = Path(shutil.which("initdb") or "initdb").resolve().parent
        init = ["-Ddata", "-Ubuildbot", "-Ascram-sha-256", "--pwfile=password", "-EUTF8"]
        self.processes.run([programs / "initdb", *init, "--no-locale", "--no-sync"], **options)
        serve = ["-Ddata", "-h127.0.0.1", f"-p{port}", "--unix_socket_directories=", "-F"]
        self.processes.start("postgres", [programs / "postgres", *serve], signal.SIGQUIT, **options)
        self.processes.wait_log("postgres", "ready to accept connections")
        return f"postgresql+psycopg2://buildbot:{self._password}@127.0.0.1:{port}/postgres"

    def create_masters(self, endpoints: str, url: str) -> None:
        """Creates the directories of both masters, and Buildbot's tables."""
        self._provide_plugin()
        first = self.path / "master-a"
        first.mkdir(mode=0o700)
        self.processes.run([TOOLS / "buildbot", "create-master", "-r", "--db", url, first])
        values = {"url": url, "endpoints": endpoints, "www": self.ports["www"]}
        values.update(hold=str(self.hold), password=self._password)
        (first / "master.cfg").write_text(MASTER_CFG.format(**values))
        shutil.copytree(first, self.path / "master-b")

    def start_master(self, letter: str) -> None:
        """Starts master ``a`` or ``b``, and waits until it runs."""
        name = f"master-{letter}"
        ports = {f"{kind.upper()}_PORT": self.ports[f"{letter}-{kind}"] for kind in ("pb", "www")}
        env = {**self.processes.env, **{key: str(port) for key, port in ports.items()}}
        self.processes.start(name, [TOOLS / "buildbot", "start", "--nodaemon", name], env=env)
        self.processes.wait_log(name, "BuildMaster is running")

    def start_haproxy(self) -> None:
        """Runs the configuration of the guide, with this site's addresses."""
        text = (ROOT / "docs/deploy/haproxy.cfg").read_text()
        text = re.sub(r"(?m)^ +(user|group) haproxy\n", "", text).replace("/dev/log", "stdout")
        text = text.replace("9988", str(self.ports["verdict"]))
        for kind, port in (("pb", 9989), ("www", 8010)):
            text = text.replace(f"bind :{port}", f"bind 127.0.0.1:{self.ports[kind]}")
            for letter in "ab":
                address = f"127.0.0.1:{self.ports[f'{letter}-{kind}']}"
                text = text.replace(f"master-{letter}.example.org:{port}", address)
        (self.path / "haproxy.cfg").write_text(text)
        self.processes.start("haproxy", ["haproxy", "-db", "-f", "haproxy.cfg"])

    def start_worker(self) -> None:
        """Starts the worker, which knows only HAProxy's address."""
        home = self.path / "worker"
        home.mkdir(mode=0o700)
        login = [f"127.0.0.1:{self.ports['pb']}", "worker", self._password]
        self.processes.run([TOOLS / "buildbot-worker", "create-worker", home, *login])
        # SIGTERM, so that it ends the command of a running build.
        start: Command = [TOOLS / "buildbot-worker", "start", "--nodaemon", home]
        self.processes.start("worker", start, signal.SIGTERM)
        self.processes.wait_log("worker", "worker is ready")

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
                raise Failed(f"{method} {path} through HAProxy: {answer.status} {answer.reason}")
            return answer.read()

    def _provide_plugin(self) -> None:
        """Lets Buildbot find this checkout's plug-in, without building a wheel."""
        self.processes.env["PYTHONPATH"] = f"{ROOT}/python:{self.path}/plugin"
        # scripts/test-python installs the entry points, and Buildbot refuses duplicates.
        with contextlib.suppress(importlib.metadata.PackageNotFoundError):
            importlib.metadata.distribution("holdfast-cluster")
            return
        metadata = self.path / "plugin/holdfast_cluster-0.dist-info"
        metadata.mkdir(parents=True)
        (metadata / "METADATA").write_text("Name: holdfast-cluster\nVersion: 0\n")
        entry = "[buildbot.util]\nHoldfast = holdfast.buildbot:Holdfast\n"
        (metadata / "entry_points.txt").write_text(entry)

    def _stop_cluster(self) -> None:
        # Without the state file, no node was started.
        if any((self.path / "state").rglob("cluster.json")):
            self.holdfast("down")


def main(binary: str) -> int:
    """Runs the demo; returns the exit code."""
    began = time.monotonic()
    try:
        with contextlib.ExitStack() as cleanup:
            site = Site(binary, cleanup)
            set_up(site)
            say(f"Ready in {time.monotonic() - began:.1f} s.\n")
            fail_over(site)
    except Interrupted as interrupted:
        print("demo-buildbot: interrupted; everything is stopped and removed", file=sys.stderr)
        return 128 + int(interrupted.args[0])
    except (Failed, OSError, subprocess.TimeoutExpired, http.client.HTTPException) as error:
        print(f"demo-buildbot: {error}", file=sys.stderr)
        return 1
    say(f"Done in {time.monotonic() - began:.1f} s. Everything is stopped and removed.")
    say("To set this up for your site, read docs/guides/buildbot.md.")
    return 0


def set_up(site: Site) -> None:
    """Starts everything. ``master-a`` comes first, so it is the active master."""
    endpoints = site.start_cluster()
    say(f"  Holdfast    {endpoints}")
    url = site.start_database()
    say(f"  PostgreSQL  127.0.0.1:{site.ports['database']}")
    site.create_masters(endpoints, url)
    site.start_master("a")
    say("  master-a    database='shared', standby=True, resume=['tests']")
    site.start_haproxy()
    say(f"  HAProxy     http://127.0.0.1:{site.ports['www']}/")
    site.start_worker()
    say(f"  worker      connected through HAProxy at 127.0.0.1:{site.ports['pb']}")
    site.start_master("b")
    site.processes.wait_log("haproxy", "Server requests/b is UP")
    say("  master-b    the same master.cfg")


def fail_over(site: Site) -> None:
    """Kills ``master-a`` during a build, and tells each step of the take-over when it is seen."""
    wait = site.processes.wait
    names = {one["masterid"]: Path(one["name"]).name for one in site.get("masters")}

    def has_builds(*wanted: tuple[str, int | None]) -> bool:
        builds = sorted(site.get("builds"), key=lambda build: build["buildid"])
        return tuple((names[one["masterid"]], one["results"]) for one in builds) == wanted

    def has_schedulers(name: str) -> bool:
        owners = [one["master"] for one in site.get("schedulers")]
        return {owner and names[owner["masterid"]] for owner in owners} == {name}

    def tell(text: str) -> None:
        say(f"{time.monotonic() - killed:5.1f} s  {text}")

    site.hold.touch()
    site.hook("c0ffee")
    wait("build 1", lambda: has_builds(("master-a", None)) and has_schedulers("master-a"))
    wait("the step 'test'", site.hold.with_suffix(".began").exists)
    say("A web hook reported a commit. master-a is active, and build 1 is in its third step.")
    show_status(site)

    site.processes.kill("master-a")
    killed = time.monotonic()
    tell("master-a is killed with SIGKILL.")
    wait("the schedulers to move", lambda: has_schedulers("master-b"))
    tell("master-b is active, and runs the schedulers.")
    site.processes.wait_log("master-b", "attaching from")
    tell("The worker has connected to master-b.")
    wait("build 2", lambda: has_builds(("master-a", RETRY), ("master-b", None)))
    tell("Build 1 is marked RETRY, and master-b continues it as build 2.")
    site.hold.unlink()
    wait("build 2 to succeed", lambda: has_builds(("master-a", RETRY), ("master-b", SUCCESS)))
    tell("Build 2 has succeeded:\n")
    steps = site.get("builds/2/steps")
    for step in steps:
        say(f"         {step['name']:20}{step['state_string']}")
    if [step["name"] for step in steps if step["results"] == SKIPPED] != ["checkout", "compile"]:
        raise Failed("build 2 has not skipped the finished steps")
    wait("the take-over in the status", lambda: '"builds"' in site.holdfast("status", "-o", "json"))
    show_status(site)


def show_status(site: Site) -> None:
    """Prints what an operator would see."""
    say(f"\n$ holdfast status\n{site.holdfast('status')}")


def say(text: str) -> None:
    """Prints a line at once, also into a pipe."""
    print(text, flush=True)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
