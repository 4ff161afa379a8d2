"""The real ``Role`` of several masters, around one claim and one head. The test owns the clock."""

from __future__ import annotations

from dataclasses import replace

import pytest
from twisted.internet import defer

from holdfast.buildbot.separate.checkpoints import notices, role
from holdfast.buildbot.separate.checkpoints.role import DROP, KEEP, State
from holdfast.buildbot.separate.checkpoints.succession import GAP, Membership
from holdfast.errors import LimitReached

from .roles import Cluster


@pytest.fixture
def site():
    cluster = Cluster()
    return cluster, cluster.start("a", top=5), cluster.start("b")


@pytest.fixture
def log(monkeypatch):
    lines = []
    monkeypatch.setattr(role, "note", lines.append)
    return lines


def test_standby_reads_nothing_until_it_takes_over(site):
    cluster, a, b = site
    assert (cluster.wait(100), b.looks, b.is_open) == (["a"], 1, False)
    assert (b.joins, cluster.puts) == (1, [notices.ACTIVE])
    cluster.kill(a)
    assert (cluster.wait(0.5), b.is_open) == (["b"], True)
    assert cluster.head.floor > a.own.top + GAP


@pytest.mark.parametrize("has_its_database", [True, False])
def test_restart_skips_ids_only_with_another_database(site, has_its_database):
    cluster, a, b = site
    cluster.kill(b), cluster.kill(a)
    assert cluster.start("a", a if has_its_database else None).adoptions == 1
    assert (cluster.head.floor == 0) == has_its_database


def test_cut_off_master_pauses_until_it_learns_of_its_heir(site):
    cluster, a, b = site
    cluster.cut(a)
    assert not a.role.is_active
    assert (cluster.wait(), a.role.state, a.is_open, a.ends) == (["b"], State.PAUSED, False, 0)
    cluster.kill(b), cluster.reconnect(a)
    assert (cluster.wait(role.HEAD_START_S + 2), a.ends, a.adoptions) == (["a"], 1, 2)


@pytest.mark.parametrize(("late_s", "winner"), [(-1, "a"), (2, "b")])
def test_last_master_has_a_head_start_after_an_outage(site, late_s, winner):
    cluster, a, b = site
    cluster.cut(a, b), cluster.wait(60)
    cluster.reconnect(b), cluster.wait(role.HEAD_START_S + late_s)
    cluster.reconnect(a)
    assert (cluster.wait(), a.adoptions, a.ends) == ([winner], 1, winner == "b")


LOSSES = [({"id": "second"}, "was restored"), ({"head": None}, "has no checkpoint")]


@pytest.mark.parametrize(("loss", "why"), LOSSES)
def test_running_master_outranks_a_cluster_that_has_lost_its_data(site, loss, why):
    cluster, a, b = site
    vars(cluster).update(loss)
    cluster.cut(a), cluster.reconnect(b)
    assert (cluster.wait(60), why in b.role.obstacle, b.role.site) == ([], True, None)
    cluster.reconnect(a)
    assert (cluster.wait(), a.adoptions, b.role.obstacle) == (["a"], 1, None)


@pytest.mark.parametrize(("loss", "why"), [*LOSSES, ({"damage": "torn"}, "cannot be read: torn")])
def test_otherwise_a_person_chooses_the_database(site, loss, why):
    cluster, a, b = site
    vars(cluster).update(loss)
    cluster.kill(a)
    a = cluster.start("a", a)
    assert cluster.wait(600) == []
    assert why in a.role.obstacle
    assert a.role.obstacle.endswith(f"touch {KEEP}")
    b.files.add(KEEP)
    assert (cluster.wait(), b.files) == (["b"], set())
    assert "a history that the site does not share" in a.role.obstacle


@pytest.mark.parametrize(("own", "why"), [({"top": 1}, "history"), ({"schema": "new"}, "schema")])
def test_unfit_database_is_no_standby_and_a_choice_expires(site, own, why):
    cluster, a, b = site
    c = cluster.start("c", **own)
    b.files.add(KEEP), c.files.add(KEEP)
    cluster.wait(role.CHOICE_S + 2)
    cluster.kill(b), cluster.kill(a)
    assert (cluster.wait(60), why in c.role.obstacle, b.files) == ([], True, set())


def test_last_master_goes_on_after_an_upgrade_of_the_schema(site):
    cluster, a, b = site
    cluster.kill(b), cluster.kill(a)
    cluster.start("a", a, schema="new")
    assert (cluster.wait(), cluster.head.schema) == (["a"], "new")


def test_nobody_adopts_from_before_a_run_on_stock(site):
    cluster, a, b = site
    cluster.kill(b), cluster.kill(a)
    cluster.start("a", a, membership=Membership(former=cluster.head.site))
    assert "has run without standby=True" in cluster.start("b", b).role.obstacle
    assert (cluster.wait(60), cluster.puts.count(notices.OUTDATED)) == ([], 1)


