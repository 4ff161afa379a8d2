"""A site that is set up by the commands of its page, for the tests and for scripts/demo-site.

The machine ``old`` has the stock master from before the move, and keeps the workers.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import socket
import ssl
import urllib.parse
from pathlib import Path

import psycopg2

from . import image, page
from .machines import Machine, switch, wait

ADDRESS = "10.0.0.10"
ROLES = ("primary", "active master", "address")
WORKERS = ("w1", "w2", "w3")
SUCCESS, RETRY = 0, 5
HOOK_S = 10
"""How long the sender of a hook waits, as GitHub does."""
_BUILDBOT = "PATH=/opt/buildbot/bin:$PATH\n"
_CERTIFICATE = """
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days {days} \\
  -subj /CN=buildbot.example.org -keyout key.pem -out certificate.pem
"""
_HTTPS = """
sed -i 's/^#web_port.*/web_port = 443/; s/^#certificate.*/certificate = certificate.pem/
  s/^#key.*/key = key.pem/; s/^#www/www/' site.conf
"""
OLD_POSTGRESQL = """
cd /
runuser -u postgres -- psql -c "CREATE USER ci PASSWORD 'secret'"
runuser -u postgres -- createdb --owner ci buildbot
"""
_OLD_PROXY = """
cat certificate.pem key.pem >/etc/haproxy/old.pem
printf 'listen web\\n bind :443 ssl crt /etc/haproxy/old.pem\\n server master 127.0.0.1:8010\\n' \\
  >>/etc/haproxy/haproxy.cfg
