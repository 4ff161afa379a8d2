"""A site moves from the separate layout to the shared one, and adds each commit once."""

from __future__ import annotations

import contextlib
import json
from types import SimpleNamespace

import pytest

from holdfast.buildbot.polling import poll_times
from holdfast.buildbot.shared.services.migration import SLACK_S
from tests.support.buildbot.cut import CUT
from tests.support.buildbot.masters import Pair, git_source, holdfast, now
from tests.support.cluster import wait_until
from tests.support.scale import scale

# The next poll adds and marks its changes, but does not store its progress.
INTERRUPT = """
import os, signal
state = master.db.state
store = state.store_held
state.store_held = lambda poll: os.kill(os.getpid(), signal.SIGKILL) if poll.found else store(poll)
"""
# Stock's GitPoller forgets its branches if it is stopped during a poll.
STOP_POLLING = """
from holdfast.buildbot.adapter.activity import finish_polls
[source] = master.change_svc
await finish_polls(source)
await source.doPoll.stop()
"""
NAMESPACE = "migration"


def finish_a_poll(*masters):
    at = now()
    wait_until(lambda: sum(len(one.polls_since(at)) for one in masters) >= 2, "two polls begin")


def wait_for_a_recorded_poll(cluster):
    """The record dates the cluster's progress. It can be ``PERIOD_S`` late."""
    with cluster.client(namespace=NAMESPACE) as client:
        source = client.state.get_object_id("git", poll_times.CLASS_NAME)

        def finished_at():
            found = client.state.get(source, poll_times.KEY)
            return found and json.loads(found.value)["finished_at"]

        wait_until(finished_at, "the cluster has the time of a poll")


@pytest.fixture(scope="module")
def before(site, cluster, repository):
    """Two stopped masters. ``b`` has polled last, and has died in a poll."""
    config = holdfast(cluster, NAMESPACE) + git_source(repository)
    a, b = (site.master(f"migration-{name}", config) for name in "ab")
    try:
        for master, count in ((a, 1), (b, 12)):
            finish_a_poll(master.start().wait_running())
            commits = repository.commit(count)
            finish_a_poll(master)
            assert master.changes() == commits
            a.stop()
        wait_for_a_recorded_poll(cluster)
        b.ask(INTERRUPT)
        repository.commit(2)
        wait_until(lambda: not b.is_running, "it dies")
        (b.path / "twistd.pid").unlink(missing_ok=True)
    finally:
        Pair(a, b).stop()
    return SimpleNamespace(a=a, b=b, taken=len(repository.revisions))


@contextlib.contextmanager
def moved(master, new_farm, repository):
    """A farm on a copy of a master's database, not started."""
    with new_farm(**{name: {} for name in scale("ab", "a")}).on_a_copy(master, master) as farm:
        farm.plugin["namespace"] = NAMESPACE
        for host in farm.hosts:
            host.write_config(repository=str(repository.path), is_engine=False, can_be_cut=True)
        yield farm


def added(farm):
    finish_a_poll(*farm.hosts)
    return farm.column("SELECT revision FROM changes ORDER BY changeid")


@pytest.mark.parametrize("name", ["a", pytest.param("b", marks=pytest.mark.full)])
def test_pollers_continue_from_the_cluster_once(before, name, new_farm, repository):
    master = getattr(before, name)
    with moved(master, new_farm, repository) as farm:
        repository.commit(2)
        expected = master.changes() + repository.revisions[before.taken :]
        for host in farm.hosts:
            (host.path / CUT).touch()
        farm.start()
        for host in farm.hosts:
            host.wait_log("change sources wait for their progress")
        for host in farm.hosts:
            (host.path / CUT).unlink()
        assert added(farm) == expected

        # A site that release 0.3.0 has moved lacks the row.
        for host in farm.hosts:
            host.stop()
        if name == "a":
            farm.sql("DELETE FROM object_state WHERE name = 'migration'")
        expected += repository.commit()
        farm.start()
        assert added(farm) == expected
        assert not any(host.errors() for host in farm.hosts)


@pytest.mark.full
@pytest.mark.parametrize(("name", "later_s"), [("a", 100 * SLACK_S), ("b", 0)])
def test_progress_of_stock_buildbot_stays(before, name, later_s, new_farm, repository):
    with moved(getattr(before, name), new_farm, repository) as farm:
        host = farm.hosts[0]
        host.write_config(plugin=None, mq="other", can_be_cut=False)
        repository.commit()
        farm.start(host)
        expected = added(farm)
        assert host.ask(STOP_POLLING) is None
        host.stop()
        farm.sql("UPDATE masters SET last_active = last_active + :s", s=later_s)
        host.write_config(plugin=farm.plugin, mq="holdfast")
        expected += repository.commit()
        farm.start(host)
        assert added(farm) == expected
