"""A site's users see the same on stock Buildbot and under the supervisor."""

# guarantee: site-policy-is-kept, drop-in-supervisor

from __future__ import annotations

import json
import os
import signal
import subprocess
import urllib.request
from datetime import datetime, timedelta, timezone
from hashlib import sha1

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from tests.support.cluster import wait_until
from tests.support.scale import HANG, report

from ..site.machines import switch
from .demanding import worker_command
from .rig import SUCCESS, Hooks

CONFIG = """
from tests.system.buildbot.supervised.demanding import extend
extend(site, builder, until, host={host!r}, pb={pb}, web={web})
"""
MSGPACK = """
site['protocols']['msgpack_experimental_v7'] = {{'port': {}}}
site['workers'].append(worker.Worker('packer', 'secret'))
builder('packed', 'packer', steps.ShellCommand(command='true'))
"""
NGINX = """
daemon off; master_process off; pid nginx.pid;
events {{}}
http {{
  access_log off;
  client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .;
  scgi_temp_path .;
  map $http_upgrade $upgrading {{ default upgrade; "" ""; }}
  upstream master {{ server 127.0.0.1:{behind}; keepalive 8; }}
  server {{
    listen 127.0.0.1:{front};
    location / {{
      proxy_pass http://master;
      proxy_http_version 1.1;
      proxy_set_header Host $http_host;
      proxy_set_header Upgrade $http_upgrade;
      proxy_set_header Connection $upgrading;
    }}
  }}
}}
"""
LOGINS = 10


class Users:
    """What people and workers do at the site of :mod:`.demanding`."""

    def __init__(self, rig, host, web, more=""):
        self.rig, self._host = rig, host
        self.addresses = {f"127.0.0.1:{web}", f"{f'[{host}]' if ':' in host else host}:{rig.pb}"}
        rig.configure(CONFIG.format(host=host, pb=rig.pb, web=web) + more)
        (rig.directory / "key.pem").write_bytes(key_and_certificate())

    def start_workers(self):
        for name in ("w", "w2"):
            self.rig.spawn(worker_command(self.rig.path, name, self._host, self.rig.pb))

    def visit(self, name):
        """Uses each part of the site once."""
        rig = self.rig
        assert [self._log_in() for _ in range(LOGINS)] == ["alice"] * LOGINS
        self.build("deploy", name)
        self.assert_deployed(name)
        container = json.loads((rig.path / "container.json").read_text())
        # Buildbot finds its old containers by this name.
        home = sha1(f"{os.uname().nodename}:{rig.directory}".encode()).hexdigest()[:6]
        assert container["Id"] == f"buildbot-box-{home}"
        assert (container["BUILDMASTER"], container["BUILDMASTER_PORT"]) == ("ci", str(rig.pb))
        assert set(rig.listening()) == self.addresses

    def assert_deployed(self, name):
        """The site has reconfigured itself with an upload, and a container can download that."""
        wait_until(lambda: self.rig.title() == name, self.rig.title)
        self.build("fetch")
        assert (self.rig.path / "box/fetch/build/fetched").read_text() == name
        wait_until(lambda: not list(self.rig.path.glob("buildbot-*")), "the container is removed")

    def build(self, builder, revision="r"):
        before = self.rig.results(builder)
        self.rig.hook(builder, revision)
        self.rig.wait_results(builder, [*before, SUCCESS])

    def _log_in(self):
        url = f"http://127.0.0.1:{self.rig.web}/"
        digest = urllib.request.HTTPDigestAuthHandler()
        digest.add_password("buildbot", url, "alice", "secret")
        opener = urllib.request.build_opener(digest, urllib.request.HTTPCookieProcessor())
        opener.open(f"{url}auth/login", None, HANG).close()
        with opener.open(f"{url}config", None, HANG) as answer:
            return json.load(answer)["user"].get("username")


