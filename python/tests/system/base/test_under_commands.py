"""The client reads the grants that the real commands pass on."""

# guarantee: fenced-writes

from __future__ import annotations

import json
import os
import sys

import pytest

from holdfast import Client, StaleFence
from tests.support.checkout import ROOT, binary
from tests.support.cluster import run_cluster, run_holdfast, wait_until
from tests.support.scale import HANG, NEVER

CLAIM = ["changesource", "claim", "job", "--as=a", f"--ttl={NEVER:.0f}s", "--"]
LOCK = ["lock", "deploy", f"--ttl={NEVER:.0f}s", "--"]
PRELUDE = """
import os, time, holdfast
values = holdfast.Client().state.object("a", "A")
values.set("under", True)
"""


@pytest.fixture
def under(cluster, client, monkeypatch):
    """Runs a program under a command, and returns its output."""

    def under(command, program):
        environment = {**cluster.environment, **place, "PYTHONPATH": str(ROOT / "python")}
        return run_holdfast(environment, *command, sys.executable, "-c", PRELUDE + program)

    place = {"HOLDFAST_ENDPOINTS": cluster.text, "HOLDFAST_NAMESPACE": client.namespace}
    for name, value in place.items():
        monkeypatch.setenv(name, value)
    return under


@pytest.mark.parametrize(
    ("command", "origin"), [(CLAIM, "the claim of job"), (LOCK, "lock deploy")]
)
def test_a_write_after_the_end_of_a_command_is_refused(under, monkeypatch, command, origin):
    monkeypatch.setenv("HOLDFAST_GRANTS", under(command, "print(os.environ['HOLDFAST_GRANTS'])"))
    with Client() as late:
        values = late.state.object("a", "A")
        with pytest.raises(StaleFence, match=f"inherited from {origin};"):
            values.set("under", False)
        assert values.get("under") is True


def test_another_cluster_at_the_same_ports_refuses_a_write(monkeypatch):
    with run_cluster(1) as cluster:
        monkeypatch.setenv("HOLDFAST_GRANTS", cluster.run(*LOCK, "printenv", "HOLDFAST_GRANTS"))
        cluster.replace()
        with cluster.client() as late, pytest.raises(StaleFence, match="has replaced cluster"):
            late.state.object("a", "A").set("key", 1)


def test_after_a_restore_a_daemon_goes_on_only_if_its_lock_was_released_before(
    monkeypatch, tmp_path
):
    def grants(script=":"):
        listed = cluster.run(*LOCK, "sh", "-c", f"printenv HOLDFAST_GRANTS; {script} >&2")
        return json.dumps([{**one, "session": -1} for one in json.loads(listed)])

    def write_as_daemon(grants):
        monkeypatch.setenv("HOLDFAST_GRANTS", grants)
        with cluster.client() as daemon:
            daemon.state.object("a", "A").set("key", 1)

    backup = tmp_path / "backup"
    with run_cluster(1) as cluster:
        released, held, later = grants(), grants(f"{binary()} backup {backup}"), grants()
        cluster.restore(backup)
        write_as_daemon(released)
        for lost in (held, later):
            with pytest.raises(StaleFence, match="inherited from lock deploy"):
                write_as_daemon(lost)


def test_a_daemon_writes_after_its_lock_has_ended(under, client):
    program = f"""
if os.fork() == 0:
    os.setsid()
    for descriptor in (1, 2):
        os.dup2(os.open({os.devnull!r}, os.O_WRONLY), descriptor)
    until = time.monotonic() + {HANG}
    while not values.get("has ended", False) and time.monotonic() < until:
        time.sleep(0.01)
    values.set("daemon", True)
"""
    under(LOCK, program)
    values = client.state.object("a", "A")
    assert (client.locks.get("deploy"), values.get("daemon", None)) == (None, None)
    values.set("has ended", True)
    wait_until(lambda: values.get("daemon", False), "the daemon has written")
