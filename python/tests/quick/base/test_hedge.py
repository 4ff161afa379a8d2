"""The delay before the second attempt follows the latency that the client has measured."""

# guarantee: any-node-serves

from __future__ import annotations

import time
from types import SimpleNamespace

import pytest

from holdfast._engine import endpoint, hedge, loop
from holdfast._engine.hedge import Kind

pytestmark = pytest.mark.default_limits


class Caller:
    """The latencies of a client with two endpoints, and a clock that the test advances."""

    def __init__(self):
        self.now = time.monotonic()
        self.latencies = hedge.Latencies()
        self.node, self.other = (
            endpoint.Endpoint(loop.here(), address, lambda: None, is_learned=False)
            for address in ("n1:7480", "n2:7480")
        )

    def monotonic(self):
        return self.now

    def begin(self, kind=Kind.WRITE, size=1, deadline=10.0):
        until = SimpleNamespace(remaining=lambda: deadline)
        call = hedge.Hedge(self.latencies, kind, size, until, is_allowed=True)
        call.note_sent(self.node)
        return call

    def wait(self, **options):
        return round(self.begin(**options).remaining(), 3)

    def call(self, seconds, term=1, **options):
        """Makes a call of the given duration; returns whether a second attempt was due."""
        call = self.begin(**options)
        self.now += seconds
        is_copied = call.is_due()
        call.note_landed(self.node, term)
        return is_copied


@pytest.fixture
def caller(monkeypatch):
    caller = Caller()
    for module in (hedge, endpoint):
        monkeypatch.setattr(module, "clock", caller)
    return caller


@pytest.mark.parametrize(("seconds", "wait"), [(0.001, 0.35), (0.2, 0.6), (0.3, 0.9), (5.0, 1.0)])
def test_wait_is_three_times_the_latency_within_its_bounds(caller, seconds, wait):
    caller.call(seconds)
    assert caller.wait() == wait
    assert caller.wait(deadline=0.4) == 0.1


def test_reads_and_writes_are_measured_apart_once_both_are_known(caller):
    caller.call(0.2)
    assert caller.wait(kind=Kind.READ) == 0.6
    caller.call(0.001, kind=Kind.READ)
    assert (caller.wait(kind=Kind.READ), caller.wait()) == (0.35, 0.6)


@pytest.mark.parametrize("size", [64 * 1024 + 1, None])
def test_large_call_gets_no_early_copy_and_is_not_measured(caller, size):
    assert not caller.call(0.9, size=size)
    assert caller.wait(size=64 * 1024) == 0.35


def test_peak_decays_with_calls_and_not_with_time(caller):
    caller.call(5.0)
    caller.now += 3600
    assert caller.wait() == 1.0
    for _ in range(68):
        caller.call(0.001)
    assert caller.wait() == 0.35


def test_elections_and_lost_copies_do_not_raise_the_wait(caller):
    caller.call(0.001)
    caller.call(0.9, term=2)
    caller.call(0.9, term=None)
    overtaken = caller.begin()
    overtaken.add_attempt()
    overtaken.note_sent(caller.other)
    caller.now += 0.9
    overtaken.note_landed(caller.other, 2)
    assert caller.wait() == 0.35


@pytest.mark.parametrize("slow", [[0.9], [0.2, 0.4, 0.6], [0.4] + [0.001] * 30])
def test_one_call_at_most_is_copied_when_the_cluster_becomes_slow(caller, slow):
    assert sum(map(caller.call, [0.001] * 10 + slow * 10)) <= 1


@pytest.mark.parametrize(("took", "left"), [(0.001, 0.35), (0.2, 0.6), (0.3, 0.7)])
def test_connecting_stands_for_the_round_trip_of_the_first_call(caller, took, left):
    call = caller.begin()
    assert call.remaining() == pytest.approx(0.35)
    caller.now += took
    caller.node.connect_took, caller.node.connected_at = took, caller.now
    assert call.remaining() == pytest.approx(left)


def test_only_the_second_of_four_copies_is_early(caller):
    call = caller.begin()
    for wait in (0.35, 1.5, 2.25):
        caller.now += wait - 0.001
        assert not call.is_due()
        caller.now += 0.002
        assert call.is_due()
        call.add_attempt()
    caller.now += 60
    assert (call.attempts, call.is_due()) == (4, False)


def test_node_is_avoided_after_a_second_of_silence_in_all(caller):
    def is_avoided_after_calls_at_once():
        calls = [caller.begin() for _ in range(5)]
        caller.now += 0.35
        for call in calls:
            call.add_attempt()
        return caller.node.is_avoided

    assert [is_avoided_after_calls_at_once() for _ in range(2)] == [False, False]
    caller.node.mark_good()
    assert [is_avoided_after_calls_at_once() for _ in range(3)] == [False, False, True]


def moved(node, sent_at, received_at):
    connection = SimpleNamespace(is_open=True, sent_at=sent_at, received_at=received_at)
    node._link = SimpleNamespace(connection=connection)


@pytest.mark.parametrize(
    ("kind", "size", "wait"), [(Kind.WRITE, 1, 0.35), (Kind.READ, 1, 3.35), (Kind.WRITE, 1e6, 5)]
)
def test_transfer_delays_the_next_attempt_of_all_but_small_writes(caller, kind, size, wait):
    moved(caller.node, caller.now + 2, caller.now + 3)
    assert caller.wait(kind=kind, size=size) == wait


def test_lost_attempt_is_not_replaced_while_a_newer_one_moves(caller):
    call = caller.begin(size=1e6)
    caller.now += 1
    call.add_attempt()
    call.note_sent(caller.other)
    caller.now += 2
    moved(caller.other, caller.now, 0)
    call.note_landed(caller.node, None)
    assert call.attempts == 1
