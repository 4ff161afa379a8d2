"""The real ``Site``, whose processes report only what a test tells them to."""

from __future__ import annotations

import os
import shutil
import signal
import socket
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

from holdfast.buildbot.supervisor import answers, directory, memory, processes, site, status
from holdfast.buildbot.supervisor.wire import (
    ACTIVE,
    DRAINING,
    STANDBY,
    STARTING,
    Channel,
    Failure,
    Report,
)

MIB = 1 << 20
MASTER_MIB = 100
FIRST_NODE_PID = 1000
NEW = {"python": "/new/python", "variables": {"PYTHONPATH": "/release-2"}}


def put(folder, files):
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(str(content))


class Process:
    """A master. It ends at SIGKILL unless it waits for a disk, and only notes other signals."""

    def __init__(self, pid, command, env):
        self.pid, self.python, self.env = pid, command[0], env
        self.channel = Channel(socket.socket(fileno=os.dup(int(command[3]))))
        self.loans = Channel(socket.socket(fileno=os.dup(int(command[4]))))
        self.report = Report(has_machines=False)
        self.signals = []
        self.code = self.returncode = None
        self.is_stopped = self.is_blocked = self.holds_pythons_lock = self.waits_for_disk = False

    def says(self, **changes):
        self.report = replace(self.report, **changes)
        return self

    def stands_by(self):
        return self.says(role=STANDBY, is_ready=True)

    def leads(self):
        return self.says(role=ACTIVE, is_ready=False)

    def drains(self, builds=("nightly #7",)):
        self.says(builds=list(builds), build_count=len(builds), ages_s=[3 * 3600] * len(builds))
        return self.says(role=DRAINING, is_stopping=True)

    def exits(self, code=0):
        self.channel.send(self.report)
        self.code = code

    def run(self):
        if self.code is None and not (self.is_stopped or self.holds_pythons_lock):
            self.says(pulse=self.report.pulse + (not self.is_blocked))
            self.channel.send(self.report)


class NodeProcess:
    """The embedded node. It is started only in a directory with a control socket."""

    def __init__(self, pid, command, env):
        self.pid, self.env, self.starts_empty = pid, env, "--form" in command
        self.signals = []
        self.code = self.returncode = None
        self.waits_for_disk = False


class Command:
    """A caller. ``said`` is its result, its failure, or what it waits for."""

    def __init__(self, answer):
        self._answer, self.said, self.outcome = answer, None, "waiting"
        self.go_on()

    def go_on(self):
        try:
            if self.outcome == "waiting":
                self.said = next(self._answer)
        except StopIteration as end:
            self.said, self.outcome = "\n".join(end.value.get("lines", ())), "done"
        except Failure as failure:
            self.said, self.outcome = "\n".join(failure.args), "failed"


