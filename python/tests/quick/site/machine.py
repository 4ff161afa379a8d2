"""A stand-in for ci-1 in a temporary directory. Its files are real; its units and peers are not."""

from __future__ import annotations

import itertools
import json
import os
import pkgutil
import shutil
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import holdfast_site
from holdfast_site import (
    backup,
    cli,
    database,
    directory,
    facts,
    founding,
    host,
    inner_tls,
    master,
    node,
    patroni,
    programs,
    render,
    reports,
    restart,
    up,
)

from .example import edited

REAL = ("chmod", "find", "sha256sum", "tail", "tar", "xargs")
"""These programs get only paths in the temporary directory."""
WITHOUT_EFFECT = ("chown", "haproxy", "id", "pg_restore", "python", "sync")
WHEEL = "holdfast_cluster-0-py3-none-any.whl"
FAILED_START = "OSError: why\nBuildMaster startup failed\n" + "\tTraceback of the stop\n" * 30
OTHERS = ("ci-2", "ci-3")


class Killed(BaseException):
    """The end of a command that cannot clean up."""


class Clock:
    """Lets the master work while a command sleeps."""

    def __init__(self, tick):
        self.now, self._tick = 0, tick

    def monotonic(self):
        return self.now

    def sleep(self, seconds):
        self.now += 10 * seconds
        assert self.now < 100_000, "the command waits for ever"
        self._tick()


class Master:
    """The process of the unit. It reads ``own.py`` when it starts, which may say how it fails."""

    _runs = itertools.count(1)

    def __init__(self):
        self.run = f"run-{next(self._runs)}"
        self.code = host.read(master.DIRECTORY / "own.py")
        self.role, self.builds, self.signals = None, [], 0


