"""Real Patroni and PostgreSQL require TLS, and the API gets it one machine at a time.

A machine is an address in the test's own network, and a directory in place of its ``/``.
The tests share them, and need root, but no containers.
"""

# guarantee: site-stays-redundant

from __future__ import annotations

import contextlib
import http.client
import json
import os
import re
import select
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import threading
from pathlib import Path
from unittest import mock

import patroni as patroni_package
import psycopg2
import pytest
import sqlalchemy as sa

from holdfast_site import database, directory, host, inner_tls, patroni, render, tls
from tests.quick.site import example
from tests.support.checkout import RELEASES, ROOT, binary
from tests.support.cluster import Cluster, data_directory, run_cluster

from .machines import switch, wait

pytestmark = pytest.mark.full

PLAIN_RELEASE = "0.13.0"
"""The last one whose API has no TLS."""
SITE = example.site()
SESSIONS = """
SELECT usename, ssl FROM pg_stat_activity JOIN pg_stat_ssl USING (pid) WHERE client_addr IS NOT NULL
"""
_PATHS = {name: getattr(tls, name) for name in vars(tls) if isinstance(getattr(tls, name), Path)}


class ForPatroni(Cluster):
    def _first_verb(self, node):
        return [*super()._first_verb(node), "--allow-user", "postgres"]

    def _members(self):
        # The thread of the Python client may have started in another network namespace.
        listed = host.run(binary(), "members", "--endpoints", self.text, "-o", "json")
        return [mock.Mock(voter=one["voter"]) for one in json.loads(listed)["members"]]


class Machine:
    def __init__(self, name, parent, endpoints):
        self.name, self.address = name, SITE.settings.machines[name]
        self.root, self._endpoints = parent / name, endpoints
        self.process = None
        for path in ("etc/patroni", "run/postgresql"):
            (self.root / path).mkdir(parents=True)
        shutil.copy(parent / "passwords.yml", self.root / "etc/patroni")
        paths = {name: self.root / one.relative_to("/") for name, one in _PATHS.items()}
        with mock.patch.multiple(tls, **paths):
            tls.make_files()
        subprocess.run(["chown", "-R", "postgres", self.root], check=True)

    def configure(self, text):
        text = re.sub(r"/(etc/patroni|var/lib|run)/", rf"{self.root}\g<0>", text)
        text = re.sub("credential: .*", f"endpoints: {self._endpoints}", text)
        text = re.sub(r"( +)listen: 0.0.0.0(.*)", r"\1listen: @\2\n\1connect_address: @\2", text)
        text = text.replace("@", self.address) + f"name: {self.name}\n"
        (self.root / "etc/patroni/patroni.yml").write_text(text)

    def start(self):
        variables = {"PYTHONPATH": f"{self.root.parent}:{ROOT}/python", "HOME": str(self.root)}
        with (self.root / "patroni.txt").open("a") as log:
            self.process = subprocess.Popen(
                [sys.executable, "-m", "patroni", self.root / "etc/patroni"],
                env={"PATH": os.defpath, **variables},
                user="postgres",
                cwd=self.root,
                stdout=log,
                stderr=log,
            )

    def stop(self):
        self.process.terminate()
        self.process.wait()
        print(self.name, (self.root / "patroni.txt").read_text()[-3000:])

    @property
    def status(self):
        return patroni.status(self.address) or {}

    def upgrade(self, seed="seed"):
        """The steps of ``up``."""
        host.write(self.root / "etc/patroni/inner.pem", inner_tls.certificate(seed), "postgres")
        self.configure(render.patroni(SITE, programs()))
        self.process.send_signal(signal.SIGHUP)
        wait(lambda: self.api_url().startswith("https:"), f"{self.name} announces TLS")

    def api_url(self):
        members = (patroni.ask(self.address, "/cluster") or {}).get("members", ())
        return "".join(one["api_url"] for one in members if one["name"] == self.name)

    def control(self, *arguments):
        """Runs ``patronictl``, and returns its output."""
        program = (sys.executable, "-c", "from patroni.ctl import ctl; ctl()")
        variables = {"PYTHONPATH": f"{self.root.parent}:{ROOT}/python"}
        done = host.attempt(
            *program, "-c", self.root / "etc/patroni", *arguments, variables=variables
        )
        return done.stdout + done.stderr

    def master(self, hosts="10.0.0.1,10.0.0.2,10.0.0.3"):
        """Connects as this machine's master does."""
        lines = re.sub(r",\n +tls=.*", ")", render.master_lines(SITE))
        names = {"BuildmasterConfig": {"www": {"port": 8010}, "protocols": {"pb": {"port": 9989}}}}
        lines = lines.replace("/etc/holdfast", f"{self.root}/etc/holdfast")
        with mock.patch.dict(os.environ, PGPASSWORD="secret"):
            exec(lines.replace("ci-1,ci-2,ci-3", hosts), {**names, "basedir": "/master"})
            url = names["BuildmasterConfig"]["db"]["db_url"]
            return sa.create_engine(url, poolclass=sa.NullPool).connect()

    def sql(self, statement):
        where = {"host": f"{self.root}/run/postgresql", "user": "postgres"}
        psql = ("psql", "-XAt", " ".join(map("=".join, where.items())))
        return host.run(*host.as_user("postgres"), *psql, given=statement).split()


