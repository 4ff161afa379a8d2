"""When nodes die or the cluster is down, polling continues or resumes, on one master at a time."""

from __future__ import annotations

import pytest

from tests.support.buildbot.cut import CUT
from tests.support.buildbot.masters import LEASE, now
from tests.support.cluster import QUICK_ELECTIONS, run_cluster, wait_until
from tests.support.scale import bound, report, scale

INTERVAL = 1.0
"""The GitPoller's poll interval, in seconds."""


@pytest.fixture(scope="module")
def pair_cluster():
    """A cluster that is healthy again after each test."""
    with run_cluster(elections=QUICK_ELECTIONS) as own:
        yield own


def longest_gap(pair, since, until):
    polls = sorted(stamp for one in pair.masters for stamp in one.stamps())
    polls = [stamp for stamp in polls if since - 2 * INTERVAL <= stamp <= until]
    return max(later - earlier for earlier, later in zip(polls, polls[1:]))


# Kills the leader, then each node, including the one that the owner talks to.
# guarantee: prompt-takeover, any-node-serves
@pytest.mark.parametrize("node", scale(["leader", "n1", "n2", "n3"], ["leader"]))
def test_polling_survives_a_node(pair_cluster, pair, node):
    turns = len(pair.turns())
    at = now()
    pair_cluster.kill(pair_cluster.leader() if node == "leader" else int(node[1]) - 1)
    try:
        pair.wait_poll(at + LEASE)
    finally:
        pair_cluster.up()
    gap = longest_gap(pair, at, now())
    report(f"Buildbot, {node} killed, longest time without a poll", f"{gap:.2f} s")
    assert gap <= bound(LEASE + INTERVAL)
    assert len(pair.turns()) <= turns + 1


# A master that is cut off stops before the other one begins, and does not resume.
# guarantee: holder-knows-first, no-poll-after-lease-loss
def test_owner_is_cut_off(pair):
    for _ in range(scale(5, 1)):
        owner, heir = pair.owner()
        turns = len(pair.turns())
        at = now()
        (owner.path / CUT).touch()
        try:
            taken = pair.wait_poll(at, master=heir)
            last = max(owner.stamps())
            pair.wait_poll(taken + scale(LEASE, INTERVAL), master=heir)
        finally:
            (owner.path / CUT).unlink()
        assert owner.polls_since(taken) == []
        report(
            f"Buildbot, owner cut off, lease {LEASE:.0f} s",
            f"polls until {last - at:.2f} s, its heir from {taken - at:.2f} s on",
        )
        assert taken - at <= bound(LEASE + 0.5)
        # Both masters are alive, and it is not the first one's turn.
        pair.wait_poll(now() + scale(LEASE, INTERVAL), master=heir)
        assert len(pair.turns()) == turns + 1


# Masters start without a cluster, and one becomes active as soon as the cluster is up.
# guarantee: starts-without-the-cluster
def test_start_without_a_cluster(pair_cluster, pair):
    pair.stop()
    pair_cluster.stop()
    try:
        began = now()
        pair.start()
        started = now() - began
        at = now()
        assert [one.polls_since(began) for one in pair.masters] == [[], []]
    finally:
        pair_cluster.up()
    back = now()
    active = pair.wait_poll(at) - back
    report("Buildbot, two masters start without a cluster", f"{started:.1f} s")
    report("Buildbot, cluster back, until one polls", f"{max(active, 0.0) * 1000:.0f} ms")
    assert started <= bound(8.0)
    assert active <= bound(1.0)
    turns = len(pair.turns())
    pair.wait_poll(now() + 2 * INTERVAL)
    assert len(pair.turns()) == turns


# The cluster is deleted and a new one is formed on its ports (`down --purge` and `up`).
# Running masters claim their change sources there, and one of them polls.
# guarantee: exactly-once, no-poll-after-lease-loss
def test_masters_go_on_with_a_cluster_that_has_replaced_theirs(pair_cluster, pair_namespace, pair):
    pair_cluster.replace()
    back = now()
    with pair_cluster.client(namespace=pair_namespace) as client:

        def owner():
            found = client.changesources.list_changesources(active=True)
            return found[0].claimant if found else None

        claimant = wait_until(owner, lambda: pair.masters[0].log()[-4000:])
        taken = now()
        polled = pair.wait_poll(taken)
        report("Buildbot, cluster replaced, until one polls", f"{polled - back:.2f} s")
        assert polled - back <= bound(LEASE + INTERVAL)
        turns = len(pair.turns())
        pair.wait_poll(polled + 2 * INTERVAL)
        assert len(pair.turns()) == turns
        assert owner().token == claimant.token