class Machine:
    """Has the site's directory and the packages, as after the first steps of the page."""

    def __init__(self, root, monkeypatch):
        self.root, self.path = root, root / "root/site"
        self.active, self.enabled = set(), set()
        self.master = None
        self.roles = {"ci-2": "active", "ci-3": "standby"}
        self.reports = {}
        self.members, self.other_nodes = [], []
        self.with_tls = []
        """The addresses of the masters that answer with TLS."""
        self.has_cluster = self.has_primary = self.has_replica = True
        self.stored = {"synchronous_mode": True, "synchronous_mode_strict": True}
        """Patroni's settings in the cluster."""
        self.schema = "t"
        self.failing = lambda _command: False
        self.checkconfig = lambda: ""
        self.acts, self.acts_max = [], None
        """The commands and writes that may have changed something."""
        self.variables = {}
        self._take_over(monkeypatch)
        self.live = master.DIRECTORY
        self.put(
            root, {"usr/lib/postgresql/15/bin/initdb": "", "proc/self/mountinfo": "", "run/x": ""}
        )
        secrets = dict.fromkeys(("seed", "admin.credential", "passwords.yml"), "secret")
        self.put(self.path / "secrets", {**secrets, "pgpass": "*:*:*:*:secret"})
        self.put(self.path, {"site.conf": edited(backups=root / "backups"), WHEEL: "old"})
        self.edit({"buildbot.tac": "", "master.cfg": "", "own.py": "old"})

    @property
    def site(self):
        return directory.load(self.path)

    def found(self):
        founding.found(self.path, None, [])

    def up(self, **flags):
        up.up(self.site, up.Options(**flags))

    def report(self):
        return facts.own_report(self.site)

    def deploy_on(self, name, **fields):
        """Another machine has finished the same deploy as this one's last."""
        done = {"master_name": f"{name}:/m", "runs_old_files": False, "deploy_waits": ""}
        self.reports[name] = replace(self.report(), **{**done, **fields})

    def edit(self, files):
        self.put(self.path / "master", files)

    def put(self, parent, files):
        for name, text in files.items():
            (parent / name).parent.mkdir(parents=True, exist_ok=True)
            (parent / name).write_text(text)

    def mount(self, path):
        path.mkdir(parents=True, exist_ok=True)
        place = str(path).replace(" ", r"\040")
        self.put(self.root, {"proc/self/mountinfo": f"9 1 0:9 / {place} rw - nfs nas:/ rw\n"})

    def files(self, parent=None):
        parent = parent or self.root
        found = (one for one in parent.rglob("*") if one.is_file() and one.suffix != ".lock")
        return {str(one.relative_to(parent)): one.read_text(errors="replace") for one in found}

    def is_killed(self, command, after):
        """Runs a command, of which only so many acts take place."""
        self.acts_max = len(self.acts) + after
        try:
            command()
        except Killed:
            return True
        finally:
            self.acts_max = None
        return False

    def tick(self):
        process = self.master
        if process is None or process.code == "hangs":
            return
        if process.code == "exits" or (process.role == "draining" and not process.builds):
            self.put(self.live, {"twistd.log": FAILED_START})
            self.master = Master()
        elif process.signals:
            process.role, self.roles["ci-2"] = "draining", "active"
        elif self.has_replica:
            process.role = process.role or "standby"

    def _take_over(self, monkeypatch):
        assert cli, "it imports all modules"
        for found in pkgutil.iter_modules(holdfast_site.__path__):
            module = sys.modules[f"holdfast_site.{found.name}"]
            for name, value in list(vars(module).items()):
                if isinstance(value, Path) and value != directory.SHIPPED:
                    monkeypatch.setattr(module, name, self.root / value.relative_to("/"))
        monkeypatch.setattr(master, "_ENDING", f"# {master.LINES}\n")
        monkeypatch.setattr(render, "PROXY_SOCKET", str(self.root / "run/proxy"))
        self._real_write = host.write
        monkeypatch.setattr(host, "write", self._write)
        monkeypatch.setattr(os, "fsync", lambda _: None)
        monkeypatch.setattr(host, "attempt", self._attempt)
        monkeypatch.setattr(host, "interfaces", lambda: {"10.0.0.1": "eth0"})
        monkeypatch.setattr(host, "reaches", lambda address, _: address in self.other_nodes)
        monkeypatch.setattr(inner_tls, "_shakes_hands", lambda address: address in self.with_tls)
        monkeypatch.setattr(patroni, "ask", self._ask_patroni)
        monkeypatch.setattr(reports, "of", lambda address: self.reports.get(f"ci-{address[-1]}"))
        monkeypatch.setattr(programs, "shutil", SimpleNamespace(which=str))
        monkeypatch.setattr(programs, "find_spec", str)
        monkeypatch.setattr(programs, "sys", SimpleNamespace(executable="venv"))
        self.clock = Clock(lambda: self.tick())
        for module in (restart, patroni, database):
            monkeypatch.setattr(module, "time", self.clock)

    def _act(self, what):
        if len(self.acts) == self.acts_max:
            raise Killed
        self.acts.append(what)

    def _write(self, path, text, _owner="root", mode=0o600):
        assert path.is_relative_to(self.root)
        self._act(f"write {path.relative_to(self.root)}")
        self._real_write(path, text, mode=mode)

    def _attempt(self, *command, given="", cwd=None, variables=None, **_):
        words = list(map(str, command))
        words = words[4:] if words[0] == "runuser" else words
        program, *arguments = words[2:] if words[0] == "env" else words
        program = Path(program).name
        line = " ".join([program, *arguments])
        only_asks = arguments[0] in ("is-active", "is-enabled", "show", "cat", "status")
        if not (only_asks or program in ("ss", "chmod", *WITHOUT_EFFECT)):
            self._act(line)
            self.variables.update(variables or {})
        if self.failing(line):
            answer = (1, "No space left on device")
        elif program in REAL:
            assert all(one.startswith(str(self.root)) for one in arguments if one[0] == "/")
            options = {"input": given, "cwd": cwd, "capture_output": True, "text": True}
            return subprocess.run([program, *arguments], **options)
        else:
            answer = "" if program in WITHOUT_EFFECT else getattr(self, f"_{program}")(*arguments)
        code, output = answer if isinstance(answer, tuple) else (0, answer or "")
        return subprocess.CompletedProcess(command, code, output, "")

    def _systemctl(self, verb, *arguments):
        unit = arguments[-1] if arguments else None
        if verb == "is-active":
            return "active" if unit in self.active else (3, "inactive")
        if verb == "is-enabled":
            return "enabled" if unit in self.enabled else (1, "disabled")
        if verb == "show":
            return f"MainPID=9\nInvocationID={self.master.run}" if self.master else "MainPID=0"
        if verb == "kill":
            assert "--signal=USR1" in arguments
            self.master.signals += 1
        if verb in ("enable", "disable"):
            (self.enabled.add if verb == "enable" else self.enabled.discard)(unit)
        if verb in ("stop", "restart", "disable"):
            self.stop(unit)
        if verb in ("start", "restart") and unit not in self.active:
            self._start(unit)
        return ""

    def stop(self, unit):
        self.active.discard(unit)
        if unit == master.UNIT:
            self.master = None

    def _start(self, unit):
        self.active.add(unit)
        if unit == master.UNIT:
            self.master = Master()
        elif unit == "holdfast":
            self.put(node.DATA, {"IDENTITY": ""})
        elif unit == "patroni":
            self.put(database.DATA, {"PG_VERSION": "15"})
        elif unit == backup.UNIT:
            (self.root / "backups/2020-01-01T000000Z-ci-1").mkdir(parents=True)

    def _holdfast(self, verb, *arguments):
        if not self.has_cluster:
            return (3, "")
        if verb == "backup":
            Path(arguments[0]).write_text("cluster")
        if verb in ("init", "restore"):
            assert not (node.DATA / "cluster").exists(), "a second cluster on old data"
            self.put(node.DATA, {"cluster": verb})
        if verb != "status":
            return json.dumps({"members": self.members})
        masters = [{"master": f"{name}:/m", "role": role} for name, role in self.roles.items()]
        own = {"master": master.name(), "role": self.master and self.master.role}
        if own["role"] == "draining":
            own["drain"] = {"count": len(self.master.builds), "builds": self.master.builds}
        return json.dumps({"verdict": "healthy", "buildbot": {"masters": [own, *masters]}})

    def _ask_patroni(self, _address, path):
        streams = [{"sync_state": "sync"}] * self.has_replica
        primary = {"role": "primary", "state": "running", "replication": streams}
        return {"/config": self.stored, "/patroni": primary}[path] if self.has_primary else None

    def _patronictl(self, *arguments):
        if "edit-config" in arguments:
            name, value = arguments[-1].split("=")
            self.stored[name] = int(value)

    def _buildbot(self, verb, *_):
        if host.read(self.live / "own.py") == "broken":
            return (1, "NameError")
        return self.checkconfig() if verb == "checkconfig" else ""

    def _ss(self, flags, *_):
        role = flags == "-Hltn" and self.master and self.master.role
        ports = {"active": [8011, 9990], "standby": [8011], "draining": [8011]}.get(role, [])
        return "".join(f"LISTEN 0 50 0.0.0.0:{port} 0.0.0.0:*\n" for port in ports)

    def _pip(self, *arguments):
        if "--dry-run" not in arguments and not programs.buildbot(self.site)._stamp.exists():
            assert self.master is None, "packages change under a running master"

    def _venv(self, *arguments):
        self.put(Path(arguments[-1]), {"bin/pip": "", f"lib/{programs._PYTHON}/x": ""})

    def _install(self, *arguments):
        Path(arguments[-1]).mkdir(parents=True)

    def _openssl(self, *_):
        return "key and certificate"

    def _psql(self, *_):
        """Also says that a database of the site's own has Buildbot's tables."""
        return self.schema

    def _pg_dump(self, *arguments):
        Path(arguments[2]).write_text("PGDMP")

    def lose_disk(self):
        """Keeps the site's directory and the backups."""
        for name in ("etc", "opt", "var"):
            shutil.rmtree(self.root / name, ignore_errors=True)
        self.active, self.enabled, self.master = set(), set(), None