@pytest.mark.parametrize("way_out", ["time", "person", "return"])
def test_suspect_build_does_not_fell_each_master_in_turn(site, way_out):
    cluster, a, b = site
    cluster.head = replace(cluster.head, is_suspect=True)
    cluster.cut(a)
    assert cluster.wait(role.SUSPECT_S - 5) == []
    assert "leaves the role to a" in b.role.obstacle
    if way_out == "person":
        b.files.add(KEEP)
    if way_out == "return":
        cluster.reconnect(a)
    assert cluster.wait(7 if way_out == "time" else 2) == ["a" if way_out == "return" else "b"]
    assert cluster.head.first == "a"


def test_role_goes_back_when_no_build_runs_past_a_third_master(site):
    cluster, a, b = site
    c = cluster.start("c")
    cluster.kill(a)
    b.is_idle, a = True, cluster.start("a", a)
    assert cluster.wait(role.HOME_S - 5) == ["b"]
    b.is_idle = False
    assert cluster.wait(60) == ["b"]
    b.is_idle = True
    assert (cluster.wait(), c.adoptions, b.adoptions) == (["a"], 0, 1)


@pytest.mark.parametrize("dead_s", [0, 2 * role.WISH_S + 1])
def test_wish_of_a_dead_master_halts_nothing(site, dead_s):
    cluster, a, b = site
    cluster.kill(a)
    a = cluster.start("a", a)
    cluster.wait(60), cluster.kill(a), cluster.wait(dead_s)
    b.is_idle = True
    assert (cluster.wait(role.HEAD_START_S + 3), b.ends) == (["b"], dead_s == 0)


def test_failing_or_unready_masters_leave_the_role_to_others(site):
    cluster, a, b = site
    cluster.start("c").is_ready = False
    cluster.start("d")
    a.error = b.error = OSError("disk is full")
    assert cluster.wait(role.FAILING_S - 1) == ["a"]
    assert (cluster.wait(), b.adoptions) == (["d"], 1)
    assert "disk is full" in b.role.obstacle


def test_person_can_give_up_a_checkpoint_that_nobody_can_adopt(site):
    cluster, a, b = site
    b.error = KeyError("row")
    cluster.kill(a)
    assert (cluster.wait(600), KEEP in b.role.obstacle) == ([], True)
    b.error, b.files = None, {KEEP}
    assert (cluster.wait(), cluster.head.first) == (["b"], "b")


def test_full_quota_is_named_and_moves_nothing(site):
    cluster, a, _ = site
    a.error = LimitReached("QUOTA", "the quota is used up")
    assert (cluster.wait(60), "Raise the quota" in a.role.obstacle) == (["a"], True)
    a.error = None
    assert (cluster.wait(), a.role.obstacle) == (["a"], None)


@pytest.mark.parametrize("order", ["ab", "ba"])
def test_off_leaves_the_work_with_the_last_master(site, order):
    cluster, a, b = site
    cluster.kill(b), cluster.kill(a)
    for name in order:
        one = cluster.start(name, {"a": a, "b": b}[name], is_ending=True)
        assert (one.role.state, one.is_open, one.keeps_work) == (State.OFF, True, name == "a")
        assert one.starts == 1
    assert (cluster.head.is_off, cluster.queue) == (True, [])
    assert "has turned standby off" in cluster.start("c", b).role.obstacle


@pytest.mark.parametrize("choice", [KEEP, DROP])
def test_off_without_a_checkpoint_waits_for_a_person(site, choice):
    cluster, a, _ = site
    cluster.kill(a)
    cluster.head = None
    a = cluster.start("a", a, is_ending=True)
    assert (cluster.wait(60), a.keeps_work, choice in a.role.obstacle) == ([], None, True)
    a.files.add(choice)
    assert (cluster.wait(), a.is_open, a.keeps_work) == ([], True, choice == KEEP)


@pytest.mark.parametrize(
    ("head", "is_off"),
    [({"is_off": True}, True), ({"schema": "old"}, True), ({"cluster": ""}, False)],
)
def test_off_adopts_no_checkpoint_that_is_unfit(site, head, is_off):
    cluster, a, b = site
    cluster.kill(b), cluster.kill(a)
    cluster.head = replace(cluster.head, **head)
    a = cluster.start("a", a, is_ending=True, top=0)
    assert (a.role.state is State.OFF, a.adoptions) == (is_off, 0)
    a.files.add(KEEP), cluster.wait()
    assert (a.keeps_work, a.adoptions) == (True, 0)


