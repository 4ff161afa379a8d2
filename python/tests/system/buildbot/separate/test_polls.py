"""Polls after a hand-over, polls that hang, requests to poll, and state without the cluster."""

from __future__ import annotations

import json
import time
import urllib.request

import pytest
from buildbot.process.results import SUCCESS

from holdfast.buildbot.core.stored import MARKS_CLASS
from tests.support.buildbot.cut import CUT
from tests.support.buildbot.masters import Pair, git_source, holdfast, now, reconfigure
from tests.support.cluster import wait_until
from tests.support.scale import HANG as WAIT_MAX
from tests.support.scale import bound, lasting
from tests.system.buildbot.scripted import GIT, HANG, INBOX

from .steering import (
    BUILDER,
    LAYOUT,
    active,
    force,
    give_all,
    poll,
    renew_lease,
    request_build,
    results,
)

NAMESPACE = "polls"
CONFIG = """
from tests.support.buildbot import cut
from tests.system.buildbot.scripted import InboxPoller
cut.install(basedir, {endpoints!r})
c['change_source'].append(InboxPoller(name='inbox', pollInterval=3600))
c['www'] = {{'port': 'tcp:0:interface=127.0.0.1', 'change_hook_dialects': {{'poller': True}}}}
"""
POLL_LIMIT = lasting(2.0)
"""In seconds; a poll that does not hang takes less."""


@pytest.fixture(scope="module")
def config(cluster, repository):
    """Returns the configuration for settings of the plug-in."""
    git = repository.path.with_name("git")
    git.write_text(GIT)
    git.chmod(0o755)
    rest = git_source(repository, pollInterval=3600, branches=True, gitbin=str(git))
    rest += CONFIG.format(endpoints=cluster.text) + BUILDER
    return lambda **settings: holdfast(cluster, NAMESPACE, ["git", "inbox"], **settings) + rest


@pytest.fixture(scope="module")
def _both(site, config):
    pair = Pair(site.master("polls-a", config()), site.master("polls-b", config()))
    yield pair
    pair.stop()


@pytest.fixture
def both(_both):
    """The owner of both change sources, and a standby."""
    give_all(*_both.start().masters)
    for master in _both.masters:
        master.forget_log()
    yield _both.masters
    for master in _both.masters:
        for name in (CUT, HANG):
            (master.path / name).unlink(missing_ok=True)


@pytest.fixture(scope="module")
def stored(cluster):
    """Returns the value of a key in the cluster, or None."""
    with cluster.client(namespace=NAMESPACE) as client:

        def get(name, class_name, key):
            found = client.state.get(client.state.get_object_id(name, class_name), key)
            return found and json.loads(found.value)

        yield get


def record(stored, source="git"):
    return stored(source, "holdfast.buildbot.Poll", "poll") or {}


def name_of(master):
    return master.ask("return master.name")


def rewrite(repository, branch, base, *texts):
    """Points a branch at new commits on top of a base, as a force-push does; returns them."""

    def git(*args):
        identity = ("-c", "user.name=Test", "-c", "user.email=test@example.org")
        return repository._git(*identity, *args, cwd=repository.path).strip()

    made = [base]
    for text in texts:
        made.append(git("commit-tree", f"{base}^{{tree}}", "-p", made[-1], "-m", text))
    git("update-ref", f"refs/heads/{branch}", made[-1])
    return made[1:]


# The heir's clone lacks the commits in lastRev. It adds what the owner would have added.
# guarantee: no-lost-change
def test_force_push_before_a_hand_over(both, repository):
    owner, heir = both
    main = repository.commit(4)
    topic = rewrite(repository, "topic", main[0], "t1", "t2", "t3")
    gone = rewrite(repository, "gone", main[0], "g1", "g2")
    poll(owner, "git")
    assert sorted(owner.changes()) == sorted(main + topic + gone)

    new = rewrite(repository, "main", main[-2], "amended")
    new += rewrite(repository, "topic", topic[0], "t2 again", "t3 again", "t4")
    new += rewrite(repository, "fork", gone[0], "f1")
    repository._git("update-ref", "-d", "refs/heads/gone", cwd=repository.path)
    give_all(heir, owner)
    assert sorted(heir.changes()) == sorted(new)
    last = heir.ask("return await master.change_svc.namedServices['git'].getState('lastRev')")
    assert last == {
        "refs/heads/main": new[0],
        "refs/heads/topic": new[3],
        "refs/heads/fork": new[4],
    }


def deliver(master, *changes):
    (master.path.parent / INBOX).write_text(json.dumps(changes))
    poll(master, "inbox")


