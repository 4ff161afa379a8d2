"""Runs the site of :mod:`.parts` on stock, under ``holdfast-buildbot``, or with a standby."""

from __future__ import annotations

import contextlib
import fcntl
import os
import signal
import sys
import time
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from tests.support.buildbot.masters import Repository, Site
from tests.support.cluster import Cluster, wait_until
from tests.support.scale import NEVER

from ..checkpoints import rig as checkpoints
from ..supervised import rig as supervised
from . import parts

WORKERS = """
import os, sys
from buildbot_worker.bot import Worker
from twisted.internet import reactor
count, port, directory = sys.argv[1:]
os.chdir(directory)
for nth in range(int(count)):
    name = f"w{nth}"
    os.makedirs(home := f"{directory}/workers/{name}")
    worker = Worker("127.0.0.1", int(port), name, "secret", home, 600, maxdelay=2)
    reactor.callLater(nth / 10, worker.startService)
reactor.run()
"""
"""Stock workers, each with its own connection, in one process.

They start in turn, because stock's port has a backlog of 50, and a login beyond it hangs. After a
failover, they all return at once.
"""
RESULTS = ("built", *parts.REPORTERS)


def wait(condition: Callable[[], Any], what: str) -> Any:
    """Looks only twice a second, so that it takes no CPU time from the masters."""
    return wait_until(lambda: condition() or time.sleep(0.5), what, NEVER)


class Large(contextlib.ExitStack):
    """What the setups have in common."""

    ports: list[int]
    """Where workers and hooks arrive."""

    def __init__(self, site: Site, cluster: Cluster, path: Path, units: int) -> None:
        super().__init__()
        self.site, self.cluster, self.path, self.units = site, cluster, path, units
        names = [f"repository{nth}" for nth in range(parts.POLLERS * units)]
        self.repositories = [Repository(path / name) for name in names]
        for name in ("gate", "began", *RESULTS):
            (path / name).touch()

    def pids(self) -> list[int]:
        """The processes of the masters."""
        raise NotImplementedError

    def count(self, rows: str) -> int:
        """Counts rows in the active master's database."""
        raise NotImplementedError

    def cpu_s(self) -> float:
        stats = (Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2] for pid in self.pids())
        return sum(int(x) for one in stats for x in one.split()[11:13]) / os.sysconf("SC_CLK_TCK")

    def wait_quiet(self) -> None:
        """Waits for all logins and first polls, and until the masters are nearly idle."""
        wait(lambda: self.count("connected_workers") == parts.WORKERS * self.units, "all logins")
        polled = "object_state where name = 'lastRev'"
        wait(lambda: self.count(polled) == len(self.repositories), "all first polls")

        def is_idle() -> bool:
            before = self.cpu_s()
            time.sleep(3)
            return self.cpu_s() - before < 0.3

        wait(is_idle, "the masters come to rest")

    def hook(self, dialect: str, **fields: str) -> None:
        url = f"http://127.0.0.1:{self.ports[1]}/change_hook/{dialect}"
        urllib.request.urlopen(url, urllib.parse.urlencode(fields).encode(), NEVER).close()

    def send(self, category: str, revision: str) -> None:
        self.hook("base", category=category, revision=revision, author="a", comments="c")

    def lines(self, name: str, revision: str = "") -> list[str]:
        return [x for x in (self.path / name).read_text().splitlines() if x.startswith(revision)]

    def wait_lines(self, name: str, revision: str, per_unit: int) -> None:
        count = per_unit * self.units
        wait(lambda: len(self.lines(name, revision)) >= count, f"{count} of {revision} in {name}")

    def wait_reported(self, revision: str, per_unit: int) -> None:
        for name in RESULTS:
            self.wait_lines(name, revision, per_unit)
        wait(lambda: not self.count("buildsets where not complete"), "all buildsets end")

    @contextlib.contextmanager
    def building(self, revision: str) -> Iterator[None]:
        """Keeps the long builds in a command during the block, and then waits for their reports."""
        with (self.path / "gate").open() as gate:
            fcntl.flock(gate, fcntl.LOCK_EX)
            self.send("long", revision)
            self.wait_lines("began", revision, parts.LONG)
            yield
        self.wait_reported(revision, parts.LONG)

    def _config(self, ports: list[int]) -> str:
        call = f"Configuration({str(self.path)!r}, {self.units}, {ports})"
        return f"from {parts.__name__} import *\nc = BuildmasterConfig = dict({call})\n"

    def _workers(self) -> list[str]:
        arguments = (parts.WORKERS * self.units, self.ports[0], self.path)
        return [sys.executable, "-c", WORKERS, *map(str, arguments)]


class Stock(Large):
    def start(self) -> None:
        rig = self.rig = self.enter_context(supervised.Rig(self.site, self.path))
        rig.command_s = NEVER
        self.ports = [rig.pb, rig.web]
        (rig.directory / "master.cfg").write_text(self._config(self.ports))
        self._launch()
        rig.spawn(self._workers())
        self.wait_quiet()

    def pids(self) -> list[int]:
        return [int((self.rig.directory / "twistd.pid").read_text())]

    def count(self, rows: str) -> int:
        return self.rig.query(f"select count(*) from {rows}")[0][0]

    def _launch(self) -> None:
        self.rig.buildbot("start", "--start_timeout", str(NEVER))


class Supervised(Stock):
    name = "holdfast-buildbot"
    drains = True

    def pids(self) -> list[int]:
        return [one["pid"] for one in self.rig.status()["masters"]]

    def restart(self) -> None:
        self.rig.run("restart")

    def kill(self) -> None:
        os.kill(self.rig.active(), signal.SIGKILL)

    def restore_standby(self) -> None:
        wait(lambda: self.rig.pids("standby") and len(self.pids()) == 2, "a standby")

    def check(self) -> None:
        self.rig.run("status", "--strict")
        assert "[holdfast] while" not in self.rig.log()
        assert "warning: stalled" not in self.rig.log()

    def _launch(self) -> None:
        self.rig.run("start")
        self.restore_standby()


class Standby(Large):
    name = "standby=True on SQLite"
    drains = False

    def start(self) -> None:
        rig = self.rig = checkpoints.Rig(self.site, self.path, self.cluster)
        self.push(rig)
        self.ports = rig.proxy.ports
        for host in rig.hosts:
            plugin = f"util.Holdfast(master_name={host.name!r}, **{rig.settings})"
            host.configure(f"c['services'].append({plugin})\n", self._config(host.ports))
        rig.proxy.start(checkpoints.SHIPPED)
        self._active, self._other = rig.hosts
        self._run(self._active, "active")
        self._run(self._other, "standby")
        rig.proxy.spawn(self._workers())
        self.wait_quiet()

    def pids(self) -> list[int]:
        return [one.process.pid for one in self.rig.hosts]

    def count(self, rows: str) -> int:
        return self._active.sql(f"select count(*) from {rows}")[0][0]

    def restart(self) -> None:
        self._end(signal.SIGTERM)

    def kill(self) -> None:
        self._end(signal.SIGKILL)

    def restore_standby(self) -> None:
        self._other.wait_stopped(NEVER)
        self._run(self._other, "standby")

    def check(self) -> None:
        self.rig.check_logs()
        assert not any("warning: stalled" in one.log() for one in self.rig.hosts)

    def _end(self, number: int) -> None:
        self._active.signal(number)
        self._active, self._other = self._other, self._active

    def _run(self, host: checkpoints.Host, role: str) -> None:
        host.start().wait_log("BuildMaster is running", NEVER)
        wait(lambda: host.status.get("role") == role, f"{host.name} is {role}")