systemctl restart haproxy
"""
_GROWN = """
c['db'] = {'db_url': 'postgresql+psycopg2://ci:secret@localhost/buildbot'}
c['buildbotURL'] = 'https://buildbot.example.org/'
c['www'].update(port='tcp:8010:interface=127.0.0.1', auth=util.UserPasswordAuth({'ann': 'secret'}))
"""


@contextlib.contextmanager
def running(directory, names=("ci-1", "ci-2", "ci-3"), suite="bookworm", version=None):
    """Boots new machines with these host names, and with the release files of a version too."""
    with contextlib.ExitStack() as stack:
        # The machines' users must be able to read their disks.
        stack.callback(os.umask, os.umask(0o022))
        system = stack.enter_context(image.prepared(suite, version))
        stack.enter_context(switch())
        machines = [Machine(name, n, system, directory) for n, name in enumerate(names, 1)]
        rig = Rig(machines, Machine("old", 20, system, directory))
        for machine in (*machines, rig.old):
            stack.callback(machine.power_off)
        rig.boot(*machines, rig.old)
        yield rig


def request(address, port, path, form=None, seconds=HOOK_S):
    """Returns the body of a successful answer, or None."""

    def ask(connection):
        with contextlib.closing(connection):
            kind = {"Content-Type": "application/x-www-form-urlencoded"}
            body = form and urllib.parse.urlencode(form)
            connection.request("POST" if form else "GET", path, body, kind)
            answer = connection.getresponse()
            return answer.read() if answer.status < 300 else None

    with contextlib.suppress(OSError, http.client.HTTPException):
        if port in (443, 8008):
            anybody = ssl._create_unverified_context()
            # Patroni has no TLS in a site of 0.13.0.
            with contextlib.suppress(*([ssl.SSLError] if port == 8008 else [])):
                return ask(
                    http.client.HTTPSConnection(address, port, timeout=seconds, context=anybody)
                )
        return ask(http.client.HTTPConnection(address, port, timeout=seconds))
    return None


class Rig:
    """Follows the page, and looks at the site from outside."""

    def __init__(self, machines, old):
        self.machines, self.old = machines, old
        self.address = None
        """Where the site's host name leads."""
        self.web_port = 8010
        self.typed = []
        """The commands that were run from the page, on all the site's machines."""

    def boot(self, *machines):
        for machine in machines:
            machine.power_on()
        for machine in machines:
            machine.wait_until_booted()
            machine.run(f"echo {self.old.address} old >>/etc/hosts")

    def follow(self, *headings, version=None):
        for heading in headings:
            for place, commands in page.blocks(heading, version):
                self.type(place, commands)

    def type(self, place, commands):
        if place == "each worker":
            for name in WORKERS:
                self.old.run(f"{_BUILDBOT}cd /srv/{name}\n{commands}")
            return
        first, *others = self.machines
        for machine in {"ci-1": [first], "ci-2 and ci-3": others, "each machine": self.machines}[
            place
        ]:
            machine.run(commands)
            self.typed += commands.splitlines()

    def start_stock_master(self, *, is_grown=False):
        """Starts a master with its workers, and gives it a history of one build.

        It has SQLite, or if it is grown, PostgreSQL, a proxy for HTTPS and a password login.
        """
        self.point_name_at(self.old.address)
        config = Path(__file__).with_name("stock.cfg").read_text()
        if is_grown:
            self.make_certificate(self.old, days=30)
            self.old.run(_OLD_PROXY + OLD_POSTGRESQL)
            config, self.web_port = config + _GROWN, 443
        create = "buildbot create-master /srv/master; cat >/srv/master/master.cfg"
        self.old.run(_BUILDBOT + create, config)
        if is_grown:
            self.old.run(f"{_BUILDBOT}buildbot upgrade-master /srv/master")
        self.old.run(f"{_BUILDBOT}buildbot start --start_timeout=120 /srv/master")
        self.start_workers()
        self.build("history")

    def start_workers(self):
        for name in WORKERS:
            create = f"buildbot-worker create-worker /srv/{name} buildbot.example.org {name} secret"
            self.old.run(f"{_BUILDBOT}{create}; buildbot-worker start /srv/{name}")

    def make_certificate(self, machine, days):
        machine.run(_CERTIFICATE.format(days=days))

    def stop_stock_master(self):
        self.old.run(f"{_BUILDBOT}buildbot stop --clean /srv/master")

    def begin(self, edit="", version=None):
        """Follows the page up to the secrets. ``edit`` changes the settings."""
        first = self.machines[0]
        first.run(f"cp /root/{version or 'release'}/holdfast* .")
        self.follow("1. The settings", version=version)
        first.run(edit)
        if self.web_port == 443:
            first.run(f"scp old:site/*.pem .{_HTTPS}")
        self.follow("2. The secrets", version=version)

    def move_to_three_machines(self):
        self.begin()
        self.follow("3. The workers")
        self.stop_stock_master()
        self.copy_history()
        self.add_other_machines()

    def copy_history(self):
        from_sqlite, from_postgresql = page.blocks("4. The history")
        self.type(*(from_postgresql if self.web_port == 443 else from_sqlite))

    def add_other_machines(self):
        self.point_name_at(ADDRESS)
        self.follow("5. The other machines")

    def replace(self, machine):
        [(_, commands)] = page.blocks("Replacing a machine")
        machine.destroy()
        self.boot(machine)
        other = next(one for one in self.machines if one is not machine)
        other.run(f"rsync -a --delete /root/site {machine.address}:")
        machine.run(commands)

    def check(self, machine=None):
        """The exit code and the answer of ``holdfast-site check``."""
        done = (machine or self.machines[0]).attempt("holdfast-site check")
        assert done.stdout, done.stderr
        return done.returncode, done.stdout

    def wait_for_yes(self):
        self.machines[0].run("holdfast-site check --wait")

    def point_name_at(self, address):
        self.address = address
        self.old.run(
            "cat >/etc/hosts", f"127.0.0.1 localhost old\n{address} buildbot.example.org\n"
        )

    def hook(self, revision, builder="quick"):
        """Sends a change once, and returns whether it was accepted."""
        change = {"revision": revision, "project": builder, "author": "me", "comments": "c"}
        return (
            request(self.address, self.web_port, "/change_hook/base", change) == b"1 change found"
        )

    def api(self, kind, query=""):
        """A list of Buildbot's REST API. Waits for an answer."""
        path = f"/api/v2/{kind}?{query}"
        answer = json.loads(wait(lambda: request(self.address, self.web_port, path), path))
        return answer[kind.rpartition("/")[2]]

    def results(self, revision, builder):
        """The results of a revision's recent builds, oldest first."""
        builds = self.api(f"builders/{builder}/builds", "property=revision&order=-number&limit=9")
        own = [one for one in builds if revision in one["properties"].get("revision", ())]
        return [one["results"] for one in reversed(own)]

    def build(self, revision):
        assert self.hook(revision)
        wait(lambda: self.results(revision, "quick") == [SUCCESS], f"{revision} is built")

    def starts(self, builder):
        """When the workers have started a builder's commands, and for which revisions."""
        lines = map(str.split, self.old.read(f"/srv/{builder}.starts").splitlines())
        return [(float(at), revision) for at, revision in lines]

    @contextlib.contextmanager
    def long_build(self, revision):
        """Runs a build under a MasterLock during the block, and then waits for its success."""
        self.old.run("touch /srv/hold")
        assert self.hook(revision, "long")
        wait(lambda: revision in dict(self.starts("long")).values(), "the long build runs")
        yield revision
        self.old.run("rm /srv/hold")
        wait(lambda: SUCCESS in self.results(revision, "long"), "the long build has ended")

    def sql(self, statement):
        """Runs statements on the primary, as Buildbot's user."""
        password = self.machines[0].read("/root/site/secrets/pgpass").strip().rpartition(":")[2]
        connection = psycopg2.connect(
            host=self.primary().address, user="buildbot", password=password
        )
        with contextlib.closing(connection), connection, connection.cursor() as cursor:
            cursor.execute(statement)
            return cursor.fetchall() if cursor.description else []

    def in_role(self, role):
        """The reachable machines whose Patroni has a role, such as ``primary`` or ``sync``."""
        return self._those(lambda one: request(one.address, 8008, f"/{role}", seconds=2))

    def primary(self):
        return _only(lambda: self.in_role("primary"), "the primary")

    def active(self):
        return _only(lambda: self._those(_takes_workers), "the active master")

    def addressee(self):
        def has_address(machine):
            return machine.run(f"ip address show to {ADDRESS}")

        return _only(lambda: self._those(has_address), "the address")

    def roles_of(self, machine):
        roles = {
            "primary": [self.primary()],
            "synchronous replica": self.in_role("sync"),
            "active master": [self.active()],
            "address": [self.addressee()],
        }
        return [role for role, machines in roles.items() if machine in machines]

    def arrange(self, machine, roles):
        """Gives a machine these of ``ROLES`` and no others. Only the primary can stay primary."""
        if "primary" not in roles and self.primary() is machine:
            machine.run("/opt/patroni/bin/patronictl -c /etc/patroni switchover --force")
            self.wait_until_whole()
        for role, holder, unit in (
            ("address", self.addressee, "keepalived"),
            ("active master", self.active, "buildbot@master"),
        ):
            stopped = []
            while ((present := holder()) is machine) != (role in roles):
                present.run(f"systemctl stop {unit}")
                stopped.append(present)
            for one in stopped:
                one.run(f"systemctl start {unit}")
        self.wait_until_whole()
        assert set(self.roles_of(machine)) & set(ROLES) == set(roles)

    def wait_for_replicas(self):
        def stream():
            status = json.loads(request(self.primary().address, 8008, "/patroni") or "{}")
            return [one["state"] for one in status.get("replication", ())] == ["streaming"] * 2

        wait(lambda: stream() and self.in_role("sync"), "both replicas stream")

    def wait_until_whole(self):
        """Waits until any machine may fail."""
        self.wait_for_replicas()
        for machine in self.machines:
            for probe in ((machine.address, 7480, "/readyz"), (machine.address, 8011, "/")):
                wait(lambda probe=probe: request(*probe), probe)
        self.active()
        self.addressee()
        self.wait_for_workers()

    def wait_for_workers(self):
        def connected():
            return [one for one in self.api("workers") if one["connected_to"]]

        wait(lambda: len(connected()) == len(WORKERS), "the workers are connected")

    def _those(self, condition):
        return [one for one in self.machines if one.is_reachable and condition(one)]


def _only(find, what):
    return wait(lambda: len(found := find()) == 1 and found[0], f"one machine has {what}")


def _takes_workers(machine):
    with contextlib.suppress(OSError), socket.create_connection((machine.address, 9990), 2):
        return True
    return False
