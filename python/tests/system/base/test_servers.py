"""Masters inside servers: no two steps overlap, and one always works again.

CI has plain worker processes. A run at full size has uvicorn and gunicorn, from PyPI.
"""

# guarantee: only-a-stop-ends-it, work-stops-first

from __future__ import annotations

import asyncio
import contextlib
import http.client
import json
import signal
import subprocess
import sys
from types import SimpleNamespace

import pytest

from tests.support.checkout import ROOT
from tests.support.claims import token_of
from tests.support.cluster import QUICK_ELECTIONS, run_cluster, wait_until
from tests.support.guide import blocks
from tests.support.ports import reserved
from tests.support.scale import HANG, NEVER, lasting
from tests.support.threads import begin
from tests.system.base.hosts import HOSTED, Hosts

FLAVOURS = ["blocking", "asyncio", "twisted"]
PACKAGES = ["Django==5.2.20", "fastapi==0.170.12", "gunicorn==27.0.1", "uvicorn==0.59.0"]
OLD_TWISTED = "Twisted==22.4.0"
"""The release in Debian 12."""
GUIDE = {one.file: one.code for one in blocks(ROOT / "docs/guides/python.md")}
SHOP = """
import os, time, holdfast
flags = holdfast.Client().state.object("flags", "app").mirror()
def app(_, start):
    time.sleep(0.1)  # so that the other workers take requests too
    start("200 OK", [])
    return [f"{os.getpid()} {flags['new-checkout']}".encode()]
"""


@pytest.fixture
def grouped_cluster():
    """Three nodes, on which the change sources of the hosts ``a`` and ``b`` are one group."""
    with run_cluster(3, QUICK_ELECTIONS) as cluster, cluster.client() as client:
        for host in "ab":
            client.changesources.set_group(client.changesources.find_id(host), "job")
        client.close()
        yield cluster


def test_workers_go_on_through_errors_reloads_kills_and_outages(grouped_cluster, tmp_path):
    workers = {}

    def start(host, flavour):
        process = hosts.start(host, str(HOSTED), flavour)
        workers[process.pid] = (process, host, flavour)
        return process.pid

    def settle():
        return hosts.settle(hosts=2, workers=len(workers))

    with Hosts(grouped_cluster, tmp_path, ttl=NEVER, grace=lasting(2.0)) as hosts:
        for host, flavour in zip("aab", FLAVOURS):
            start(host, flavour)
        settle()
        hosts.fail_in_each_worker()
        settle()
        # A reload: the old worker leaves only when the new one has met its name.
        for pid, (process, host, flavour) in list(workers.items()):
            start(host, flavour)
            settle()
            process.terminate()
            assert process.wait(HANG) == 0
            del workers[pid]
        owner = settle()
        hosts.kill(owner)
        start(*workers.pop(owner)[1:])
        settle()
        hosts.have_an_outage()
        settle()
        for process, *_ in workers.values():
            process.terminate()
        assert [process.wait(HANG) for process, *_ in workers.values()] == [0, 0, 0]
        hosts.check_steps()


@pytest.mark.parametrize("flavour", FLAVOURS)
def test_the_exit_of_a_program_ends_its_step_and_releases(cluster, client, tmp_path, flavour):
    with Hosts(cluster, tmp_path, ttl=NEVER, HOLDFAST_NAMESPACE=client.namespace) as hosts:
        process = hosts.start("a", str(HOSTED), flavour)
        hosts.settle(hosts=1, workers=1)
        process.terminate()
        assert process.wait(HANG) == 0
        hosts.check_steps()
        assert "ERROR" not in hosts.log
    source = client.changesources.find_id("a")
    wait_until(lambda: token_of(client, source) is None, "it is released")


def test_the_lifespan_of_the_guide_runs_a_master(cluster, client, monkeypatch):
    def application(lifespan):
        return SimpleNamespace(
            lifespan=lifespan, state=SimpleNamespace(), get=lambda _: lambda f: f
        )

    async def serve():
        async with app["app"].lifespan(app["app"]):
            values = client.state.object("git-main", "Poller")
            await asyncio.to_thread(wait_until, lambda: values.get("polls", 0), "it works")
            assert (await app["report"]())["error"] is None
        return json.dumps(await app["report"]())

    monkeypatch.setitem(sys.modules, "fastapi", SimpleNamespace(FastAPI=application))
    monkeypatch.setattr("logging.basicConfig", lambda **_: None)
    monkeypatch.setenv("HOLDFAST_ENDPOINTS", cluster.text)
    monkeypatch.setenv("HOLDFAST_NAMESPACE", client.namespace)
    exec(GUIDE["app.py"], app := {})
    assert asyncio.run(serve()) == '{"status": "stopped", "error": null}'


@pytest.fixture(scope="module")
def libraries(tmp_path_factory):
    """A ``PYTHONPATH`` with the servers and the old Twisted."""
    place = tmp_path_factory.mktemp("libraries")
    install = [sys.executable, "-m", "pip", "install", "--quiet", "--target", str(place)]
    subprocess.run([*install, *PACKAGES, OLD_TWISTED], check=True)
    return f"{ROOT / 'python'}:{HOSTED.parent}:{place}"


