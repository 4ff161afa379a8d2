"""With ``docs/deploy/haproxy.cfg``, workers, hooks and browsers reach one of two active masters.

Each test has its own site, so that a master which a failure leaves frozen fails no other test.
"""

from __future__ import annotations

import http.client
import json
import math
import signal
import socket
import sys
import time
import urllib.parse

import pytest

from tests.support.buildbot.masters import now
from tests.support.cluster import run_cluster
from tests.support.scale import HANG, NEVER, bound, is_timed, report
from tests.system.buildbot.haproxy import HAProxy, without_standby

from .farm import GRACE, LEASE, RETRY, SUCCESS, WORKER

INTER = 0.5
"""The time between two checks, in seconds."""
PING, PONG = b"\x89\x80\0\0\0\0", b"\x8a\0"


def for_active_masters(fall):
    """The manual's file, with shorter times."""
    inter = f"inter {INTER * 1000:.0f}ms"
    text = without_standby().replace("inter 5s fall 14", f"{inter} fall {fall}")
    # The worker then goes where the hooks go.
    text = text.replace("balance leastconn", "balance first")
    # On a loaded machine, a living master could fail three quick checks of its web port.
    return text.replace("inter 1s", inter) if is_timed() else text


class Front(HAProxy):
    """HAProxy in front of a farm, and the only worker behind it."""

    def __init__(self, farm):
        super().__init__(farm)
        self.fall = math.ceil((farm.plugin["lease"] + GRACE) / (2 * INTER)) + 1
        """Computed with the formula in the manual."""
        self.start(for_active_masters(self.fall))
        self._connect_worker()

    def wait_up(self):
        both = [
            (name, host) for name in ("workers", "requests", "open") for host in self.farm.hosts
        ]
        self.farm.wait(lambda: all(self.is_up(*one) for one in both), "HAProxy uses both masters")

    def connection(self, source="127.0.0.1"):
        opened = http.client.HTTPConnection("127.0.0.1", self.ports[1], HANG, (source, 0))
        self.farm.owned.callback(opened.close)
        return opened

    def send_hook(self, revision, project="unbuilt"):
        """Returns the connection, without waiting for the answer."""
        change = {"revision": revision, "project": project, "branch": "main", "repository": "r"}
        query = urllib.parse.urlencode({**change, "author": "me", "comments": "c"})
        connection = self.connection()
        connection.request("POST", f"/change_hook/base?{query}")
        return connection

    def hook(self, revision, project="unbuilt"):
        assert self.send_hook(revision, project).getresponse().read() == b"1 change found"

    def _connect_worker(self):
        """Starts the worker, which goes to the master that gets the hooks."""
        farm, connected = self.farm, "SELECT masterid FROM connected_workers"
        self.wait_up()
        worker = [sys.executable, "-c", WORKER, "worker-a", str(self.ports[0]), farm.path]
        self.spawn(worker)
        farm.wait(lambda: farm.hosts[0].id in farm.column(connected), "the worker connects")

    def start_build(self, revision):
        """Returns the master that runs the build, and the other one."""
        self.hook(revision, project="")
        _, host = self.farm.running(revision)
        return host, next(other for other in self.farm.hosts if other is not host)

    def websocket_to(self, host):
        """Opens a websocket that is routed to this master."""
        count = "return len(master.www.root.children[b'ws']._factory.sockets)"
        host.ask("""
        factory = master.www.root.children[b"ws"]._factory
        build, factory.sockets = factory.buildProtocol, []
        factory.buildProtocol = lambda address: factory.sockets.append(address) or build(address)
        """)
        upgrade = (
            b"GET /ws HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
            b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
        )
        # HAProxy chooses the master by the client's address.
        for nth in range(1, 20):
            wire = socket.create_connection(
                ("127.0.0.1", self.ports[1]), HANG, (f"127.0.0.{nth}", 0)
            )
            self.farm.owned.enter_context(wire).sendall(upgrade)
            assert wire.recv(4096).startswith(b"HTTP/1.1 101")
            if host.ask(count):
                return wire
        raise AssertionError(f"no websocket has reached {host.name}")


@pytest.fixture
def lease():
    return LEASE


@pytest.fixture
def front(new_farm, lease):
    with run_cluster(1) as cluster, new_farm(cluster, a={}, b={}) as farm:
        farm.plugin["lease"] = lease
        for host in farm.hosts:
            host.write_config()
            host.start()
        for host in farm.hosts:
            host.wait_running()
        yield Front(farm)