def programs():
    return max(database._VERSIONS.glob("*/bin/initdb")).parent


def plain(name):
    show = ("git", "-C", ROOT, "show", f"{RELEASES[PLAIN_RELEASE]}:docs/deploy/site/{name}")
    return host.run(*show).replace("/usr/lib/postgresql/15/bin", str(programs()))


@pytest.fixture(scope="module")
def site():
    """The machines of a site whose API has no TLS, with the primary first."""
    with (
        switch(),
        run_cluster(1, kind=ForPatroni) as cluster,
        data_directory() as path,
        contextlib.ExitStack() as owned,
    ):
        path.chmod(0o755)
        shutil.copytree(Path(patroni_package.__file__).parent, path / "patroni")
        install = (sys.executable, "-m", "holdfast.patroni", "install")
        host.run(*install, variables={"PYTHONPATH": f"{path}:{ROOT}/python"})
        (path / "passwords.yml").write_text(directory._passwords())
        machines = [Machine(one, path, cluster.text) for one in SITE.settings.machines]
        for one in machines:
            host.run("ip", "address", "add", f"{one.address}/24", "dev", "switch")
            one.configure(plain("patroni.yml"))
            one.start()
            owned.callback(one.stop)
            wait(lambda one=one: one.status.get("state") == "running", f"{one.name} runs")
            wait(lambda: machines[0].status.get("role") == "primary", "there is a primary")
        wait_until_whole(machines[0])
        machines[0].sql(
            "CREATE USER buildbot PASSWORD 'secret'; CREATE DATABASE buildbot OWNER buildbot"
        )
        yield machines


def wait_until_whole(primary):
    def is_whole():
        streams = primary.status.get("replication", ())
        states = sorted((one["state"], one["sync_state"]) for one in streams)
        return states == [("streaming", "async"), ("streaming", "sync")]

    wait(is_whole, f"both replicas follow {primary.name}")


def assert_all_commit(machines):
    for one in machines:
        with one.master() as connection:
            connection.exec_driver_sql("CREATE TABLE IF NOT EXISTS marks AS SELECT 1")
            connection.exec_driver_sql("INSERT INTO marks VALUES (1)")
            connection.commit()


def switch_over(new, by):
    wait(lambda: patroni.ask(new.address, "/sync") is not None, f"{new.name} may be promoted")
    assert "Successfully" in by.control("switchover", "--force", "--candidate", new.name)
    wait_until_whole(new)


def test_database_and_its_clients_require_tls(site):
    primary, *replicas = site
    assert primary.sql(SESSIONS) == ["replicator|t"] * 2
    assert all(map(is_strict, replicas))
    with pytest.raises(psycopg2.OperationalError, match="no encryption"):
        psycopg2.connect(
            host=primary.address, user="buildbot", password="secret", sslmode="disable"
        )
    for has_tls, refusal in ((False, "does not support SSL"), (True, "channel binding")):
        with (
            relay(primary, has_tls) as address,
            pytest.raises(sa.exc.OperationalError, match=refusal),
        ):
            primary.master(address)


def test_api_gets_tls_one_machine_at_a_time(site):
    first = site[0]
    second = heir_of(site)
    [third] = set(site) - {first, second}
    started = [one.status["postmaster_start_time"] for one in site]
    first.upgrade()
    assert [one.status["postmaster_start_time"] for one in site] == started
    with pytest.raises((OSError, http.client.HTTPException)):
        patroni._get(http.client.HTTPConnection(first.address, 8008), "/patroni")

    # A leader hands over only to a member whose API has answered it.
    switch_over(second, by=first)
    third.upgrade()
    assert_all_commit(site)
    heir = heir_of(site)
    switch_over(heir, by=first)
    second.upgrade()
    switch_over(heir_of(site), by=second)
    assert_all_commit(site)

    reload = ("reload", "--force", "buildbot", first.name)
    assert "Reload request received" in second.control(*reload)
    second.upgrade("seed of another site")
    assert "CERTIFICATE_VERIFY_FAILED" in second.control(*reload)


def heir_of(machines):
    def is_heir(machine):
        return patroni.ask(machine.address, "/sync") is not None

    return wait(lambda: next(filter(is_heir, machines), None), "a replica is synchronous")


def is_strict(replica):
    settings = replica.sql("SELECT conninfo FROM pg_stat_wal_receiver")
    return {"sslmode=require", "channel_binding=require"} <= set(settings)


@contextlib.contextmanager
def relay(primary, has_tls):
    """Yields the address of a relay that declines TLS, or that ends it with its own certificate."""
    file = primary.root / "relay.pem"
    file.write_text(host.run(*tls._NEW_CERTIFICATE))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(file)

    def serve():
        with contextlib.suppress(OSError), contextlib.ExitStack() as owned:
            client = owned.enter_context(listener.accept()[0])
            request = client.recv(8)
            client.sendall(b"S" if has_tls else b"N")
            client = owned.enter_context(context.wrap_socket(client, server_side=True))
            server = owned.enter_context(socket.create_connection((primary.address, 5432)))
            server.sendall(request)
            server.recv(1)
            server = owned.enter_context(ssl._create_unverified_context().wrap_socket(server))
            while data := (source := select.select([client, server], [], [])[0][0]).recv(1 << 16):
                (server if source is client else client).sendall(data)

    with socket.create_server(("10.0.0.254", 5432)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        yield "10.0.0.254"
