"""The site's listening sockets outlast its masters, and close when none needs them."""

# guarantee: drop-in-supervisor

from __future__ import annotations

import contextlib
import errno
import os
import secrets
import socket
from pathlib import Path

import pytest

from holdfast.buildbot.supervisor.sockets import Sockets, name_of
from tests.support.ports import reserved

WEB = name_of(socket.AF_UNIX, "web")


@pytest.fixture
def kept(machine):
    with contextlib.closing(machine.site.sockets) as sockets:
        yield sockets


@pytest.fixture
def ports():
    with reserved([0, 1]) as both:
        yield both


def tcp(port, address="127.0.0.1"):
    return name_of(socket.AF_INET, address, port)


def borrow(machine, master, name, needed=()):
    """Returns the supervisor's answer to a master: an error's number and text, or 0."""
    master.loans.send({"name": name, "mode": 0o600, "needed": list(needed)})
    next(one for one in machine.site.twins if one.pid == master.pid).lend(machine.site.sockets)
    return master.loans.socket.recv(1000).decode().strip()


@pytest.mark.parametrize("kind", ["tcp", "file", "abstract"])
def test_connection_waits_for_the_next_master(kept, ports, kind):
    abstract = name_of(socket.AF_UNIX, f"\0{secrets.token_hex()}")
    name = {"tcp": tcp(ports[0]), "file": WEB, "abstract": abstract}[kind]
    first = kept.lend(name, 0o600, None)
    with socket.socket(first.family) as client:
        client.connect(first.getsockname())
        assert (kept.lend(name, 0o600, None), kept.renewals) == (first, 0)
        first.accept()[0].close()


def test_deleted_unix_socket_comes_back_with_its_mode_and_masters_are_told(machine, kept):
    active, _ = machine.pair()
    kept.lend(WEB, 0o640, None)
    os.unlink("web")
    kept.lend(WEB, 0o640, None)
    machine.wait(1)
    assert (os.stat("web").st_mode & 0o777, machine.orders(active).renewals) == (0o640, 1)


def test_socket_file_of_another_program_is_replaced_only_when_it_is_stale(kept):
    unrelated = kept.lend(name_of(socket.AF_UNIX, "workers"), 0o600, None)
    with contextlib.closing(Sockets()) as others:
        others.lend(WEB, 0o600, None)
        with pytest.raises(OSError, match="in use"):
            kept.lend(WEB, 0o600, [])
    with socket.socket(socket.AF_UNIX) as stale:
        stale.bind("web")
    kept.lend(WEB, 0o600, [])
    assert unrelated.fileno() >= 0


def test_other_file_is_never_replaced_by_a_socket(kept):
    Path("web").write_text("data")
    with pytest.raises(OSError, match="in use"):
        kept.lend(WEB, 0o600, [])
    assert Path("web").read_text() == "data"


@pytest.mark.usefixtures("kept")
def test_master_is_told_why_it_cannot_listen(machine, ports):
    _, standby = machine.pair()
    assert borrow(machine, standby, tcp(ports[0])) == "0"
    with socket.create_server(("127.0.0.1", ports[1])):
        answer = borrow(machine, standby, tcp(ports[1]))
    assert answer == f"{errno.EADDRINUSE} {os.strerror(errno.EADDRINUSE)}"
    too_long = name_of(socket.AF_UNIX, "x" * 200)
    assert borrow(machine, standby, too_long) == "-1 AF_UNIX path too long"


def test_only_the_active_master_moves_a_port_and_only_if_it_can(machine, kept, ports):
    active, standby = machine.pair()
    # Two names of one address collide as 127.0.0.1 and 0.0.0.0 do.
    old, new = tcp(ports[0]), tcp(ports[0], "127.1")
    first = kept.lend(old, 0, None)
    assert "use reconfig" in borrow(machine, standby, new)
    assert "in use" in borrow(machine, active, new, needed=[old])
    assert borrow(machine, active, name_of(socket.AF_INET6, "no address", ports[0])) != "0"
    assert first.fileno() >= 0
    assert (borrow(machine, active, new), first.fileno()) == ("0", -1)


@pytest.mark.parametrize("user", ["old", "active", "standby"])
def test_socket_closes_if_only_a_draining_master_uses_it(machine, kept, user):
    masters = dict(zip(["old", "active", "standby"], machine.trio()))
    kept.lend(WEB, 0o600, None)
    masters[user].says(ports=[WEB])
    machine.wait(2)
    assert os.path.exists("web")
    machine.wait(1)
    assert os.path.exists("web") == (user != "old")


def test_sockets_stay_open_while_no_master_is_active(machine, kept):
    active, _ = machine.pair()
    kept.lend(WEB, 0o600, None)
    active.exits(1)
    machine.wait(10)
    assert os.path.exists("web")
