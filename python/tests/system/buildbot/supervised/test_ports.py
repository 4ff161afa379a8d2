"""The supervisor listens where stock Buildbot does, and only the active master accepts.

The tests of this file build on each other.
"""

# guarantee: site-policy-is-kept, drop-in-supervisor

from __future__ import annotations

import http.client
import json
import os
import signal
import socket
import stat

import pytest

from tests.support.cluster import wait_until
from tests.support.scale import HANG, scale

SERVICE = """
from buildbot.util.service import BuildbotService
from twisted.application import strports
from twisted.internet import protocol

class Tell(protocol.Protocol):
    def connectionMade(self):
        self.transport.write(b'%d' % os.getpid())
        self.transport.loseConnection()

class Teller(BuildbotService):
    name = 'teller'

    async def startService(self):
        self.port = strports.listen('unix:teller:mode=640', protocol.Factory.forProtocol(Tell))
        await super().startService()

    async def stopService(self):
        await self.port.stopListening()
        await super().stopService()

site['services'] = [Teller()]
"""
TRY = """
site['schedulers'].append(schedulers.Try_Userpass(
    name='try', builderNames=['quick'], port='tcp:{}:interface=127.0.0.1', userpass=[('a', 'b')]))
"""


@pytest.fixture(scope="module")
def rig(new_rig):
    with new_rig() as made:
        made.configure(SERVICE + TRY.format(made.ports[2]))
        made.run("start")
        made.start_workers("w2")
        yield made


def told(rig):
    with socket.socket(socket.AF_UNIX) as end:
        end.settimeout(HANG)
        end.connect(f"/proc/{rig.status()['supervisor']['pid']}/cwd/teller")
        return int(end.recv(100))


def test_only_the_configured_addresses_are_open(rig):
    wanted = [f"127.0.0.1:{port}" for port in rig.ports[:3]]
    wait_until(lambda: rig.listening() == wanted, rig.listening)
    assert stat.S_IMODE((rig.directory / "teller").stat().st_mode) == 0o640


def test_web_port_outlives_clients_that_leave_after_the_headers(rig):
    for _ in range(scale(1000, 200)):
        with socket.create_connection(("127.0.0.1", rig.web), HANG) as client:
            client.sendall(b"GET /api/v2/builders HTTP/1.1\r\nHost: ci\r\n\r\n")
            assert client.recv(12) == b"HTTP/1.1 200"
    for _ in range(20):
        assert len(json.loads(rig.get("api/v2/builders"))["builders"]) == 2


def test_connection_to_a_service_waits_for_the_new_active_master(rig):
    killed = rig.active()
    assert {told(rig) for _ in range(20)} == {killed}
    os.kill(killed, signal.SIGKILL)
    wait_until(lambda: killed not in rig.processes(), "the master has ended")
    assert told(rig) == rig.active(but=killed)


def test_draining_master_closes_its_kept_connections_and_a_removed_port_closes(rig):
    rig.wait_healthy()
    rig.begin_long_build()
    kept = http.client.HTTPConnection("127.0.0.1", rig.web, timeout=HANG)
    kept.request("GET", "/config")
    kept.getresponse().read()
    rig.configure(SERVICE)
    rig.run("restart")
    assert kept.sock.recv(1) == b""
    assert {told(rig) for _ in range(20)} == {rig.active()}
    wait_until(lambda: len(rig.listening()) == 2, rig.listening)
    assert rig.pids("draining")
    (rig.path / "go").touch()
    rig.wait_healthy()
    assert told(rig) == rig.active()


def test_reconfiguration_moves_a_port_to_another_address_and_number(rig):
    for address, port in (("127.0.0.2", rig.web), ("127.0.0.1", rig.ports[3])):
        rig.configure(f"site['www']['port'] = 'tcp:{port}:interface={address}'")
        assert rig.run("reconfig") == "Reconfigured.\n"
        wanted = sorted([f"{address}:{port}", f"127.0.0.1:{rig.pb}"])
        wait_until(lambda wanted=wanted: rig.listening() == wanted, rig.listening)
    assert not (rig.directory / "teller").exists()
    rig.web = rig.ports[3]
    os.kill(killed := rig.active(), signal.SIGKILL)
    wait_until(lambda: killed not in rig.processes(), "the master has ended")
    assert rig.title() == "first"
