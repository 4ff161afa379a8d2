"""A master keeps its state in the cluster under ``holdfast lock`` and ``changesource claim``."""

# guarantee: fenced-writes

from __future__ import annotations

import contextlib
import os
import signal
import subprocess

import pytest

from tests.support.buildbot.masters import BUILDBOT, Repository, git_source, holdfast
from tests.support.checkout import binary
from tests.support.cluster import wait_until
from tests.support.scale import HANG, NEVER

LOSING = """
import holdfast
client = holdfast.Client({!r}, namespace={!r})
holdfast.lost = client.locks.hold("own", ttl={})
client.masters.close_lease(client.locks.get("own").holders[0].lease_id)
holdfast.lost._lease.note_released()
"""


@pytest.fixture
def repository(tmp_path):
    return Repository(tmp_path / "git")


@pytest.fixture
def master(site, cluster, namespace, repository):
    return site.master(
        namespace, holdfast(cluster, namespace, lease=NEVER) + git_source(repository)
    )


@pytest.fixture
def under(site, cluster, namespace, master):
    """Starts the master under a command, and returns the command's process."""

    def under(command, *options):
        place = [f"--endpoints={cluster.text}", f"--namespace={namespace}", f"--ttl={NEVER:.0f}s"]
        start = [*BUILDBOT, "start", *options, str(master.path)]
        return subprocess.Popen([binary(), *command, *place, "--", *start], env=site.env())

    return under


def wait_until_polled(client, master, repository):
    """Commits, and waits until the cluster has the poller's new position."""
    revision = repository.commit()[0].encode()

    def is_stored():
        values = (item for one in client.state.list_objects() for item in list_state(one.id))
        return any(revision in item.value for item in values)

    list_state = client.state.list_state
    wait_until(is_stored, master.log)


def test_master_under_a_claim_outlasts_a_lock_that_its_configuration_has_lost(
    cluster, client, master, repository, under
):
    with (master.path / "master.cfg").open("a") as config:
        config.write(LOSING.format(cluster.text, client.namespace, NEVER))
    master.process = under(["changesource", "claim", "site", "--as=host"], "--nodaemon")
    try:
        wait_until_polled(client, master, repository)
    finally:
        master.stop()


def test_daemon_goes_on_after_the_lock_of_its_start(client, master, repository, under):
    file = master.path / "twistd.pid"
    try:
        assert under(["lock", "deploy"], f"--start_timeout={HANG:.0f}").wait(2 * HANG) == 0
        assert client.locks.get("deploy") is None
        wait_until_polled(client, master, repository)
        assert "inherited from" not in master.log()
    finally:
        with contextlib.suppress(FileNotFoundError):
            os.kill(int(file.read_text()), signal.SIGKILL)