def test_file_does_not_turn_a_standby_off(site):
    cluster, _, b = site
    cluster.cut(b), b.files.add(DROP), cluster.wait()
    assert b.role.obstacle == "cannot take over: it has no lease in the cluster"
    assert b.role.state is State.STANDBY


def test_outage_between_two_rounds_gives_the_head_start_too(site):
    cluster, a, b = site
    cluster.cut(a), cluster.reconnect(b)
    assert (cluster.wait(role.HEAD_START_S - 1), cluster.wait()) == ([], ["b"])


def test_restarted_master_waits_neither_for_its_head_start_nor_for_its_suspect_build(site):
    cluster, a, b = site
    cluster.kill(b), cluster.kill(a)
    cluster.head = replace(cluster.head, is_suspect=True)
    cluster.damage = "not yet"
    a = cluster.start("a", a)
    cluster.damage = None
    cluster.reconnect(a)
    assert cluster.wait(1) == ["a"]


def test_wait_for_a_suspect_build_begins_when_the_role_is_free(site):
    cluster, a, b = site
    cluster.head = replace(cluster.head, is_suspect=True)
    cluster.reconnect(b), cluster.wait(role.SUSPECT_S)
    assert b.role.obstacle is None
    cluster.kill(a)
    assert cluster.wait(10) == []


def test_paused_master_waits_for_the_claim_and_gives_up_at_a_damaged_checkpoint(site, log):
    cluster, a, b = site
    cluster.running.remove(b), cluster.reconnect(a), cluster.wait()
    place = cluster.queue[1]
    assert (cluster.wait(), a.role.state, cluster.queue[1] is place) == ([], State.PAUSED, True)
    cluster.damage = "torn"
    cluster.cut(b)
    assert (cluster.wait(), a.ends, "no longer active: torn" in log) == ([], 1, True)


def test_standby_joins_each_new_tenure_and_a_replaced_master_says_why(site, log):
    cluster, a, _ = site
    c = cluster.start("c")
    cluster.reconnect(a)
    assert (cluster.wait(), c.joins) == (["b"], 2)
    assert "no longer active: another master has taken over" in log


def test_hindered_standby_looks_again_from_time_to_time_and_logs_once(site, log):
    cluster, _, _ = site
    cluster.damage = "torn"
    c = cluster.start("c")
    cluster.wait(2 * role.LOOK_S)
    assert (c.looks, log) == (3, [c.role.obstacle])
    cluster.damage = None
    cluster.wait(role.LOOK_S)
    assert (c.role.obstacle, len(log)) == (None, 1)


def test_failed_master_rests_longer_each_time_and_then_adopts(site):
    cluster, a, b = site
    b.error = OSError("disk is full")
    cluster.kill(a), cluster.wait(3 * role.LOOK_S)
    b.error = None
    assert (b.adoptions, b.ends, cluster.wait(), cluster.head.first) == (2, 0, ["b"], "a")


def test_rest_is_short_again_after_a_healthy_period(site):
    cluster, a, b = site
    cluster.kill(b)
    for _ in range(7):
        a.error = OSError("disk is full")
        assert cluster.wait(role.FAILING_S + 1) == []
        a.error = None
        assert cluster.wait(role.LOOK_S + 1) == ["a"]
        cluster.wait(role.REST_MAX_S)


def test_wish_counts_only_for_the_preferred_master_and_the_present_tenure(site):
    cluster, a, _ = site
    a.is_idle = True
    for master, tenure in (("b", cluster.head.tenure), ("a", "earlier")):
        cluster.notices[notices.WISH] = {"master": master, "tenure": tenure, "digest": "same"}
        assert (cluster.wait(), a.ends) == (["a"], 0)


def stop(master):
    master.role.is_stopping = True
    assert defer.ensureDeferred(master.role.stop()).result is None


def test_stopped_masters_stay_out_of_the_queue(site):
    cluster, a, b = site
    stop(b), stop(a)
    assert (cluster.wait(), cluster.queue, cluster.head.is_final) == ([], [], True)


@pytest.mark.parametrize(("duty", "starts"), [("adopt", 0), ("start", 1)])
def test_stop_during_a_take_over_opens_nothing(site, duty, starts):
    cluster, a, b = site
    carry_out = getattr(b, duty)

    def interrupted(*arguments):
        b.role.is_stopping = True
        return carry_out(*arguments)

    setattr(b, duty, interrupted)
    cluster.kill(a)
    assert (cluster.wait(), b.adoptions, b.starts, b.is_open) == ([], 1, starts, False)
    assert not b.role.is_active


def test_stop_during_a_slow_round_ends_the_work_once(site):
    cluster, a, _ = site
    look = a.look
    a.look = lambda lease: stop(a) or look(lease)
    cluster.cut(a), cluster.wait(), cluster.reconnect(a)
    assert (cluster.wait(), a.role.is_stopping, a.ends) == (["b"], True, 1)
