"""The real ``Role`` of several masters, around one claim and one head. The test owns the clock."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace

import pytest
from twisted.internet import defer

from holdfast.buildbot.separate.standby import board, role
from holdfast.buildbot.separate.standby.role import DROP, KEEP, Look, Role, State
from holdfast.buildbot.separate.standby.succession import GAP, Membership, Own, continued, founded
from holdfast.errors import LimitReached


class Cluster:
    """Also the board."""

    def __init__(self):
        self.id, self.now, self.fence, self.head, self.damage = "first", 0.0, 0, None, None
        self.queue, self.notices, self.running = [], {}, []

    def get(self, key):
        return self.notices.get(key, {})

    async def put(self, key, **notice):
        self.notices[key] = notice

    def start(self, name, before=None, *, is_ending=False, **own):
        own = replace(before.own if before else Own(name, Membership(), "schema", 0), **own)
        self.running.append(Master(self, own, is_ending))
        self.wait()
        return self.running[-1]

    def wait(self, seconds=3):
        for _ in range(round(2 * seconds)):
            self.now += 0.5
            for one in self.running:
                assert defer.ensureDeferred(one.role.round()).result is None
        return [one.own.name for one in self.running if one.role.state is State.ACTIVE]

    def cut(self, *masters):
        for one in masters:
            one.lease = None
        self.queue = [one for one in self.queue if one.master.lease]

    def kill(self, master):
        self.cut(master)
        self.running.remove(master)

    def reconnect(self, *masters):
        self.cut(*masters)
        for one in masters:
            one.lease = object()


class Tenure:
    def __init__(self, cluster, head):
        self.cluster, self.head = cluster, head

    @property
    def has_claim(self):
        return bool(self.cluster.queue) and self.cluster.queue[0] is self.claim

    async def checkpoint(self):
        if self.has_claim:
            self.cluster.head = self.head

    async def finish(self, **marks):
        self.head = replace(self.head, is_final=True, **marks)
        await self.checkpoint()

    def end(self):
        self.claim = None


class Master:
    """The duties and the ownership of a role."""

    is_ready = True
    is_idle = is_open = False
    error = keeps_work = None

    def __init__(self, cluster, own, is_ending):
        self.cluster, self.own, self.lease, self.files = cluster, own, object(), set()
        self.adoptions = self.ends = self.looks = 0
        self.role = Role(self, self, cluster, lambda: cluster.now, is_ending=is_ending)

    def claim_of(self, _source):
        return next((one for one in self.cluster.queue[:1] if one.master is self), None)

    async def claim(self, _source, _seconds):
        if all(one.master is not self for one in self.cluster.queue):
            self.cluster.queue.append(SimpleNamespace(master=self))

    async def withdraw(self, _source):
        self.cluster.queue = [one for one in self.cluster.queue if one.master is not self]

    def preferred(self, head):
        return head.first

    def has_file(self, name):
        return name in self.files

    def remove_files(self):
        found, self.files = self.files, set()
        return found

    def how(self, name):
        return f"touch {name}"

    async def look(self, _lease):
        self.looks += 1
        return Look(self.cluster.id, self.own, None, {}, self.cluster.head, self.cluster.damage)

    async def join(self, head, _look):
        self.own = replace(self.own, membership=Membership(head.site, master=self.own.name))

    async def adopt(self, look, claim):
        self.adoptions += 1
        await self.serve(None)
        head = continued(look.head, self.own) if look.head else founded(self.own)
        await self.join(head, look)
        self.own = replace(self.own, top=max(self.own.top, head.floor) + 1)
        tenure = Tenure(self.cluster, replace(head, top=self.own.top))
        await self.resume(tenure, look, claim)
        return tenure

    async def resume(self, tenure, look, claim):
        self.cluster.fence, self.cluster.damage = self.cluster.fence + 1, None
        tenure.claim = claim
        tenure.head = replace(tenure.head, cluster=look.cluster, fence=self.cluster.fence)
        await tenure.checkpoint()
        await self.cluster.put(board.ACTIVE, fence=self.cluster.fence)

    async def serve(self, _tenure):
        if self.error:
            raise self.error

    async def start(self):
        pass

    def open(self):
        self.is_open = True

    def close(self):
        self.is_open = False

    pause = close

    async def end(self, _tenure, _why):
        assert not self.claim_of(None)
        self.ends += 1

    async def turn_off(self, tenure):
        await tenure.finish(is_off=True)

    async def leave(self, *, keeps_work):
        self.keeps_work = keeps_work
        self.own = replace(self.own, membership=Membership(former=self.own.membership.site))


@pytest.fixture
def site():
    cluster = Cluster()
    return cluster, cluster.start("a", top=5), cluster.start("b")


def test_standby_reads_nothing_until_it_takes_over(site):
    cluster, a, b = site
    assert (cluster.wait(100), b.looks, b.is_open) == (["a"], 1, False)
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
    assert cluster.wait(60) == []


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