class Machine:
    def __init__(self, monkeypatch):
        self.now, self.all, self.nodes, self._commands = 0, [], [], []
        self.swept, self.free_mib, self.programs = [], 10_000, {"holdfast": "/bin/holdfast"}
        for name in ("spawn", "send", "reaped", "is_stopped"):
            monkeypatch.setattr(processes, name, getattr(self, f"_{name}"))
        monkeypatch.setattr(processes, "end_session", self.swept.append)
        monkeypatch.setattr(processes, "Sweeper", lambda _: SimpleNamespace(watch=lambda _: None))
        monkeypatch.setattr(processes, "time", SimpleNamespace(monotonic=lambda: self.now))
        monkeypatch.setattr(shutil, "disk_usage", self._disk_usage)
        monkeypatch.setattr(shutil, "which", lambda name, **_: self.programs.get(name))
        monkeypatch.setenv("SECRET", "of the site")
        monkeypatch.setenv("PYTHONPATH", "/release-1")
        self.proc, self.limit_mib = Path("proc").absolute(), None
        monkeypatch.setattr(memory, "PROC", self.proc)
        mount = "9 1 0:9 / proc/group rw - cgroup2 cgroup2 rw"
        put(self.proc / "self", {"cgroup": "0::/", "mountinfo": mount, "oom_score_adj": -5})
        self.site = site.Site(0, "/srv/master", is_foreground=False)

    def close(self):
        for twin in self.site.twins:
            twin.ended(0)
        for one in self.all:
            one.channel.socket.close()
            one.loans.socket.close()

    @property
    def living(self):
        return [one for one in self.all if one.code is None]

    def wait(self, seconds=2, step=1):
        for _ in range(seconds // step):
            self.now += step
            if self.limit_mib:
                mib = {"max": self.limit_mib, "current": MASTER_MIB * len(self.living)}
                put(self.proc / "group", {f"memory.{x}": mib[x] * MIB for x in mib})
            for twin in self.site.twins:
                self.all[twin.pid].run()
                twin.read_reports()
            self.site.step(step)
            for command in self._commands:
                command.go_on()

    def started(self):
        """Returns the one master that is started within the next moments."""
        count = len(self.all)
        self.wait(3)
        (new,) = self.all[count:]
        return new

    def pair(self):
        both = self.started().leads(), self.started().stands_by()
        self.wait()
        return both

    def hand_over(self, **request):
        """Restarts a pair up to the drain. Returns the command, the old master and its heir."""
        old, standby = self.pair()
        command = self.ask("restart", **request)
        heir = self.started().stands_by()
        self.wait()
        standby.exits()
        self.wait()
        return command, old.drains(), heir

    def trio(self):
        """Returns a draining master, the active one, and its standby."""
        _, old, heir = self.hand_over()
        three = old, heir.leads(), self.all[-1].stands_by()
        self.wait()
        return three

    def pass_trial(self):
        trial = self.started()
        assert self.orders(trial).is_trial
        trial.says(role=STANDBY, is_stopping=True, files={"master.cfg": "2", "own.py": "2"}).exits()
        self.wait()

    def queue(self):
        """Returns the active master, and the first master of a restart whose caller has gone."""
        _, active, standby = self.trio()
        self.ask("restart", **NEW)
        self.pass_trial()
        standby.exits()
        return active, self.started()

    def obey(self, one):
        """Takes a process one step further."""
        role = one.report.role
        if role == STARTING and self.orders(one).is_trial:
            one.says(role=STANDBY, is_stopping=True).exits()
        elif role == STARTING:
            one.stands_by()
        elif one.signals:
            one.drains() if role == ACTIVE else one.exits()
        elif all(other.report.role != ACTIVE for other in self.living):
            one.leads()

    def ask(self, command, **request):
        self._commands.append(
            Command(answers.to({"command": command, "python": None, **request}, self.site))
        )
        return self._commands[-1]

    def orders(self, process):
        return next(one.orders for one in self.site.twins if one.pid == process.pid)

    def warnings(self):
        return "\n".join(status.of(self.site)["warnings"])

    def log(self):
        return directory.LOG.read_text()

    def _disk_usage(self, _):
        return SimpleNamespace(free=self.free_mib * MIB)

    def _spawn(self, command, env, **_):
        if command[1] == "serve":
            self.nodes.append(NodeProcess(FIRST_NODE_PID + len(self.nodes), command, env))
            return self.nodes[-1]
        put(self.proc, {f"{len(self.all)}/status": f"RssAnon:\t{MASTER_MIB * 1024} kB"})
        self.all.append(Process(len(self.all), command, env))
        return self.all[-1]

    def _send(self, pid, number):
        (process,) = (one for one in self.all + self.nodes if one.pid == pid)
        process.signals.append(number)
        if number == signal.SIGKILL and not process.waits_for_disk:
            process.code = -number

    def _reaped(self):
        ended = (one for one in self.all + self.nodes if one.code is not None)
        return [(one.pid, one.code) for one in ended if one.returncode is None]

    def _is_stopped(self, pid):
        return self.all[pid].is_stopped
