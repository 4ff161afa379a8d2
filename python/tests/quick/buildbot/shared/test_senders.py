"""A batch of messages counts only if its sender beats in the receiver's database."""

# guarantee: database-identity

from __future__ import annotations

from dataclasses import replace

import pytest

from holdfast.buildbot.shared.database.members import Member
from holdfast.buildbot.shared.messages.batches import AGE_MAX_S
from holdfast.buildbot.shared.messages.senders import HELD_BYTES_MAX, PROOF_S, Senders

ROW = Member("e", 1, "a", 10, 120, sends_epoch=True)


def after(*reads):
    senders = Senders()
    for members in reads:
        senders.sighted(members, 0)
    return senders


@pytest.mark.parametrize("first", [[], [replace(ROW, beat=7)], [replace(ROW, epoch="earlier")]])
def test_batches_wait_for_a_beat_and_keep_their_order(first):
    senders = after(first)
    assert not any(senders.admit("1/e", value, 0) for value in (b"1", b"2"))
    senders.sighted([ROW], 2)
    assert senders.release(2) == ([("1/e", b"1"), ("1/e", b"2")], set())
    assert senders.admit("1/e", b"3", 2)


def test_sender_with_a_copied_row_is_reported_once():
    senders = after([ROW])
    for strangers in ({"1/e"}, set()):
        assert not senders.admit("1/e", b"", 0)
        senders.sighted([ROW], PROOF_S)
        assert senders.release(0) == ([], set())
        senders.sighted([ROW], 1)
        assert senders.release(0) == ([], strangers)


def test_equal_id_is_not_enough():
    senders = after([], [ROW])
    assert [one for one in ("1", "1/e", "1/other", "2/e") if senders.admit(one, b"", 0)] == ["1/e"]


def test_taking_over_a_copied_row_is_no_beat():
    senders = after([ROW], [replace(ROW, epoch=None, heir="me")])
    assert not any(senders.admit(one, b"", 0) for one in ("1/e", "1/None"))
    assert not senders.is_beating(None)


def test_master_that_has_left_counts_a_little_longer():
    senders = after([], [ROW])
    senders.sighted([], PROOF_S)
    assert senders.is_beating("e")
    senders.sighted([], 1)
    assert not senders.is_beating("e")


@pytest.mark.parametrize(
    ("size", "age", "count"), [(0, AGE_MAX_S, 2), (1, 0, 1), (0, AGE_MAX_S + 1, 0)]
)
def test_held_batches_are_limited(size, age, count):
    senders = after([])
    senders.admit("1/e", bytes(HELD_BYTES_MAX), 0)
    senders.admit("1/e", bytes(size), 0)
    senders.sighted([ROW], 1)
    assert len(senders.release(age)[0]) == count
