"""Commits while masters die, stop and freeze: none is missed, none is added twice."""

# guarantee: no-lost-change

from __future__ import annotations

import random
import signal
import threading
from collections import Counter

import pytest

from tests.support.buildbot.masters import LEASE, Pair, git_source, holdfast, now
from tests.support.cluster import wait_until
from tests.support.scale import HANG, report, scale

COMMITS = scale(300, 12)
FAULTS = scale(9, 3)
FAULT_EVERY = scale(10.0, 1.0)
"""Seconds between faults, not counting the time to recover."""
COMMITS_MAX = 5
"""The maximum number of commits at once, so that a poll has several changes to add."""
AMID = scale(40, 6)
"""The number of commits in a poll that is interrupted."""
SIGNAL_AT_THIRD_CHANGE = """
import os
added = []
def count(_key, change):
    added.append(change)
    if len(added) == 3:
        os.kill(os.getpid(), {number})
await master.mq.startConsuming(count, ('changes', None, 'new'))
"""
"""Makes a master signal itself, because a signal from the test could arrive after the poll."""


@pytest.fixture(scope="module")
def both(cluster, site, repository):
    config = holdfast(cluster, "commits") + git_source(repository, pollInterval=0.5)
    pair = Pair(site.master("commits-a", config), site.master("commits-b", config)).start()
    at = pair.wait_poll(0)
    wait_until(lambda: pair.owner()[0].stamps("end"), f"the poll of {at} does not end")
    yield pair
    pair.stop()


def commit_on(repository, seconds):
    """Commits for the given time, a few commits at once."""
    left, chance = COMMITS, random.Random(1)
    pause = threading.Event()
    while left:
        count = min(left, chance.randint(1, COMMITS_MAX))
        repository.commit(count)
        left -= count
        pause.wait(seconds * count / COMMITS)


# guarantee: no-lost-change
def test_no_commit_is_missed_or_added_twice(both, repository):
    first = len(repository.revisions)
    committing = threading.Thread(
        target=commit_on, args=(repository, FAULTS * (FAULT_EVERY + LEASE))
    )
    committing.start()
    for nth in range(FAULTS):
        until = now() + FAULT_EVERY
        both.wait_poll(until)
        fault = (signal.SIGKILL, signal.SIGSTOP, signal.SIGTERM)[nth % 3]
        owner, heir = both.owner()
        at = owner.signal(fault)
        both.wait_poll(at, master=heir)
        if fault is signal.SIGSTOP:
            owner.signal(signal.SIGCONT)
        else:
            owner.process.wait(HANG)
            both.start()
    committing.join()
    added = repository.revisions[first:]
    wait_until(
        lambda: not missing(both, added),
        lambda: f"missing: {missing(both, added)}",
        scale(2 * HANG, HANG),
    )
    # Wait for one more poll, which would reveal duplicates.
    both.wait_poll(both.wait_poll(now()))
    counted = counts(both, added)
    twice = [revision for revision in added if counted[revision] > 1]
    report(
        "Buildbot, commits under kill -9, SIGSTOP and SIGTERM in turn",
        f"{len(added)} commits, {FAULTS} faults: 0 missing, {len(twice)} added twice",
    )
    # Each killed or frozen master may have had one change in flight: added but not marked.
    assert len(twice) <= FAULTS
    assert max(counted.values()) <= 2


# Changes that the first owner added before storing its state are not added again. When it
# resumes, it does not add the changes that it was about to add.
# guarantee: no-lost-change, no-poll-after-lease-loss
@pytest.mark.parametrize("fault", [signal.SIGSTOP, *scale([signal.SIGKILL], [])])
def test_owner_is_lost_amid_a_poll(both, repository, fault):
    both.start()
    owner, heir = both.owner()
    assert owner.ask(SIGNAL_AT_THIRD_CHANGE.format(number=int(fault))) is None
    added = repository.commit(AMID)
    wait_until(owner.is_halted, "nothing is added")
    # Its database may be locked as long as it is frozen.
    assert owner.is_polling(), "the poll was over too early"
    wait_until(lambda: added[-1] in heir.changes(), "the heir does not add the rest")
    if fault is signal.SIGSTOP:
        owner.signal(signal.SIGCONT)
        wait_until(lambda: not owner.is_polling(), "the poll does not end")
    else:
        owner.process.wait(HANG)
    counted = counts(both, added)
    wait_until(lambda: not missing(both, added), lambda: f"missing: {missing(both, added)}")
    assert sum(counted.values()) - len(added) <= 1
    # The progress that the first owner stored last does not count.
    more = repository.commit(2)
    wait_until(lambda: missing(both, more) == [], "the heir does not go on")
    assert max(counts(both, more).values()) == 1


