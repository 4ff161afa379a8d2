"""Masters with a standby behind the shipped proxy, and workers that know only the proxy."""

from __future__ import annotations

import contextlib
import json
import signal
import sys

from tests.support.cluster import wait_until
from tests.support.scale import NEVER, is_timed
from tests.system.buildbot.haproxy import HAProxy
from tests.system.buildbot.shared.farm import RETRY, SUCCESS, Farm, Host

from .docker import WORKERS, Docker


class Front(HAProxy):
    request, hook = Host.request, Host.hook


class Rig(Farm):
    """A timed run has the default settings. Other runs fail if they wait for a lease or a grace."""

    PARTS = "tests.system.buildbot.standby.parts"

    def __init__(self, *arguments, lease=NEVER, **hosts):
        super().__init__(*arguments, **hosts)
        self.plugin.update(lease=lease, build_grace=NEVER)
        if is_timed():
            del self.plugin["lease"], self.plugin["build_grace"]
        self.lease = self.plugin.get("lease", 10)
        self.front, self.docker = Front(self), Docker(self.path)
        self.owned.callback(self.docker.remove_all)
        for host in self.hosts:
            host.write_config(front=self.front.ports[0])

    def open(self, *hosts):
        """Starts these masters or all, the proxy, and the workers."""
        self.start(*hosts)
        self.front.start()
        self.start_workers("one", "two")

    def start(self, *hosts):
        for host in [host.start() for host in hosts or self.hosts if not host.is_running]:
            host.wait_running()

    def start_workers(self, *names):
        return self.front.spawn(
            [sys.executable, "-c", WORKERS, str(self.front.ports[0]), self.path, *names]
        )

    def rows(self, name):
        """The plug-in's rows of one kind."""
        query = "SELECT s.name, value_json FROM object_state s JOIN objects o ON id = objectid"
        found = self.sql(f"{query} WHERE o.name = :name", name=name)
        return {key: json.loads(text) for key, text in found}

    def pair(self):
        """Starts the stopped masters. Returns the active one and its standby, once that is warm."""
        self.start()

        def ready():
            members = [one for key, one in self.rows("members").items() if key.isdigit()]
            # By then, each has seen the other one beat.
            return [one["masterid"] for one in members if one["is_ready"] and one["beat"] > 4]

        self.wait(lambda: len(ready()) == len(self.hosts) - 1 and self.active(), "a ready standby")
        active = self.active()
        self.wait_workers(active)
        return active, next(one for one in self.hosts if one is not active)

    def active(self):
        """The master that has all schedulers, if one has."""
        owners = self.owners()
        is_whole = len(set(owners)) == 1 and len(owners) == len(
            self.sql("SELECT 1 FROM schedulers")
        )
        return self.host_of(owners[0]) if is_whole else None

    def wait_active(self, host):
        self.wait(lambda: self.active() is host, f"{host.name} has the schedulers")

    def workers_of(self, host):
        query = "SELECT name FROM connected_workers c JOIN workers w ON w.id = workerid"
        return set(self.column(f"{query} WHERE masterid = :id", id=host.id))

    def wait_workers(self, host, names=("one", "two")):
        self.wait(lambda: self.workers_of(host) >= set(names), f"{host.name} has {names}")

    def has_begun(self, revision):
        return (self.path / f"began-{revision}").exists()

    def wait_begun(self, revision):
        """Waits for the next start of a command of this revision."""
        self.wait(lambda: self.has_begun(revision), f"{revision} begins")
        (self.path / f"began-{revision}").unlink()

    @contextlib.contextmanager
    def building(self, builder, revision):
        """Keeps a command running inside the block."""
        with self.holding(revision):
            self.front.hook(revision, builder)
            self.wait_begun(revision)
            yield

    def build(self, builder, revision):
        """Returns the master of a successful build."""
        self.front.hook(revision, builder)
        return self.wait_results(revision, SUCCESS)[0]

    def wait_results(self, revision, *results):
        """Waits for these results; returns the masters of the builds."""

        def has_ended():
            found = self.results(revision)
            return len(found) >= len(results) and None not in found and found[-1] != RETRY

        self.wait(has_ended, f"{revision} is built")
        assert self.results(revision) == list(results)
        return [self.host_of(one[2]) for one in self.builds(revision)]

    def wait_for_lock(self, revision):
        """Starts a build whose step needs the lock, and waits until that step is refused."""
        host = self.active()
        host.forget_log()
        self.front.hook(revision, "rival")
        host.wait_log("waiting for lock")

    def drain(self, old, heir):
        old.signal(signal.SIGUSR1)
        self.wait_active(heir)

    def status(self, host):
        return host.ask(
            "return master.service_manager.namedServices['Holdfast'].layout._role.status()"
        )

    def wait_shown(self, text):
        """Waits until ``holdfast status`` shows a text."""
        command = ("status", "--namespace", self.namespace)
        wait_until(lambda: text in self.cluster.run(*command), lambda: self.cluster.run(*command))

    def check(self, repeats=0):
        super().check(repeats)
        assert not (self.path / "twice").exists(), (self.path / "twice").read_text()
