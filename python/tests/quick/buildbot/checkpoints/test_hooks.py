"""A change is acknowledged only when the cluster has it, and changes keep their order."""

from __future__ import annotations

import copy
import secrets
from types import SimpleNamespace

import pytest
from twisted.internet import defer, task
from twisted.internet.error import ConnectionDone
from twisted.python.failure import Failure

from holdfast.buildbot.separate.checkpoints import inbox, intake, role
from holdfast.errors import HoldfastError

from .parts import QUEUEING, Poller
from .rig import CHECKPOINT

POLLING = {**QUEUEING, "change_source": lambda: [Poller()]}


def no_answer():
    return HoldfastError("node-1 does not answer")


@pytest.fixture
def a(site):
    return site.start("a", **QUEUEING)


@pytest.fixture
def b(a):
    return a.site.start("b", **QUEUEING)


def test_push_is_answered_when_it_would_survive_its_master(a):
    with a.delaying(CHECKPOINT):
        answer = a.hook("1", "2")
        assert (answer.code, a.changes) == (None, ["1", "2"])
    assert (answer.code, a.replace().changes) == (200, ["1", "2"])


def test_standby_passes_changes_on_with_their_time(site, a, b, monkeypatch):
    monkeypatch.setattr(intake, "time", SimpleNamespace(time=lambda: 8))
    assert b.hook("1", when_timestamp=7).code == 200
    site.run(b.master.data.updates.addChange(["file"], revision="2"))
    assert (a.changes, b.changes, site.node.values["inbox"]) == (["1", "2"], [], {})
    assert a.sql("select when_timestamp from changes") == [7, 8]
    assert a.sql("select filename from change_files") == ["file"]


def test_change_that_a_hook_causes_later_waits_for_the_cluster_too(site, a):
    added = []

    async def follow_up(_key, change):
        if change["revision"] == "1":
            await task.deferLater(a.reactor, 2)
            added.append(await a.master.data.updates.addChange(revision="2"))

    consumer = lambda *message: defer.ensureDeferred(follow_up(*message))  # noqa: E731
    a.master.mq.startConsuming(consumer, ("changes", None, "new"))
    a.hook("1")
    with a.delaying(CHECKPOINT):
        site.wait()
        assert (a.changes, added) == (["1", "2"], [])
    assert added == [2]


def test_hook_does_not_overtake_an_inbox_that_cannot_be_read(site, a, b):
    a.link.gets_notices, a.link.faults["ListState inbox"] = False, no_answer()
    b.hook("old")
    answer = a.hook("new")
    assert (answer.code, a.changes) == (None, [])
    a.link.faults.clear(), site.wait()
    assert (answer.code, a.changes) == (200, ["old", "new"])


def test_paused_master_refuses_a_hook_that_would_overtake_the_inbox(site, a, b):
    a.link.faults["ListState inbox"] = no_answer()
    b.hook("old"), b.cut(), a.cut()
    assert (a.hook("new").code, a.changes) == (503, [])
    a.link.faults.clear(), a.reconnect()
    assert a.changes == ["old"]
    assert "change 'new' on the branch None is refused: this master is not the active" in site.log


def test_hook_in_a_stalled_masters_socket_goes_before_the_inbox(site, a, b):
    with a.stalling():
        b.hook("new"), site.wait(intake.STALL_S)
    site.wait(intake.SOCKETS_S / 2)
    assert (a.hook("old").code, a.changes) == (200, ["old", "new"])


def test_heir_that_stalls_in_its_takeover_puts_the_inbox_first(site, a, b):
    a.link.gets_notices = False
    assert b.hook("old").code == 200
    delay = b.link.faults[CHECKPOINT] = defer.Deferred()
    a.kill()
    with b.stalling():
        site.wait(intake.STALL_S + 1)
    assert b.changes == []
    b.link.faults.clear(), delay.callback(None), site.wait(intake.SOCKETS_S / 2)
    assert (b.hook("new").code, b.changes) == (200, ["old", "new"])


def test_standby_refuses_hooks_after_a_stall_and_without_the_cluster(site, a, b):
    with b.stalling():
        site.wait(intake.STALL_S + 1)
    assert b.hook("old").code == 503
    site.wait()
    b.link.faults["SetState inbox"] = no_answer()
    answer = b.hook("lost")
    assert (answer.code, a.changes) == (503, [])
    assert b"node-1" not in answer.value()
    assert "is refused: node-1 does not answer" in site.log


def test_sender_may_hang_up_before_the_refusal(a):
    with a.delaying(CHECKPOINT):
        answer = a.hook("r")
        answer.channel.connectionLost(Failure(ConnectionDone()))
        a.cut()
    assert answer.code is None


def test_heir_does_not_add_a_push_again_that_was_left_in_the_inbox(site, a, b):
    a.link.faults["DeleteState inbox"] = no_answer()
    b.hook("1", "2"), b.hook("3")
    assert a.changes == ["1", "2"]
    a.kill()
    assert (b.changes, site.node.values["inbox"]) == (["1", "2", "3"], {})


