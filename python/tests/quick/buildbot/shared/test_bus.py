"""Messages reach the other masters of a database in batches, in order, and through outages."""

from __future__ import annotations

import pytest

from holdfast.buildbot.shared.database.members import Member
from holdfast.buildbot.shared.messages.batches import AGE_MAX_S, BATCH_BYTES
from holdfast.buildbot.shared.messages.bus import GATHER_S, LAZY_S, Bus
from holdfast.buildbot.shared.messages.senders import Senders

from ..edges import result_of
from ..stored_values import LATENCY_S, Values

URGENT, LAZY = ("changes", "1", "new"), ("logs", "1", "append")
MEMBERS = [Member("e", one, "m", 10, 120, sends_epoch=True) for one in (1, 2)]


class Master(Bus):
    def __init__(self, cluster, masterid, members=MEMBERS):
        self.senders, self.got = Senders(), []
        self.senders.sighted([], 0)
        self.senders.sighted(members, 0)
        super().__init__(
            cluster, "db", f"{masterid}/e", self.senders, lambda _, x: self.got.append(x)
        )
        cluster.reactor.wait(1)


@pytest.fixture
def cluster(clock):
    return Values(clock)


@pytest.mark.parametrize(
    ("key", "size", "is_prompt"),
    [(URGENT, 1, True), (LAZY, 1, False), (LAZY, BATCH_BYTES - 200, True)],
)
def test_only_messages_for_browsers_wait_for_a_full_batch(
    cluster, clock, log, key, size, is_prompt
):
    a, b = Master(cluster, 1), Master(cluster, 2)
    lookups, bodies = cluster.lookups, ["x" * size, "y"]
    for body in bodies:
        a.send(key, body)
    assert a.is_behind == (key == URGENT)
    clock.wait(GATHER_S + LATENCY_S / 2)
    assert a.is_behind == (key == URGENT)
    clock.wait(LAZY_S / 2)
    assert (bool(b.got), a.is_behind) == (is_prompt, False)
    clock.wait(LAZY_S)
    assert (a.got, b.got, cluster.writes, cluster.lookups, log.lines) == (
        [],
        bodies,
        1,
        lookups,
        [],
    )


@pytest.mark.parametrize(("seconds", "got"), [(1, [0, 1, 2]), (2 * AGE_MAX_S, [2])])
def test_outage_delays_messages_and_drops_old_ones(cluster, clock, log, seconds, got):
    a, b = Master(cluster, 1), Master(cluster, 2)
    cluster.is_down = True
    for nth in range(2):
        a.send(URGENT, nth)
        clock.wait(GATHER_S)
    clock.wait(seconds)
    assert (a.is_behind, len(log.lines)) == (False, 1)
    cluster.is_down = False
    a.send(URGENT, 2)
    clock.wait(2)
    assert (b.got, log.count("were dropped")) == (got, len(got) < 3)


def test_messages_wait_for_a_beat_of_their_sender_and_malformed_ones_are_skipped(
    cluster, clock, log
):
    a, b = Master(cluster, 1), Master(cluster, 2, members=[])
    cluster.put("db-epochs", "1/e", b"{}")
    a.send(URGENT, "held")
    clock.wait(1)
    assert b.got == []
    b.senders.sighted(MEMBERS, 1)
    b.deliver_held()
    assert (b.got, log.count("ignoring messages")) == (["held"], 1)


def test_master_sends_its_last_messages_and_leaves_no_batch_behind(cluster, clock):
    for sender in ("1/earlier", "1/e", "3/e"):
        cluster.put("db-epochs", sender, b"")
    a, b = Master(cluster, 1), Master(cluster, 2)
    assert list(cluster.objects["db-epochs"]) == ["1/e", "3/e"]
    a.send(LAZY, "last")
    result_of(a.stop(), lambda _: clock.wait(1))
    a.send(URGENT, "too late")
    clock.wait(1)
    assert (b.got, list(cluster.objects["db-epochs"])) == (["last"], ["3/e"])
