"""The parts that need no master: ledgers and message batches."""

from __future__ import annotations

import datetime
import random
from dataclasses import dataclass

import pytest

from holdfast.buildbot.shared.database.ledger import GAP_S, GAPS_MAX, Cursor, Ledger
from holdfast.buildbot.shared.database.rows import VALUE_BYTES_MAX
from holdfast.buildbot.shared.messages import batches
from holdfast.buildbot.shared.messages.batches import Inbox, Outbox, encode

LOG = ("logs", "1", "append")
STOP = ("control", "builds", "1", "stop")


@pytest.mark.parametrize("seed", range(20))
def test_cursor_yields_each_id_once_in_any_order_of_commits(seed):
    chance = random.Random(seed)
    waiting, visible, handled = chance.sample(range(1, 200), 150), [], []
    ledger = Ledger({"changes": Cursor(0)})
    while waiting or ledger.cursors["changes"].open(visible):
        visible = sorted([*visible, *waiting[:3]])
        del waiting[:3]
        cursor = ledger.cursors["changes"]
        for id_ in cursor.open([one for one in visible if one > cursor.floor])[
            : chance.randrange(6)
        ]:
            cursor = cursor.after(id_, 0)
            handled.append(id_)
        ledger = Ledger.parse(ledger.moved("changes", cursor).text)
    assert sorted(handled) == visible


def test_gaps_end_by_age_and_by_number():
    cursor = Cursor(0).after(2, now=0)
    assert cursor.aged(GAP_S - 1).open([1]) == [1]
    assert cursor.aged(GAP_S).open([1]) == []
    first = 2**31 - 10_000
    cursor = Cursor(first)
    for nth in range(1, GAPS_MAX + 1):
        cursor = cursor.after(first + 2 * nth, now=2**32)
    assert cursor.open([first + 1]) == [first + 1]
    cursor = cursor.after(cursor.top + 2, now=2**32)
    assert cursor.open([first + 1, first + 3]) == [first + 3]
    assert len(Ledger({"changes": cursor, "buildsets": cursor}).text) < VALUE_BYTES_MAX


def sent(outbox, now=0):
    values = []
    while outbox:
        values += outbox.take(now)
    assert all(len(value) <= 1 << 20 for value in values)
    return values


def received(values):
    inbox = Inbox()
    return [message for value in values for message in inbox.take_in(value)]


def test_message_arrives_as_a_local_one_and_only_once():
    @dataclass
    class Request:
        at: datetime.datetime

    at = datetime.datetime(2026, 1, 2, tzinfo=datetime.timezone.utc)
    outbox = Outbox()
    for key in (LOG, STOP):
        outbox.put(key, encode(Request(at)), 0)
    assert received(sent(outbox) * 2) == [(LOG, {"at": at}), (STOP, {"at": at})]


def test_only_messages_that_steer_make_the_outbox_urgent():
    outbox = Outbox()
    outbox.put(LOG, encode("same"), 0)
    assert not outbox.is_urgent
    outbox.put(STOP, encode("same"), 0)
    outbox.put(LOG, encode("more"), 0)
    assert outbox.is_urgent
    sent(outbox)
    assert not outbox.is_urgent


def test_largest_message_arrives_in_parts_or_not_at_all():
    outbox, body = Outbox(), '"' * (batches.MESSAGE_BYTES_MAX // 2 - 1)
    assert len(encode(body)) == batches.MESSAGE_BYTES_MAX
    with pytest.raises(ValueError, match="the limit is"):
        outbox.put(LOG, encode(body + "x"), 0)
    outbox.put(LOG, encode(body), 0)
    outbox.put(STOP, encode("next"), 0)
    values = sent(outbox)
    assert received(values) == [(LOG, body), (STOP, "next")]
    assert received([values[0], *values[2:]]) == [(STOP, "next")]


def test_full_outbox_drops_messages_for_browsers_first_and_old_ones_always():
    outbox = Outbox()
    outbox.put(STOP, encode("old"), 0)
    outbox.put(STOP, encode("kept"), 1)
    for nth in range(2 * batches.OUTBOX_BYTES_MAX // 100_000):
        outbox.put(LOG, encode(f"{nth:100000}"), 1)
    values = sent(outbox, batches.AGE_MAX_S + 1)
    assert sum(map(len, values)) <= batches.OUTBOX_BYTES_MAX
    bodies = [body.strip() for _, body in received(values)]
    assert (bodies[0], bodies[-1]) == ("kept", str(nth))


@pytest.mark.parametrize("value", [b"\xff", b"7", b"{}", b'{"life":"x","n":1,"messages":[3]}'])
def test_malformed_value_is_an_error(value):
    with pytest.raises(ValueError):  # noqa: PT011
        Inbox().take_in(value)
