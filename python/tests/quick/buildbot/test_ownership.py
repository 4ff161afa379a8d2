"""How a master gets and keeps its lease, and what it logs while it cannot."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from holdfast.buildbot.core.ownership import REFUSED_S, Ownership
from holdfast.errors import AccessDenied, HoldfastError, LeaseHeld

from .checkpoints.node import Link, Node
from .edges import nothing, result_of


class Namesake(LeaseHeld):
    held_by = SimpleNamespace(remaining=1, lease_id=7)

    def __init__(self):
        pass


class Cluster(Link):
    """Answers a request for a lease with ``error``, if that is set."""

    error = None

    def __init__(self, clock):
        super().__init__(Node(), clock, "a")
        self.told, self.events = [], []

    async def open_lease(self):
        if self.error:
            raise self.error
        return await super().open_lease()

    async def who_is_it(self):
        return "another host"

    async def describe(self, status):
        self.told.append(status)

    def abandon(self, lease):
        assert lease.is_live
        self.close_lease(lease)


@pytest.fixture
def cluster(clock):
    return Cluster(clock)


def started(cluster):
    ownership = Ownership(cluster, SimpleNamespace(granted=cluster.events.append, lost=nothing))
    ownership.start()
    assert not ownership.is_away
    ownership.resume()
    return ownership


@pytest.mark.parametrize(
    ("error", "line", "is_away"),
    [
        (HoldfastError("no node answers"), "cannot be reached", True),
        (AccessDenied("UNKNOWN_TOKEN", "revoked"), "no access", True),
        (Namesake(), "The first one is another host", False),
    ],
)
def test_each_time_without_a_lease_is_logged_once(cluster, clock, log, error, line, is_away):
    cluster.error = error
    ownership = started(cluster)
    result_of(ownership.claim("git", 10))
    for nth in (1, 2):
        cluster.error = error
        ownership.abandon_lease()
        ownership.abandon_lease()
        clock.wait(2 * REFUSED_S)
        result_of(ownership.settled(10))
        assert (log.count(line), ownership.is_away) == (nth, is_away)
        cluster.error = None
        clock.wait(REFUSED_S + 1)
        assert (bool(ownership.lease), ownership.is_away, cluster.events) == (True, False, ["git"])


def test_lease_that_arrives_during_a_suspension_is_closed(cluster, clock):
    ownership = started(cluster)
    assert ownership.is_away
    for _ in range(2):
        result_of(ownership.suspend())
        clock.wait(1)
    assert [one.is_live for one in cluster.held] == [False]
    ownership.resume()
    clock.wait(1)
    assert ownership.lease


def test_status_is_stored_once_for_each_lease(cluster, clock):
    ownership = started(cluster)
    for nth in (1, 2):
        result_of(ownership.describe({"without": "a lease"}))
        clock.wait(1)
        for _ in range(2):
            result_of(ownership.describe({}))
        assert cluster.told == [{}] * nth
        ownership.abandon_lease()


def test_withdrawn_wish_leaves_the_queue(cluster, clock):
    cluster.hold_claim(SimpleNamespace(is_live=True), cluster.node.id_of("git"), nothing)
    ownership, [queue] = started(cluster), cluster.node.queues.values()
    for _ in range(2):
        clock.wait(1)
        assert not result_of(ownership.claim("git", 0))
    clock.wait(1)
    assert len(queue) == 2
    for _ in range(2):
        result_of(ownership.withdraw("git"))
    assert len(queue) == 1
