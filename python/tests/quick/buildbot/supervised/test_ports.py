"""Borrowed sockets accept connections only while the master is active."""

from __future__ import annotations

import os
import socket

import pytest
from twisted.internet import tcp, unix
from twisted.internet.error import CannotListenError
from twisted.internet.testing import MemoryReactorClock, StringTransport
from twisted.web import resource, server

from holdfast.buildbot.adapter.patches import Patches
from holdfast.buildbot.supervised.ports import LAST_REQUEST_S, Ports

pytestmark = pytest.mark.usefixtures("clock")


class Page(resource.Resource):
    isLeaf = True  # noqa: N815

    def render(self, request):
        return server.NOT_DONE_YET if request.path == b"/slow" else b""


@pytest.fixture
def reactor():
    return MemoryReactorClock()


@pytest.fixture
def ports(reactor, supervisor):
    return Ports(reactor, Patches(), supervisor)


def listen(reactor, where):
    site = server.Site(Page(), reactor=reactor)
    if isinstance(where, int):
        port = tcp.Port(where, site, interface="127.0.0.1", reactor=reactor)
    else:
        port = unix.Port(where, site, reactor=reactor)
    port.startListening()
    return port


def test_open_ports_follow_the_role(ports, reactor):
    early, closed = listen(reactor, "early"), listen(reactor, 8010)
    assert reactor.readers == set()
    closed.stopListening()
    ports.accept(True)
    late = listen(reactor, 8010)
    assert (reactor.readers, len(ports.in_use())) == ({early, late}, 2)
    with pytest.raises(CannotListenError, match="in use"):
        listen(reactor, 8010)
    ports.accept(False)
    assert reactor.readers == set()


@pytest.mark.parametrize("is_active", [True, False])
def test_only_open_unix_sockets_are_renewed(ports, reactor, supervisor, is_active):
    ports.accept(is_active)
    port, _ = listen(reactor, "web"), listen(reactor, 8010)
    listen(reactor, "closed").stopListening()
    reactor.advance(0)
    os.unlink("web")
    ports.renew()
    assert (len(supervisor.lent), port in reactor.readers) == (4, is_active)
    with socket.socket(socket.AF_UNIX) as client:
        client.connect("web")
        port.socket.accept()[0].close()


@pytest.mark.parametrize("case", ["idle", "arriving", "slow"])
def test_kept_connection_of_a_former_master_ends_without_losing_a_request(ports, reactor, case):
    get = b"GET /%s HTTP/1.1\r\n\r\n" % case.encode()
    ours, theirs = socket.socketpair()
    wire, channel = StringTransport(), server.Site(Page(), reactor=reactor).buildProtocol(None)
    wire.fileno = ours.fileno
    channel.makeConnection(wire)
    ports.accept(True)
    channel.dataReceived(get)
    assert not wire.disconnecting
    with ours, theirs:
        if case == "arriving":
            theirs.send(get)
        ports.accept(False)
        reactor.advance(LAST_REQUEST_S)
    if case != "idle":
        assert not wire.disconnecting
        channel._channel.requests[0].finish() if case == "slow" else channel.dataReceived(get)
        assert b"Connection: close" in wire.value()
    assert wire.disconnecting
