"""A started master under uWSGI runs only in a worker, and hands over when that worker ends."""

# guarantee: only-a-stop-ends-it, work-stops-first

from __future__ import annotations

import signal
import sys
from pathlib import Path

import pytest

from tests.support.claims import token_of
from tests.support.ports import reserved
from tests.support.scale import HANG, NEVER
from tests.system.base.hosts import Hosts
from tests.system.base.test_servers import get

PROGRAM = str(Path(sys.executable).with_name("pyuwsgi"))
APPLICATION = """
import hosted

hosted.start(hosted.Client(), hosted.blocking_work)

def application(environment, start_response):
    start_response("200 OK", [])
    return [b"served"]
"""
HOOK = """
import sys, uwsgi
uwsgi.atexit = lambda: print("the application's hook has run", file=sys.stderr, flush=True)
"""


@pytest.fixture
def hosts(cluster, client, tmp_path):
    with Hosts(cluster, tmp_path, ttl=NEVER, HOLDFAST_NAMESPACE=client.namespace) as hosts:
        yield hosts


@pytest.fixture
def port():
    with reserved([0]) as [port]:
        yield port


@pytest.fixture
def serve(hosts, port, tmp_path):
    def serve(options, application=APPLICATION):
        (tmp_path / "wsgi.py").write_text(application)
        fixed = f"--http-socket=127.0.0.1:{port} --wsgi-file=wsgi.py --need-app --enable-threads"
        return hosts.start("a", PROGRAM, *fixed.split(), *options.split())

    return serve


@pytest.mark.parametrize(
    ("options", "advice"),
    [
        ("--master", "set lazy-apps"),
        ("--processes=2", "set lazy-apps"),
        ("--gevent=20 --gevent-monkey-patch", "set gevent-early-monkey-patch"),
    ],
)
def test_a_start_before_a_fork_or_a_patch_is_refused(hosts, serve, options, advice):
    assert serve(options).wait(HANG) != 0
    assert "RuntimeError: a master cannot start" in hosts.log
    assert advice in hosts.log


def test_a_lone_process_is_no_parent(hosts, serve):
    server = serve("")
    assert hosts.settle(hosts=1, workers=1) == server.pid


@pytest.mark.parametrize(
    ("options", "application", "number"),
    [
        ("", HOOK + APPLICATION, signal.SIGHUP),
        ("--gevent=20", HOOK + APPLICATION, signal.SIGTERM),
        ("--gevent=20 --gevent-early-monkey-patch", APPLICATION + HOOK, signal.SIGHUP),
    ],
    ids=["threads", "gevent", "patched"],
)
def test_the_end_of_a_worker_ends_its_step_and_releases(
    hosts, serve, port, client, options, application, number
):
    server = serve(f"--master --lazy-apps --die-on-term --exit-on-reload {options}", application)
    hosts.settle(hosts=1, workers=1)
    assert get(port, "/") == b"served"  # Only now does the worker handle signals.
    server.send_signal(number)
    server.wait(HANG)
    hosts.check_steps()
    assert token_of(client, client.changesources.find_id("a")) is None
    assert "the application's hook has run" in hosts.log