# Without an interrupted poll, a change is added as often as the poller reports it.
# guarantee: no-lost-change
def test_marks_suppress_nothing_that_stock_adds(both):
    owner, heir = both
    change = {"revision": "again"}
    deliver(owner, change, {**change, "properties": {"target": "arm"}}, change)
    assert owner.changes().count("again") == 3
    deliver(owner, change)
    assert owner.changes().count("again") == 4
    give_all(heir, owner)
    deliver(heir, change)
    assert heir.changes().count("again") == 1


# Each mark of an interrupted poll suppresses one change, once.
# guarantee: no-lost-change
def test_marks_suppress_one_repetition_each(both):
    owner, heir = both
    # Buildbot alters the properties while it adds a change.
    change = {"revision": "twice", "properties": {"event.type": "comment"}}
    body = """
    add = master.data.updates.addChange
    async def add_or_lose(**change):
        if change['revision'] == 'interrupt':
            master.data.updates.addChange = add
            await master.service_manager.namedServices['Holdfast'].layout._ownership.suspend()
        return await add(**change)
    master.data.updates.addChange = add_or_lose
    """
    assert owner.ask(body) is None
    deliver(owner, change, change, {"revision": "interrupt"})
    owner.ask(LAYOUT + "layout._ownership.resume()")
    give_all(heir, owner)
    assert owner.changes().count("twice") == 2
    deliver(heir, change, change, change)
    assert heir.changes().count("twice") == 1
    deliver(heir, change)
    assert heir.changes().count("twice") == 2


# A master looks the object of its marks up again.
# guarantee: safe-removal
def test_marks_are_written_after_their_object_was_removed(both, cluster):
    owner, _ = both
    deliver(owner, {"revision": "before the removal"})
    with cluster.client(namespace=NAMESPACE) as client:
        old = client.state.find_object_id("inbox", MARKS_CLASS)
        client.removal.remove_object(old, force=True)
        deliver(owner, {"revision": "after the removal"})
        assert client.state.find_object_id("inbox", MARKS_CLASS) > old
    assert "not marked" not in owner.log()


def hook(master, source):
    port = master.ask("return master.www.port_service._waitingForPort.result.getHost().port")
    url = f"http://127.0.0.1:{port}/change_hook/poller"
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(url, f"poller={source}".encode(), WAIT_MAX) as response:
        assert response.status == 200


def polls_since(master, at, source="inbox"):
    return [stamp for stamp in master.stamps(source=source) if stamp > at]


def test_hook_at_a_standby_makes_the_owner_poll(both):
    owner, standby = both
    for _ in range(2):
        at = now()
        hook(standby, "inbox")
        wait_until(lambda at=at: polls_since(owner, at), "the owner does not poll", bound(1))
    assert standby.polls_since(at) == []
    assert polls_since(owner, at, "git") == []


def test_hooks_wait_for_the_cluster_and_coalesce(both):
    owner, standby = both
    at = now()
    (standby.path / CUT).touch()
    for _ in range(10):
        hook(standby, "inbox")
    standby.wait_log("requests to poll are not passed")
    (standby.path / CUT).unlink()
    wait_until(lambda: polls_since(owner, at), "the request is lost")
    wait_until(lambda: standby.ask(LAYOUT + "return layout._requests._unsent") == {}, "unsent")
    assert len(polls_since(owner, at)) <= 2


# A master that acquires a free change source does not poll by itself: pollAtLaunch is off.
def test_hook_waits_for_an_owner(both, stored):
    owner, standby = both

    def request():
        return stored("requests", "holdfast.buildbot.PollRequests", "inbox")

    inbox = "master.change_svc.namedServices['inbox']"
    assert owner.ask(f"{inbox}.active = False; await {inbox}.deactivate()") is None
    at = now()
    hook(standby, "inbox")
    wait_until(request, "the request is not stored")
    assert owner.ask(f"{inbox}.active = True; await {inbox}.activate()") is None
    wait_until(lambda: polls_since(owner, at), "the request is lost")
    wait_until(lambda: request() is None, "the request is not marked as served")


# A step reads and writes state while no node answers.
# guarantee: one-poller-per-source
def test_build_uses_the_copies_without_the_cluster(both, stored):
    master, _ = both

    def build():
        request = request_build(master)
        return wait_until(
            lambda: [one for one in results(master, request) if one is not None], "no result"
        )

    assert build() == [SUCCESS]
    last = "return await master.change_svc.namedServices['git'].getState('lastRev')"
    before = master.ask(last)
    (master.path / CUT).touch()
    assert build() == [SUCCESS]
    assert master.ask(last) == before
    assert stored("runs", "Counting", "count") == 1
    (master.path / CUT).unlink()
    wait_until(lambda: stored("runs", "Counting", "count") == 2, "the cluster keeps the old value")


