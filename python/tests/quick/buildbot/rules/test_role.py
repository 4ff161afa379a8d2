"""Who gets the role, when a master drains, and who may enter a lock meanwhile."""

# guarantee: one-active-master, lossless-clean-stop

from __future__ import annotations

from types import SimpleNamespace

import pytest
from buildbot.locks import MasterLock
from buildbot.process.workerforbuilder import WorkerForBuilder
from twisted.internet import defer

from .masters import Exited, Supervisor


def drain(world):
    old, heir = world.start(), world.start()
    old.begin_build()
    old.botmaster.cleanShutdown()
    world.wait(4)
    assert (old.state, heir.state) == ("draining", "active")
    return old, heir


@pytest.mark.parametrize("seed", range(4))
def test_one_standby_gets_the_role_and_only_after_the_end_of_the_epoch(world, seed):
    world.chance.seed(seed)
    dead, *others = (world.start() for _ in range(3))
    world.running.remove(dead)
    world.wait(4)
    assert [one.state for one in others] == ["standby"] * 2
    others[0].end_epoch_of(dead)
    for one in others:
        one.role.loop.wake()
    world.wait()
    assert sorted(one.state for one in others) == ["active", "standby"]


@pytest.mark.parametrize("had_holder", [False, True])
def test_second_claim_from_the_same_view_loses(world, had_holder):
    first, second = world.join(), world.join()
    if had_holder:
        world.running.remove(dead := world.start())
        first.end_epoch_of(dead)
    view = first.write(first.role_rows.read)
    assert view.active is None
    for one in (first, second):
        world.result(one.db.pool.do(one.role_rows.claim, view))
    second.write(second.role_rows.release)
    view = first.write(first.role_rows.read)
    assert (view.active.masterid, view.lost_by) == (first.masterid, None)


def test_master_that_is_not_configured_or_that_leaves_takes_no_role(world):
    dead, leaving, starting = world.start(), world.start(), world.join()
    starting.role.loop.start()
    leaving.botmaster.cleanShutdown(stopReactor=False)
    world.running.remove(dead)
    leaving.end_epoch_of(dead)
    world.wait()
    assert leaving.write(leaving.role_rows.read).active is None


def test_master_that_has_died_in_the_role_lets_the_others_go_first(world):
    dead, _ = world.start(), world.join()
    world.running.remove(dead)
    again = world.start(masterid=dead.masterid)
    assert again.state == "standby"
    world.wait(4)
    assert again.state == "active"


def test_drain_needs_a_standby_that_is_ready_and_beats(world):
    old, frozen, _ = world.start(), world.start(), world.join()
    world.running.remove(frozen)
    world.wait(3)
    old.begin_build()
    old.botmaster.cleanShutdown()
    world.wait()
    assert old.write(old.role_rows.read).drain is None
    world.running.append(frozen)
    world.wait(4)
    assert (old.state, frozen.state) == ("draining", "active")


def test_only_one_master_drains_and_it_exits_after_its_builds(world):
    old, heir = drain(world)
    world.start()
    heir.begin_build()
    heir.botmaster.cleanShutdown()
    world.wait()
    assert (heir.state, old.reactor.is_stopped) == ("active", False)
    old.builds.clear()
    world.wait()
    assert old.reactor.is_stopped


def ping(master):
    """Makes a master's build wait for a ping, and returns the worker's answer."""
    [build], answer = master.builds, defer.Deferred()
    slot = build.workerforbuilder = WorkerForBuilder(SimpleNamespace(name="b"))
    connection = SimpleNamespace(remotePrint=lambda **_: answer, get_peer=lambda: "w")
    slot.worker = SimpleNamespace(conn=connection)
    build.workername = "w"
    slot.ping().addErrback(lambda _: master.builds.remove(build))
    return answer


def test_drain_aborts_only_a_ping_that_is_unanswered_for_ten_seconds(world):
    old, _ = drain(world)
    answer = ping(old)
    world.wait(9.5)
    answer.callback(None)
    ping(old)
    world.wait(9.5)
    assert old.builds
    world.wait(1.5)
    assert old.reactor.is_stopped


@pytest.mark.parametrize("has_standby", [False, True])
def test_clean_stop_aborts_a_ping_at_once_only_without_a_standby(world, has_standby):
    old, *_ = (world.start() for _ in range(1 + has_standby))
    world.wait()
    old.begin_build()
    ping(old)
    old.botmaster.cleanShutdown()
    assert bool(old.builds) == has_standby