class AllUsers(Users):
    """Adds IPv6, nginx, a browser and a msgpack worker."""

    def __init__(self, rig):
        behind, packed = rig.ports[2:]
        super().__init__(rig, "::1", behind, MSGPACK.format(packed))
        self.addresses.add(f"0.0.0.0:{packed}")
        (rig.path / "nginx.conf").write_text(NGINX.format(front=rig.web, behind=behind))
        rig.spawn(["nginx", "-p", rig.path, "-e", "stderr", "-c", "nginx.conf"])

    def start_workers(self):
        super().start_workers()
        rig = self.rig
        login = ("packer", "127.0.0.1", rig.ports[3], "msgpack_experimental_v7")
        rig.spawn(worker_command(rig.path, *login))

    def visit(self, name):
        super().visit(name)
        self.build("packed")

    def page_after_login(self, name):
        """The body of the page that Chromium shows, with a new profile."""
        command = ["chromium", "--headless", "--no-sandbox", "--disable-background-networking"]
        command += [f"--user-data-dir={self.rig.path}/profile-{name}", "--dump-dom"]
        command += ["--virtual-time-budget=5000"]
        command += [f"http://alice:secret@127.0.0.1:{self.rig.web}/auth/login"]
        done = subprocess.run(command, capture_output=True, text=True, check=True, timeout=3 * HANG)
        return done.stdout.partition("<body")[2]


def key_and_certificate():
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(timezone.utc)
    name = x509.Name.from_rfc4514_string("CN=ci")
    unsigned = x509.CertificateBuilder(name, name, key.public_key(), 1, now, now + timedelta(1))
    private = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    return private + unsigned.sign(key, hashes.SHA256()).public_bytes(Encoding.PEM)


def from_stock_to_supervisor(users, visit):
    rig = users.rig
    rig.start_stock()
    users.start_workers()
    visit("stock")
    rig.buildbot("stop", "--no-wait")
    rig.wait_gone()
    rig.run("start")
    visit("healthy")
    status = rig.status()
    node = rig.listening(of=[status["node"]["pid"]])
    assert [address.partition(":")[0] for address in node] == ["127.0.0.1"] * 2
    assert status["warnings"] == []


def restart_during_a_deployment(users, period):
    """The build uploads and reconfigures on the old master, which has handed over its role."""
    rig = users.rig
    rig.wait_healthy()
    rig.hook("slow-deploy", "deployed in a drain")
    wait_until((rig.path / "go.pid").exists, "the build runs")
    with Hooks(rig, period, branch="unbuilt") as hooks:
        hooks.wait_for_next()
        rig.run("restart")
        hooks.wait_for_next()
    assert hooks.failed == []
    stored = rig.query("SELECT revision FROM changes WHERE branch = 'unbuilt'")
    assert sorted(one for (one,) in stored) == sorted(hooks.accepted)
    (rig.path / "go").touch()
    rig.wait_results("slow-deploy", [SUCCESS])
    users.assert_deployed("deployed in a drain")
    return hooks


def test_login_tls_docker_uploads_and_own_reconfiguration(new_rig):
    with new_rig() as rig:
        users = Users(rig, "127.0.0.1", rig.web)
        from_stock_to_supervisor(users, users.visit)
        restart_during_a_deployment(users, period=1.0)


@pytest.mark.full
@pytest.mark.timeout(20 * HANG)
def test_with_ipv6_nginx_msgpack_and_a_browser_also_after_a_kill(new_rig):
    """In its own network, because the port of msgpack listens on all addresses."""
    with switch(), new_rig() as rig:
        users = AllUsers(rig)

        def visit_with_browser(name):
            users.visit(name)
            assert "alice" in users.page_after_login(name)

        from_stock_to_supervisor(users, visit_with_browser)
        os.kill(killed := rig.active(), signal.SIGKILL)
        rig.active(but=killed)
        users.visit("after a kill")
        hooks = restart_during_a_deployment(users, period=0.1)
        report("hooks through nginx during a restart, none of which failed", hooks.sent)
        users.visit("after a restart")
        rig.wait_healthy()
        assert rig.status()["warnings"] == []