def test_layout_and_last_poll_are_stored(both, stored):
    owner, _ = both
    name = name_of(owner)
    status = wait_until(lambda: stored(name, "holdfast.buildbot.Master", "status"), "no status")
    assert status["layout"] == "separate"
    assert "inbox" in status["configured"]["change_sources"]
    at = time.time()
    poll(owner, "inbox")
    wait_until(lambda: (record(stored, "inbox").get("finished_at") or 0) >= at, "no record")
    found = record(stored, "inbox")
    assert found.pop("finished_at") <= time.time()
    assert found == {"master": name, "overdue_since": None, "limit": 600}


def test_poll_that_hangs_is_reported_and_kept_without_a_limit_or_another_master(both, stored):
    owner, standby = both
    assert standby.ask(LAYOUT + "await layout._ownership.suspend()") is None
    assert owner.ask(LAYOUT + "layout._times.limit = 0.5") is None
    try:
        (owner.path / HANG).touch()
        at = time.time()
        force(owner, "git")
        owner.wait_log("'git': a poll has been running for more than 0.5 s")
        assert wait_until(lambda: record(stored).get("overdue_since"), "not recorded") >= at
        assert "git" in active(owner)
        (owner.path / HANG).unlink()
        wait_until(lambda: record(stored)["overdue_since"] is None, "it stays overdue")
    finally:
        owner.ask(LAYOUT + "layout._times.limit = 600")
        standby.ask(LAYOUT + "layout._ownership.resume()")
    assert record(stored)["finished_at"] > at


@pytest.fixture
def limited(both, config):
    """Both masters; the owner has a ``poll_limit``, and its ``git fetch`` hangs."""
    owner, standby = both
    if "poll_limit" not in (owner.path / "master.cfg").read_text():
        reconfigure(owner, config(poll_limit=POLL_LIMIT))

    def keeps_git():
        give_all(owner, standby)
        return "git" in active(owner)

    # On a loaded machine, an ordinary poll can take longer than the limit.
    wait_until(keeps_git, lambda: owner.log()[-4000:])
    owner.forget_log()
    (owner.path / HANG).touch()
    return both


def test_poll_over_the_limit_is_handed_over(limited, repository, stored):
    owner, heir = limited
    new = rewrite(repository, "late", repository.revisions[0], "while it hangs")
    at = now()
    force(owner, "git")
    wait_until(lambda: new[0] in heir.changes(), lambda: owner.log()[-4000:])
    assert POLL_LIMIT <= polls_since(heir, at, "git")[0] - at <= bound(POLL_LIMIT + 1)
    assert active(owner) == ["inbox"]
    wait_until(lambda: record(stored)["master"] == name_of(heir), "the heir records nothing")

    # The first master is not in the queue while its poll hangs.
    renewed = now()
    renew_lease(heir)
    wait_until(lambda: polls_since(heir, renewed, "git"), "it went to the master that hangs")

    (owner.path / HANG).unlink()
    owner.wait_log("the overdue poll has ended")
    give_all(owner, heir)
    assert new[0] not in owner.changes()


@pytest.mark.full
def test_only_master_cancels_a_poll_that_hangs(limited, repository):
    owner, other = limited
    new = rewrite(repository, "alone", repository.revisions[0], "no other master")
    assert other.ask(LAYOUT + "await layout._ownership.suspend()") is None
    try:
        owner.ask("from holdfast.buildbot.separate import guard; guard.LIMITS_MAX = 1.5")
        at = now()
        force(owner, "git")
        owner.wait_log("'git': cancelling its poll")
        wait_until(lambda: len(polls_since(owner, at, "git")) >= 2, "it does not poll again")
        (owner.path / HANG).unlink()
        wait_until(lambda: new[0] in owner.changes(), lambda: owner.log()[-4000:])
    finally:
        other.ask(LAYOUT + "layout._ownership.resume()")
        owner.ask("from holdfast.buildbot.separate import guard; guard.LIMITS_MAX = 1000")


def test_master_stops_although_a_poll_hangs(limited):
    owner, heir = limited
    force(owner, "git")
    wait_until(owner.is_polling, "it does not poll")
    owner.stop(bound(POLL_LIMIT + 2))
    assert "BuildMaster is stopped" in owner.log()[owner._log_from :]
    wait_until(lambda: len(active(heir)) == 2, "the heir does not take over")