def test_stop_follows_a_quick_shutdown_of_the_sites_code(world):
    botmaster = world.start().botmaster
    botmaster.brd.startService()
    for is_quick in (False, True, False, True):
        world.result(botmaster.cleanShutdown(quickMode=is_quick, stopReactor=False))
    assert botmaster.brd.parent is None


def test_draining_master_outlives_a_silent_heir_and_takes_the_role_back(world):
    old, heir = drain(world)
    world.running.remove(heir)
    world.wait(3)
    old.builds.clear()
    world.wait()
    old.end_epoch_of(heir)
    world.wait()
    assert (old.state, old.reactor.is_stopped) == ("active", False)


def test_standby_leaves_the_role_of_a_dead_heir_to_the_draining_master(world):
    _, heir = drain(world)
    world.running = [standby := world.start()]
    standby.end_epoch_of(heir)
    world.wait()
    assert standby.state == "standby"


def test_cancelled_clean_stop_ends_without_waiting_for_the_builds(world):
    master, ended = world.start(), []
    master.begin_build()
    master.botmaster.cleanShutdown().addCallback(ended.append)
    master.botmaster.cancelCleanShutdown()
    world.wait(1)
    assert (ended, master.reactor.is_stopped) == ([None], False)


def test_master_stands_by_after_a_cancelled_clean_stop(world):
    old, _ = drain(world)
    old.botmaster.cancelCleanShutdown()
    world.wait(1)
    assert (old.state, old.reactor.is_stopped) == ("draining", False)
    old.builds.clear()
    world.wait()
    assert (old.state, old.write(old.role_rows.read).drain) == ("standby", None)


@pytest.mark.parametrize("seed", range(4))
def test_both_masters_of_a_drain_get_a_lock_and_never_together(world, seed):
    world.chance.seed(seed)
    access, entries = MasterLock("lock").access("exclusive"), set()
    locks = [world.result(x.botmaster.getLockFromLockAccess(access, 0)) for x in drain(world)]

    def use():
        has_room = [lock.isAvailable("step", access) for lock in locks]
        assert sum(has_room) + sum(bool(lock.owners) for lock in locks) <= 1
        for lock, is_free in zip(locks, has_room):
            if lock.owners and world.chance.random() < 0.1:
                lock.release("step", access)
            elif is_free and world.chance.random() < 0.1:
                lock.claim("step", access)
                entries.add(id(lock))

    world.checks.append(use)
    world.wait(20)
    assert len(entries) == 2


def test_active_master_exits_if_another_one_has_the_claim(world, log):
    old, other = world.start(), world.join()
    world.result(other.db.pool.do(other.role_rows.claim, other.write(other.role_rows.read)))
    world.wait()
    assert (old in world.running, log.take_errors()) == (False, [Exited])


def test_only_master_takes_its_role_back_at_once(world):
    world.running.remove(dead := world.start())
    assert world.start(masterid=dead.masterid).state == "active"


def test_supervisor_learns_of_a_rival_and_whether_its_standby_is_ready(world):
    world.start()
    master = world.start(supervisor=(supervisor := Supervisor()))
    world.wait()
    assert (supervisor.standing.has_rival, supervisor.standing.is_ready) == (True, True)
    for is_configuring in (True, False):
        master.reconfig_active, master.botmaster.shuttingDown = is_configuring, not is_configuring
        world.wait()
        assert not supervisor.standing.is_ready


@pytest.mark.parametrize("has_standby", [False, True])
def test_clean_stop_starts_builds_only_while_it_waits_to_hand_over(world, has_standby):
    old, *_ = (world.start() for _ in range(1 + has_standby))
    world.wait(1)
    old.begin_build()
    assert not old.botmaster.brd.distribute_only_waited_childs
    old.botmaster.cleanShutdown()
    assert old.botmaster.brd.distribute_only_waited_childs != has_standby


def test_master_whose_heir_has_stopped_in_good_order_does_not_wait_for_another(world):
    old, heir = drain(world)
    heir.write(lambda conn: (heir.role.leave(conn), heir.membership.leave(conn)))
    world.running.remove(heir)
    world.wait()
    assert old.state == "active"
    old.builds.clear()
    world.wait(1)
    assert old.reactor.is_stopped
