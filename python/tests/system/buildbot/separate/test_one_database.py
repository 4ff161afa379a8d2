"""Masters that share one database are left to Buildbot's own rules."""

from __future__ import annotations

import json

import pytest

from tests.support.buildbot.masters import LEASE, Pair, git_source, holdfast, now
from tests.support.cluster import wait_until
from tests.support.scale import bound

HEARTBEAT = 3.0
"""The masters' heartbeat interval, in seconds. Buildbot's own is 60."""
SHARED = "uses the same database"


@pytest.fixture(scope="module")
def masters(cluster, site, repository):
    """Three masters on the database of the first one; the last one is without the plug-in."""
    heart = f"from tests.support.buildbot.heart import beat; beat({HEARTBEAT})\n"
    without = heart + git_source(repository, pollInterval=0.5)
    line = holdfast(cluster, "one-database")
    found = [
        site.master(f"one-database-{name}", config)
        for name, config in (("a", line + without), ("b", line + without), ("stock", without))
    ]
    for other in found[1:]:
        database = other.path / "state.sqlite"
        database.unlink()
        database.symlink_to(found[0].path / "state.sqlite")
    yield found
    for master in found:
        master.stop()


def owners(cluster):
    with cluster.client(namespace="one-database") as client:
        found = client.changesources.list_changesources(active=True)
        return [source.claimant.master_name for source in found]


def idle(cluster, master):
    """Returns the reason why a master owns nothing, as the command line shows it."""
    name = master.ask("return master.name")
    listing = ("master", "list", "--namespace", "one-database", "--output", "json")
    listed = json.loads(cluster.run(*listing))["masters"]
    return {one["master"]: one["idle"] for one in listed}[name]


def is_polled_once(masters, repository):
    """Whether exactly one master polls, and each commit is added once."""
    before = len(masters[0].changes())
    at = now()
    added = repository.commit(2)
    wait_until(lambda: len(masters[0].changes()) >= before + 2, "no master polls")
    pair = Pair(*masters[:2])
    pair.wait_poll(pair.wait_poll(now()))
    polled = [master for master in masters if master.polls_since(at)]
    return len(polled) == 1 and masters[0].changes()[before:] == added


def is_built(master):
    """Whether the newest change has become a buildset: its scheduler is active."""
    body = """
    newest = max(await master.db.changes.getChanges(), key=lambda change: change.changeid)
    buildsets = await master.db.buildsets.getBuildsets()
    return any(newest.sourcestampid in one.sourcestamps for one in buildsets)
    """
    return wait_until(lambda: master.ask(body), "the newest change is not built")


# The plug-in works on a lone master. Once a second master uses the database, it works on neither.
def test_two_masters_with_the_plugin(masters, cluster, repository):
    first, second, _ = masters
    first.start().wait_running()
    wait_until(lambda: owners(cluster), "a master alone owns nothing")
    second.start().wait_running()
    for master, other in ((first, second), (second, first)):
        master.wait_log(SHARED, within=bound(3 * HEARTBEAT))

        def names_the_other(master=master, other=other):
            return str(other.path) in (idle(cluster, master) or "")

        wait_until(names_the_other, "the cluster is not told why a master is idle")
    wait_until(lambda: not owners(cluster), "a master still owns something")
    assert is_polled_once(masters, repository)


# The other master was stopped, so the first has the database to itself again.
@pytest.mark.full
def test_other_master_is_gone(masters, cluster, repository):
    first, second, _ = masters
    second.stop()
    # It may have renewed its row while it stopped. Buildbot notices that after 10 minutes.
    first.ask("""
    for one in await master.db.masters.getMasters():
        if one.id != master.masterid:
            await master.data.updates.masterStopped(name=one.name, masterid=one.id)
    """)
    wait_until(lambda: owners(cluster), "the first one stays idle", bound(3 * HEARTBEAT))
    wait_until(lambda: idle(cluster, first) is None, "it still says that it is idle")
    assert is_polled_once(masters, repository)
    assert is_built(first)


# A master without the plug-in polls the sources that Buildbot gives it, not the first master's.
@pytest.mark.full
def test_other_master_is_without_the_plugin(masters, cluster, repository):
    first, _, stock = masters
    at = now()
    stock.start().wait_running()
    first.wait_log(SHARED, within=bound(3 * HEARTBEAT))
    wait_until(lambda: not owners(cluster), "the first one still owns something")
    assert stock.polls_since(at) == []
    assert is_polled_once([first, stock], repository)
    stock.kill()


# The row of a crashed master stays active. A master with a different name carries on regardless.
@pytest.mark.full
def test_container_comes_back_under_another_name(masters, repository):
    first, second, _ = masters
    first.kill()
    at = now()
    second.start().wait_running()
    second.wait_log("counts as dead if it does not renew that")
    Pair(first, second).wait_poll(at, master=second, within=bound(LEASE + 3 * HEARTBEAT))
    assert SHARED not in second.log()[second._log_from :]
    assert is_polled_once([second, first], repository)
    assert is_built(second)