def test_pieces_of_a_push_that_was_cut_off_are_removed_later(site, a, monkeypatch):
    monkeypatch.setattr(inbox, "POST_S", 0.5)
    pieces = site.node.values["inbox"] = {"1-0000-0002": {"value": b'""', "mod_revision": 1}}
    for left in (1, 0):
        assert (a.hook("r").code, len(pieces)) == (200, left)


def test_inbox_waits_for_a_failing_database_but_skips_an_invalid_change(site, a, b):
    b.hook("invalid", unknown=1)
    a.sql("pragma query_only = on")
    b.hook("valid")
    assert len(site.errors) < 10, "a failed attempt must not start the next one at once"
    a.sql("pragma query_only = off"), site.wait()
    assert a.changes == ["valid"]
    site.expect_errors("unexpected keyword argument 'unknown'", "readonly database")


@pytest.mark.parametrize("then", ["resumes", "restarts", "is replaced"])
def test_hook_during_an_outage_is_built_unless_another_master_takes_over(site, a, then):
    a.hook("confirmed"), a.cut()
    assert a.hook("unconfirmed").code == 503
    is_replaced = then == "is replaced"
    if is_replaced:
        site.start("b", **QUEUEING)
    if then == "restarts":
        a = a.restart()
    a.reconnect()
    assert a.sql("select complete from buildrequests") == [is_replaced] * 2
    assert ("'unconfirmed' on the branch None is dropped" in site.log) == is_replaced
    assert "'confirmed' on the branch" not in site.log
    assert a.sql("select value_json from object_state where name = 'checkpoint'") == ["null"]


def test_large_hook_is_refused_before_it_fills_the_quota(site, a, b, monkeypatch):
    monkeypatch.setattr(intake, "PIECE_BYTES", 10_000)
    text = secrets.token_urlsafe(30_000)
    site.node.quota = site.node.size() + 70_000
    assert [one.hook("large", comments=text).code for one in (a, b)] == [503, 503]
    assert (a.changes, site.node.values["inbox"]) == ([], {})
    a.link.calls.clear()
    assert (a.hook("small").code, "SetState inbox" in a.link.calls) == (200, False)
    site.node.quota *= 2
    assert b.hook("fits", comments=text).code == 200
    b.cut(), a.cut(), a.hook("kept", comments=text)
    assert a.changes == ["small", "fits", "kept"]


def test_master_outside_the_site_refuses_hooks(site, a, monkeypatch):
    monkeypatch.setattr(intake, "PIECE_BYTES", 0)
    site.node.id = "restored"
    a = a.restart()
    answer = a.hook("r")
    assert (answer.code, b"is not ready" in answer.value(), a.role) == (503, True, None)


def test_behind_a_full_quota_a_hook_is_refused_and_a_poll_waits(site):
    a, b = site.pair(**POLLING)
    a.link.gets_notices = False
    b.hook("old")
    quota, site.node.quota = site.node.quota, 0
    assert a.hook("refused").code == 503
    site.commits.append("polled"), site.wait()
    assert a.changes == ["old"]
    site.node.quota = quota
    site.wait()
    assert (a.changes, b.changes, b.status["change_sources"]) == (["old", "polled"], [], [])
    assert "'polled' on the branch" not in site.log


def test_poll_waits_for_its_checkpoint_and_adds_its_change_once(site):
    a = site.start("a", **POLLING)
    a.link.faults[CHECKPOINT] = no_answer()
    site.commits.append("r"), site.wait(4)
    assert "seen" not in site.node.values["poller"]
    a.link.faults.clear(), site.wait()
    assert (a.changes, "seen" in site.node.values["poller"]) == (["r"], True)
    assert "is given up" not in site.log
    assert a.replace().changes == ["r"]


@pytest.mark.parametrize(("call", "added"), [("ListState inbox", []), (CHECKPOINT, ["r"])])
def test_heir_repeats_a_poll_that_no_checkpoint_has(site, call, added):
    a, b = site.pair(**POLLING)
    a.link.faults[call] = no_answer()
    site.commits.append("r"), site.wait()
    site.node.queues[site.node.id_of(role.ROLE)][0].give_up()
    site.wait(3)
    assert (a.changes, b.changes, b.status["change_sources"]) == (added, ["r"], ["poller"])
    # Buildbot logs each poll that ends early.
    site.expect_errors("ClaimLost")


@pytest.mark.parametrize("is_running", [True, False])
def test_restored_cluster_makes_no_poller_repeat_itself(site, is_running):
    site.commits.append("1")
    a = site.start("a", **POLLING)
    backup = copy.deepcopy(site.node.values)
    site.commits.append("2"), site.wait(), a.cut()
    site.node.id, site.node.values = "restored", backup
    if not is_running:
        a = a.restart()
        assert f"touch {a.directory / role.KEEP}" in a.warnings
        (a.directory / role.KEEP).touch()
    site.commits.append("3"), a.reconnect(), site.wait()
    assert (a.changes, list(a.directory.iterdir())) == (["1", "2", "3"], [])
