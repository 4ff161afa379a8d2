"""No work is lost if a master's database fails or has a crashed master's leftovers."""

# guarantee: no-lost-change

from __future__ import annotations

import contextlib
import re
import sqlite3

import pytest
from buildbot.process.results import RETRY, SUCCESS

from tests.support.buildbot.masters import Pair, git_source, holdfast, now
from tests.support.cluster import wait_until
from tests.support.proxy import Proxy
from tests.support.scale import HANG, bound
from tests.system.buildbot import servers
from tests.system.buildbot.scripted import HOLD

from .steering import (
    BUILDER,
    LAYOUT,
    force,
    give_all,
    poll,
    renew_lease,
    request_build,
    results,
)

POSTGRESQL = "c['db'] = {{'db_url': {url!r}}}\n"
FAIL = """
add = master.db.sourcestamps.findSourceStampId
left = {failures!r}
def fail(**stamp):
    if left.get(stamp['revision']):
        left[stamp['revision']] -= 1
        raise ValueError('refused by the test')
    return add(**stamp)
master.db.sourcestamps.findSourceStampId = fail
"""
"""Makes a master fail to add each revision a given number of times."""


@pytest.fixture(scope="module")
def server():
    with servers.running(servers.PostgreSQL) as found:
        yield found


@pytest.fixture(scope="module")
def proxy(server):
    with Proxy(f"127.0.0.1:{server.port}") as found:
        yield found


@pytest.fixture(scope="module")
def _both(cluster, site, repository, server, proxy):
    config = holdfast(cluster, "own-database") + git_source(repository, pollInterval=3600)
    database = server.create()
    url = server.url(database, proxy.address.rpartition(":")[2])
    first = site.master("own-database-a", config + POSTGRESQL.format(url=url))
    first.changes = lambda: [
        row[0] for row in server.execute("SELECT revision FROM changes ORDER BY changeid", database)
    ]
    site.run("upgrade-master", str(first.path))
    pair = Pair(first, site.master("own-database-b", config))
    yield pair.start()
    pair.stop()


@pytest.fixture
def both(_both, proxy):
    """A master on PostgreSQL, behind the proxy, and one on SQLite."""
    for master in _both.masters:
        master.forget_log()
    yield _both.masters
    proxy.listen()


def added(masters, revisions):
    """Returns the revisions that were added as changes, including duplicates."""
    found = [revision for master in masters for revision in master.changes()]
    return sorted((one for one in found if one in revisions), key=revisions.index)


def test_commit_during_an_outage_is_added_by_the_standby(both, repository, proxy):
    owner, standby = both
    give_all(owner, standby)
    proxy.refuse()
    commits = repository.commit(2)
    force(owner, "git")
    wait_until(lambda: added(both, commits) == commits, lambda: owner.log()[-4000:])
    assert standby.changes()[-2:] == commits
    proxy.listen()
    give_all(owner, standby)
    assert added(both, commits) == commits


# GitPoller also writes commits to the tables of codebases, and catches the errors.
@pytest.mark.full
def test_outage_under_another_query_of_a_poll(both, repository, proxy):
    owner, standby = both
    give_all(owner, standby)
    body = """
    [source] = master.change_svc
    async def query_once(_revision):
        del source._get_commit_timestamp
        await master.db.pool.do(lambda conn: None)
    from twisted.internet.defer import Deferred
    source._get_commit_timestamp = lambda revision: Deferred.fromCoroutine(query_once(revision))
    """
    proxy.refuse()
    assert owner.ask(body) is None
    commits = repository.commit(2)
    force(owner, "git")
    wait_until(lambda: added(both, commits) == commits, lambda: owner.log()[-4000:])


def test_heir_without_its_database_does_not_keep_the_source(both, proxy):
    heir, owner = both
    give_all(owner, heir)
    proxy.refuse()
    at = now()
    renew_lease(owner)
    heir.wait_log("'git' is owned by this master")
    Pair(*both).wait_poll(at, within=bound(3), master=owner)
    assert heir.polls_since(at) == []


def test_only_master_polls_when_its_database_is_back(both, repository, proxy):
    heir, owner = both
    proxy.listen()
    give_all(owner, heir)
    proxy.refuse()
    try:
        assert owner.ask(LAYOUT + "await layout._ownership.suspend()") is None
        heir.wait_log("'git' is owned by this master")
        commits = repository.commit(1)
        proxy.listen()
        wait_until(lambda: added(both, commits) == commits, lambda: heir.log()[-4000:], bound(4))
    finally:
        owner.ask(LAYOUT + "layout._ownership.resume()")


