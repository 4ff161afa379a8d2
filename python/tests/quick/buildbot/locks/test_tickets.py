"""How a list of locks is acquired, and when a grant no longer counts."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from buildbot.locks import MasterLock, RealMasterLock

from holdfast.buildbot.core.cluster import ClusterSettings
from holdfast.buildbot.locks.calls import STOP_S, Grant, Need
from holdfast.buildbot.locks.real import RealLock, needs_of
from holdfast.buildbot.locks.ticket import GROWTH, OUT_OF_ORDER_S, PATIENCE_S, Ticket
from holdfast.errors import HoldfastError, LimitReached
from holdfast.lease import Loss

from ..edges import nothing, result_of
from .queues import Cluster, Queues

A, B = Need("a"), Need("b")


@pytest.fixture
def queues(clock):
    return Queues(clock)


def acquire(queues, *needs, listener=nothing):
    cluster = Cluster(queues, ClusterSettings())
    ticket = Ticket(SimpleNamespace(reactor=queues.clock), lambda: cluster, needs, None)
    ticket.acquire("me", listener)
    queues.clock.wait(0.1)
    return ticket


@pytest.mark.parametrize(
    ("counts", "needs"),
    [
        ([0], ()),
        ([1, 1], (Need("a", 3, 2),)),
        ([2, 2], (A,)),
        ([4], (Need("a", 3, 4),)),
        ([None], (A,)),
    ],
)
def test_accesses_to_one_lock_add_up(counts, needs):
    lock, access = RealLock("a"), MasterLock("a").access
    lock.maxCount = 3
    listed = [(lock, access("exclusive") if x is None else access("counting", x)) for x in counts]
    assert needs_of([*listed, (RealMasterLock("own"), access("exclusive"))]) == needs


def test_locks_go_back_while_another_one_is_busy_and_later_each_time(queues, clock):
    rival, ticket = queues.rival("b"), acquire(queues, A, B)
    for held, seconds in [("a", PATIENCE_S), ("b", OUT_OF_ORDER_S), ("a", PATIENCE_S * GROWTH)]:
        clock.wait(seconds - 0.2)
        assert queues.labels(held) == ["me"]
        following = queues.rival(held)
        clock.wait(0.2)
        assert queues.labels(held) == ["rival"]
        rival.free()
        rival = following
        clock.wait(0.1)
    rival.free()
    clock.wait(60)
    assert (ticket.is_held, queues.labels("a"), queues.labels("b")) == (True, ["me"], ["me"])


def test_work_does_not_begin_on_a_lease_that_is_about_to_end(queues, clock):
    rival, ticket = queues.rival("b"), acquire(queues, A, B)
    [first] = queues.of("a")
    first.is_fresh = False
    rival.free()
    clock.wait(1)
    assert not ticket.is_held
    first.expire()
    clock.wait(1)
    assert ticket.check()


def test_only_the_first_loss_is_reported(queues):
    calls = []
    ticket = acquire(queues, A, B, listener=lambda: calls.append(None))
    for one in queues.places:
        one.expire()
    assert (ticket.check(), ticket.loss, len(calls)) == (
        False,
        "lost the lock 'a': it has expired",
        2,
    )


def test_need_above_the_capacity_blocks_no_queue(queues, log):
    acquire(queues, A, Need("b", 2, 3))
    assert (queues.places, log.count("it needs 3 of 2")) == ([], 1)


@pytest.mark.parametrize("error", [HoldfastError("no leader"), LimitReached("QUOTA", "full")])
def test_failure_is_logged_once_and_waited_out(queues, clock, log, error):
    queues.error = error
    ticket = acquire(queues, Need("a", 2, 1))
    clock.wait(5)
    queues.error = None
    clock.wait(2)
    assert (ticket.is_held, log.lines) == (
        True,
        [f"me cannot queue for 'a' yet: {type(error).__name__}: {error}"],
    )


@pytest.mark.parametrize(
    ("error", "is_kept"),
    [(HoldfastError("no leader"), False), (LimitReached("QUOTA", "full"), True)],
)
def test_lock_whose_new_label_fails_is_kept_only_if_the_cluster_answers(
    queues, clock, error, is_kept
):
    ticket = acquire(queues, A)
    queues.error = error
    ticket.acquire("build", nothing)
    clock.wait(0.1)
    assert (ticket.is_held, bool(queues.of("a"))) == (is_kept, is_kept)


def test_exclusive_access_fits_any_capacity(queues, log):
    queues.rival("a", capacity=4, weight=1)
    acquire(queues, A)
    assert (queues.labels("a"), log.lines) == (["rival", "me"], [])


@pytest.mark.parametrize(("is_busy", "units"), [(True, (2, 4)), (False, (1, 2))])
def test_other_max_count_waits_for_a_turn_and_takes_the_same_share(queues, clock, is_busy, units):
    rival, ticket = queues.rival("a", capacity=4, weight=1), acquire(queues, Need("a", 2, 1))
    assert not ticket.is_held
    if is_busy:
        queues.rival("a", capacity=4, weight=1)
    rival.free()
    clock.wait(0.1)
    mine = queues.of("a")[0].request
    assert (ticket.is_held, mine.weight, mine.capacity) == (True, *units)


@pytest.mark.parametrize(("database", "counts"), [("shared", True), ("separate", False)])
def test_build_id_of_another_master_counts_only_on_a_shared_database(
    queues, clock, database, counts
):
    units = {"capacity": 3, "weight": 1}
    queues.rival("a", **units).requester = None
    queues.rival("a", **units)
    queues.rival("a", "build 1 (id 7) of job", **units).requester.pid = 0
    clock.settle()
    cluster = Cluster(queues, ClusterSettings(database=database))
    found = [result_of(cluster.is_held_by("a", [one]), lambda _: clock.wait(1)) for one in (7, 8)]
    assert found == [counts, False]


@pytest.mark.parametrize(
    ("left_s", "loss", "is_fresh", "reason"),
    [
        (STOP_S + 4, None, True, "None"),
        (STOP_S + 3, None, False, "None"),
        (STOP_S, None, False, "was cut off"),
        (60, Loss.ENDED, False, "released in the cluster"),
        (60, Loss.CLOSED, False, "did not respond"),
    ],
)
def test_grant_stops_its_work_before_its_lease_ends(left_s, loss, is_fresh, reason):
    life = SimpleNamespace(remaining=lambda: left_s, loss=lambda: loss)
    lease = SimpleNamespace(life=life, is_live=loss is None, renew_every=nothing)
    grant = Grant(SimpleNamespace(lease=lease), period=3)
    assert grant.is_fresh == is_fresh
    assert reason in str(grant.reason_to_stop())