def wait_built_again(farm, revision, heir):
    wanted = [(RETRY, False), (SUCCESS, True)]
    heir_id = heir.id
    farm.wait(
        lambda: [(one[3], one[2] == heir_id) for one in farm.builds(revision)] == wanted,
        "the other master builds it again",
    )


def test_event_stream_gets_its_filter_and_its_events(front):
    connection = front.connection()
    connection.request("GET", "/sse/listen")
    stream = connection.getresponse()
    assert stream.readline() == b"event: handshake\n"
    name = stream.readline().split()[1].decode()
    # Twice, because if the masters took turns, one of the requests would fail.
    for kind in ("changes/*/new", "builds/*/new"):
        adding = front.connection()
        adding.request("GET", f"/sse/add/{name}/{kind}")
        assert adding.getresponse().status == 200
    front.hook("streamed")
    event = next(line for line in stream if line.startswith(b"data: "))
    assert json.loads(event[6:])["message"]["revision"] == "streamed"
    connection.close()


# The freeze lasts until two hooks are answered, which has a time bound only in a timed run.
@pytest.mark.parametrize("lease", [LEASE if is_timed() else NEVER])
def test_short_freeze_moves_hooks_but_neither_browsers_nor_the_worker(front):
    farm = front.farm
    with farm.holding("main"):
        host, _ = front.start_build("short")
        websocket = front.websocket_to(host)
        front.wait_up()
        frozen = host.signal(signal.SIGSTOP)
        early = [front.send_hook(f"early-{nth}") for nth in range(2)]
        farm.wait(lambda: not front.is_up("requests", host), "HAProxy avoids it")
        assert now() - frozen < bound(6 * INTER + 0.5)
        for nth in range(2):
            front.hook(f"late-{nth}")
        time.sleep(max(0, frozen + GRACE - 0.5 - now()))
        host.signal(signal.SIGCONT)
        assert [one.getresponse().read() for one in early] == [b"1 change found"] * 2
    farm.wait(lambda: farm.results("short") != [None], "the build ends")
    assert farm.results("short") == [SUCCESS]
    websocket.sendall(PING)
    assert websocket.recv(2) == PONG
    stored = farm.column("SELECT revision FROM changes WHERE revision LIKE 'early-_'")
    assert sorted(stored) == ["early-0", "early-1"]
    # The health checks that piled up meanwhile broke no port and left no noise in the log.
    host.hook("thawed", "unbuilt")
    assert "Traceback" not in host.log()


def test_long_freeze_moves_the_worker(front):
    farm = front.farm
    front.wait_up()
    with farm.holding("main"):
        host, heir = front.start_build("long")
        frozen = host.signal(signal.SIGSTOP)
        farm.wait(lambda: not front.is_up("workers", host), "HAProxy gives it up")
        assert LEASE + GRACE <= now() - frozen < bound(2 * INTER * front.fall + 1)
    wait_built_again(farm, "long", heir)
    report("HAProxy: from a freeze until its build has run again", f"{now() - frozen:.1f} s")
    host.signal(signal.SIGCONT)
    assert host.process.wait(HANG) == 75


def test_kill_moves_the_worker_and_repeats_no_hook(front):
    farm = front.farm
    with farm.holding("main"):
        host, heir = front.start_build("killed")
        # It stores the next hook's change, and dies before it answers.
        host.ask("""
        import os, signal
        add = master.data.updates.addChange

        async def add_and_die(**change):
            await add(**change)
            os.kill(os.getpid(), signal.SIGKILL)

        master.data.updates.addChange = add_and_die
        """)
        assert front.send_hook("fatal").getresponse().status == 502
        # The kernel may close that connection before it closes the port.
        host.process.wait(HANG)
        # HAProxy may still count the master as healthy.
        for nth in range(3):
            front.hook(f"after-{nth}")
        connected, heir_id = "SELECT masterid FROM connected_workers", heir.id
        farm.wait(lambda: heir_id in farm.column(connected), "the worker moves", bound(4))
    changes = farm.column("SELECT revision FROM changes")
    assert len(set(changes)) == len(changes), "a hook was repeated"
    wait_built_again(farm, "killed", heir)


def test_without_the_cluster_the_worker_stays_and_hooks_arrive(front):
    farm = front.farm
    with farm.holding("main"):
        front.start_build("no cluster")
        farm.cluster.kill(0)
        time.sleep(2 * INTER * front.fall + 0.5)
        for nth in range(2):
            front.hook(f"no cluster-{nth}")
    farm.wait(lambda: farm.results("no cluster") != [None], "the build ends")
    assert farm.results("no cluster") == [SUCCESS]