# A transient failure loses nothing. A permanent one must not block all later changes.
@pytest.mark.full
def test_change_that_cannot_be_added(both, repository):
    other, owner = both
    give_all(owner, other)
    assert other.ask(LAYOUT + "await layout._ownership.suspend()") is None
    try:
        first, passing, staying, last = commits = repository.commit(4)
        assert owner.ask(FAIL.format(failures={passing: 1, staying: 1000})) is None
        force(owner, "git")
        wait_until(lambda: last in owner.changes(), lambda: owner.log()[-4000:])
        poll(owner, "git")
        assert added(both, commits) == [first, passing, last]
        assert f"change {staying} is skipped" in owner.log()
    finally:
        other.ask(LAYOUT + "layout._ownership.resume()")


@pytest.fixture(scope="module")
def containers(cluster, site):
    """Two masters with different names on one database, which run one after the other."""
    config = holdfast(cluster, "containers", []) + BUILDER
    config += "from tests.support.buildbot.heart import beat; beat(1)\n"
    found = [site.master(f"container-{name}", config) for name in "ab"]
    (found[1].path / "state.sqlite").unlink()
    (found[1].path / "state.sqlite").symlink_to(found[0].path / "state.sqlite")
    yield found
    for master in found:
        master.stop()


# After 10 minutes Buildbot itself marks the old name inactive, and leaves its requests claimed.
@pytest.mark.parametrize("away", [0, pytest.param(3600, marks=pytest.mark.full)])
def test_build_of_a_master_that_returns_under_another_name(containers, away):
    old, new = containers if away == 0 else reversed(containers)
    if not old.is_running:
        old.start().wait_running()
    (old.path / HOLD).touch()
    request = request_build(old)
    wait_until(lambda: results(old, request) == [None], "the build does not start")
    old.kill()
    (old.path / HOLD).unlink()
    with contextlib.closing(sqlite3.connect(old.path / "state.sqlite", HANG)) as database, database:
        database.execute("UPDATE masters SET last_active = last_active - ?", (away,))
    new.start().wait_running()
    wait_until(lambda: results(new, request) == [RETRY, SUCCESS], lambda: new.log()[-4000:])


@pytest.mark.full
def test_request_that_the_site_has_long_lived_without_rests(containers):
    master = next((one for one in containers if one.is_running), containers[0])
    if not master.is_running:
        master.start().wait_running()
    old = request_build(master)
    wait_until(lambda: results(master, old) == [SUCCESS], "the first one is not built")
    recent = request_build(master)
    wait_until(lambda: results(master, recent) == [SUCCESS], "the second one is not built")

    def restart(script):
        master.stop()
        with contextlib.closing(sqlite3.connect(master.path / "state.sqlite", HANG)) as database:
            database.executescript(script)
        master.start().wait_running()

    # Decades ago, the database was used for exactly a day after `recent`, between two downtimes.
    # For `old`, an earlier build is use too. `upgrade-master` has erased the heartbeat of `recent`.
    restart(f"""
    UPDATE masters SET last_active = 1;
    UPDATE builds SET started_at = 9000000;
    UPDATE builds SET started_at = 8999000 WHERE buildrequestid = {old};
    UPDATE buildsets SET submitted_at = 9000000 + 86400;
    INSERT INTO masters (id, name, name_hash, active, last_active)
    VALUES (100 + {old}, 'old', 'old', 0, 1000000),
           (100 + {recent}, 'recent', 'recent', 0, 0);
    UPDATE buildrequests SET complete = 0, results = -1 WHERE id >= {old};
    UPDATE builds SET results = {RETRY} WHERE buildrequestid >= {old};
    UPDATE buildrequest_claims SET masterid = 100 + brid, claimed_at = 1 WHERE brid >= {old};
    UPDATE buildrequest_claims SET claimed_at = 8999000 WHERE brid = {recent};
    """)
    wait_until(lambda: results(master, recent) == [RETRY, SUCCESS], lambda: master.log()[-4000:])
    assert results(master, old) == [RETRY]
    master.wait_log(f"without that master: {old}. To build request N")
    restart(re.findall("`(DELETE .*)N`", master.log())[-1] + str(old))
    wait_until(lambda: results(master, old) == [RETRY, SUCCESS], lambda: master.log()[-4000:])
