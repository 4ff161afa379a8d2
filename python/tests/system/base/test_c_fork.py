"""The client works in a child that was forked in C, where Python's fork hooks do not run."""

# guarantee: fork-and-signal-safety

from __future__ import annotations

import contextlib
import http.client
import os
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.support.checkout import ROOT
from tests.support.scale import HANG, report, scale
from tests.system.base.test_exit import run  # noqa: F401 - fixture

APPLICATION = """
from holdfast import Client
from holdfast._engine import loop

client = Client({endpoints!r}, namespace={namespace!r}, deadline=60)
page = client.state.get_object_id("page", "Test")
# Without the hooks, CPython itself can hang if any thread waits for the GIL during the fork.
loop._REST_SECONDS = 60
loop.here().call_soon(loop.here()._timers.clear)
loop.let_rest()

def application(environment, start_response):
    with client.locks.hold("page", ttl=600) as held:
        client.state.add(page, "visits", fence=held.fence)
    start_response("200 OK", [])
    return [b"counted"]
"""


@contextlib.contextmanager
def uwsgi(application):
    """Runs two workers with four threads each, and yields their address."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = [Path(sys.executable).with_name("pyuwsgi"), "--wsgi-file", application]
        command += ["--master", "--processes=2", "--threads=4", "--need-app", "--disable-logging"]
        command += [f"--http-socket=fd://{listener.fileno()}", f"--pythonpath={ROOT / 'python'}"]
        server = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, pass_fds=[listener.fileno()], start_new_session=True
        )
        address = listener.getsockname()
    try:
        yield address
    finally:
        os.killpg(server.pid, signal.SIGKILL)
        server.wait()


def get(address):
    with contextlib.closing(http.client.HTTPConnection(*address, timeout=HANG)) as connection:
        connection.request("GET", "/")
        return connection.getresponse().read()


# A request's thread gets the id that the package's thread had in the master.
def test_all_threads_of_uwsgi_make_calls(cluster, client, tmp_path):
    application, count = tmp_path / "application.py", scale(1_000, 32)
    application.write_text(APPLICATION.format(endpoints=cluster.text, namespace=client.namespace))
    with uwsgi(application) as address, ThreadPoolExecutor(16) as threads:
        assert list(threads.map(get, [address] * count)) == [b"counted"] * count
    page = client.state.get_object_id("page", "Test")
    assert int(client.state.get(page, "visits").value) == count
    report("requests to uWSGI with threads that take a lock", f"{count}, 0 failures")


def test_child_keeps_nothing_of_its_parent(run, tmp_path):  # noqa: F811
    said = run(f"""
        import ctypes
        from holdfast._engine import jitter, loop, tls
        from holdfast.instance import Instance

        os.chdir({str(tmp_path)!r})
        parents, sockets, lock = Instance.from_file("a"), loop.here()._sockets, tls._setting_up()
        if ctypes.PyDLL(None).fork() == 0:
            own = Instance.from_file("b")
            connect().locks.get("job")
            assert all(sock.fileno() < 0 for sock in sockets)
            assert parents._lock.descriptor < 0 <= own._lock.descriptor
            assert tls._setting_up() is not lock
        else:
            assert os.wait()[1] == 0
        say(jitter.uniform(0, 1))
        os._exit(0)
    """)
    assert len(set(said)) == 2