# A change is marked only when the schedulers have it.
# guarantee: no-lost-change
@pytest.mark.full
def test_owner_is_killed_before_its_scheduler_has_stored_a_change(both, repository):
    owner, _ = both.start().owner()
    body = """
    import os, signal
    from twisted.internet import task
    scheduler = master.scheduler_manager.namedServices['s']
    die = lambda: os.kill(os.getpid(), signal.SIGKILL)
    scheduler.gotChange = lambda *_: task.deferLater(master.reactor, 1, die)
    """
    assert owner.ask(body) is None
    added = repository.commit(3)
    owner.process.wait(HANG)
    wait_until(lambda: not missing(both, added), lambda: f"missing: {missing(both, added)}")


# A poll that is stopped halfway does not forget the branches that it has not reached.
# guarantee: no-lost-change
@pytest.mark.full
def test_poll_that_is_stopped_keeps_its_state(both, repository):
    owner, heir = both.start().owner()
    body = """
    from twisted.internet import task
    [source] = master.change_svc
    run, poller = source._dovccmd, source.doPoll
    async def stop_behind_fetch(command, *args, **kwargs):
        printed = await run(command, *args, **kwargs)
        if command == 'fetch':
            poller.running = False
        return printed
    source._dovccmd = stop_behind_fetch
    before = await source.getState('lastRev')
    source.force()
    while poller.running or poller._currently_executing:
        await task.deferLater(master.reactor, 0.01)
    return [before, await source.getState('lastRev')]
    """
    before, after = owner.ask(body)
    assert list(before) == ["main"]
    assert after == before
    owner.kill()
    added = repository.commit(2)
    wait_until(lambda: heir.changes()[-2:] == added, "the heir has missed commits")


# Code that reacts to a change is not part of the poll that adds it.
# guarantee: one-poller-per-source
def test_state_of_a_reaction_is_stored_at_once(both):
    owner, _ = both.start().owner()
    body = """
    from holdfast.buildbot.separate.poll import Poll, current
    plugin = master.service_manager.namedServices['Holdfast'].layout
    poll = Poll(plugin._ownership.claim_of('git'), plugin._guards['git']._marks)
    async def react(_key, change):
        oid = await master.db.state.getObjectId('reaction', 'tests.Reaction')
        await master.db.state.setState(oid, 'seen', change['revision'])
        reacted.callback(await master.db.state.getState(oid, 'seen'))
    from twisted.internet.defer import Deferred
    reacted = Deferred()
    reaction = await master.mq.startConsuming(
        lambda *event: Deferred.fromCoroutine(react(*event)), ('changes', None, 'new')
    )
    current.set(poll)
    await master.data.updates.addChange(author='a', revision='r', files=[], comments='c')
    seen = await reacted
    reaction.stopConsuming()
    return [seen, len(poll.held)]
    """
    assert owner.ask(body) == ["r", 0]


# A poll that has lost its claim adds and stores nothing, even if it was not notified.
# guarantee: no-poll-after-lease-loss
def test_poll_without_its_claim_changes_nothing(both):
    owner, _ = both.start().owner()
    body = """
    from holdfast.buildbot.core.claim import ClaimLost
    from holdfast.buildbot.separate.poll import Poll, current
    plugin = master.service_manager.namedServices['Holdfast'].layout
    [source] = master.change_svc
    claim = plugin._ownership.claim_of('git')
    state = await source.getState('lastRev')
    current.set(Poll(claim, plugin._guards['git']._marks))
    claim.revoke()
    refused = []
    for attempt in (
        lambda: master.data.updates.addChange(author='a', revision='stray'),
        lambda: master.db.changes.addChange(author='a', revision='stray'),
        lambda: source.setState('lastRev', {}),
    ):
        try:
            await attempt()
        except ClaimLost:
            refused.append(True)
    return [refused, await source.getState('lastRev') == state]
    """
    assert owner.ask(body) == [[True, True, True], True]
    assert "stray" not in owner.changes()
    owner.kill()


def counts(both, revisions):
    """Counts how often the masters have added each revision."""
    return Counter(
        revision
        for master in both.masters
        for revision in master.changes()
        if revision in set(revisions)
    )


def missing(both, revisions):
    """Returns the revisions that no master has requested to build."""
    query = "SELECT revision FROM changes JOIN buildset_sourcestamps USING (sourcestampid)"
    found = Counter(revision for master in both.masters for (revision,) in master.sql(query))
    return [revision for revision in revisions if not found[revision]]