def server(kind, application, port):
    if kind == "uvicorn":
        return ["-m", "uvicorn", *application.split(), "--workers=3", f"--port={port}"]
    return ["-m", "gunicorn", application, "--workers=3", f"--bind=127.0.0.1:{port}"]


def get(port, path):
    """The body of an answer; None if the server does not listen yet."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=HANG)
    with contextlib.suppress(ConnectionRefusedError), contextlib.closing(connection):
        connection.request("GET", path)
        answer = connection.getresponse()
        assert answer.status == 200
        return answer.read()
    return None


@pytest.mark.full
@pytest.mark.parametrize("kind", ["uvicorn", "gunicorn"])
def test_real_servers_go_on_through_the_same(grouped_cluster, tmp_path, libraries, kind):
    def settle():
        return hosts.settle(hosts=2, workers=6)

    def reload_during_requests():
        old = set(hosts.statuses())
        requests = [begin(get, port, "/hold") for port in ports]
        hosts.until(lambda: len(list(tmp_path.glob("*.request"))) == 2, "both requests run")
        held = {int(path.stem) for path in tmp_path.glob("*.request")}
        for process in servers:
            process.send_signal(signal.SIGHUP)
        # uvicorn replaces one worker after another, and waits for each.
        if kind == "gunicorn":
            hosts.until(lambda: old & set(hosts.statuses()) == held, "the idle workers have left")
            hosts.settle(hosts=2, workers=8)
        for path in tmp_path.glob("*.request"):
            path.unlink()
        assert all(request.result(HANG) for request in requests)
        hosts.until(lambda: not old & set(hosts.statuses()), "all old workers have left")

    application = "--factory hosted:asgi" if kind == "uvicorn" else "hosted:wsgi()"
    hosts = Hosts(grouped_cluster, tmp_path, ttl=10.0, PYTHONPATH=libraries)
    with reserved(range(2)) as ports, hosts:
        servers = [
            hosts.start(it, *server(kind, application, port)) for it, port in zip("ab", ports)
        ]
        settle()
        for _ in range(2):
            hosts.fail_in_each_worker()
            settle()
            reload_during_requests()
            hosts.kill(settle())
            settle()
            hosts.have_an_outage()
            settle()
        for process in servers:
            process.terminate()
        for process in servers:
            process.wait(HANG)
        hosts.check_steps()
    with grouped_cluster.client() as client:
        assert not any(one.lease_id for one in client.masters.list_masters())


# guarantee: mirrors
@pytest.mark.full
def test_each_forked_worker_sees_a_changed_flag(cluster, client, tmp_path, libraries):
    def answers(value):
        pids = set()
        while len(pids) < 4:
            for request in [begin(get, port, "/") for _ in range(8)]:
                pid, flag = request.result(HANG).split()
                assert flag == value
                pids.add(pid)

    flags = client.state.object("flags", "app")
    flags.set("new-checkout", 1)
    (tmp_path / "shop.py").write_text(SHOP)
    hosts = Hosts(
        cluster, tmp_path, NEVER, PYTHONPATH=libraries, HOLDFAST_NAMESPACE=client.namespace
    )
    with reserved([0]) as [port], hosts:
        hosts.start("a", *server("gunicorn", "shop:app", port), "--workers=4", "--preload")
        hosts.until(lambda: hosts.log.count("Booting worker") == 4, "all workers run")
        # No worker has read its copy since the fork.
        flags.set("new-checkout", 2)
        answers(b"2")
        flags.set("new-checkout", 3)
        answers(b"3")


@pytest.mark.full
@pytest.mark.parametrize("kind", ["uvicorn", "gunicorn", "twisted"])
def test_the_guides_programs_work_and_release(cluster, client, tmp_path, libraries, kind):
    for name in ("app.py", "wsgi.py", "jobs.py", "master_twisted.py"):
        (tmp_path / name).write_text(GUIDE[name])
    (tmp_path / "settings.py").write_text("SECRET_KEY = 'test'")
    variables = {"HOLDFAST_NAMESPACE": client.namespace, "DJANGO_SETTINGS_MODULE": "settings"}
    hosts = Hosts(cluster, tmp_path, ttl=NEVER, PYTHONPATH=libraries, **variables)
    with reserved([0]) as [port], hosts:
        command, source, (name, class_name, key) = {
            "uvicorn": (server(kind, "app:app", port), "git-main", ("git-main", "Poller", "polls")),
            "gunicorn": (
                server(kind, "wsgi", port),
                "invoices",
                ("invoices-2027-01", "Job", "done"),
            ),
            "twisted": (["master_twisted.py", "a"], "git-main", ("git-main", "Poller", "polls")),
        }[kind]
        process = hosts.start("a", *command)
        hosts.until(lambda: client.state.object(name, class_name).get(key, None), "it works")
        if kind == "uvicorn":
            hosts.until(lambda: b'"status":"owner"' in get(port, "/master"), "a worker says so")
        process.terminate()
        process.wait(HANG)
        assert token_of(client, client.changesources.find_id(source)) is None
