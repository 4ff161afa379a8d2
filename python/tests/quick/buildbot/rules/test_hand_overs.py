"""A hand-over beside starting instances, and between releases with other names."""

# guarantee: lossless-clean-stop, custom-code-runs-unchanged

from __future__ import annotations

from types import SimpleNamespace

import pytest
from buildbot.locks import MasterLock
from buildbot.process.results import RETRY
from buildbot.worker.latent import AbstractLatentWorker
from twisted.internet import defer

from holdfast.buildbot.shared.database.configured import Configured
from holdfast.buildbot.shared.database.ledger import Ledger
from holdfast.buildbot.shared.reports import spares
from holdfast.buildbot.shared.standby import drain as draining
from holdfast.buildbot.shared.standby import logins, renames

from .test_role import drain

OLD, NEW, KEPT = 1, 2, 3


class Instance(AbstractLatentWorker):
    substantiated = False


def stop_beside_an_instance(world):
    def stop(_reason, result):
        build.stopped.append(result)
        return defer.succeed(None)

    old, _ = world.start(), world.start()
    old.begin_build()
    (build,) = old.builds
    build.workerforbuilder.worker = Instance("cloud", "secret")
    build._is_substantiating, build.stopped, build.stopBuild = True, [], stop
    old.botmaster.cleanShutdown()
    return old, build


def test_silent_instance_holds_the_others_briefly_and_the_drain_up_to_a_limit(world, monkeypatch):
    monkeypatch.setattr(logins, "LIMIT_S", 3 * logins.HOLD_S)
    old, build = stop_beside_an_instance(world)
    for do_others_start in (False, True, False):
        world.wait(logins.HOLD_S - 1)
        assert (old.state, old.role._rules().starts_instances) == ("active", do_others_start)
    assert "for the latent worker 'cloud'" in str(old.role.status()["held"])
    world.wait(8)
    assert (old.state, build.stopped) == ("draining", [RETRY])


def test_slow_instance_keeps_its_build(world):
    old, build = stop_beside_an_instance(world)
    world.wait(logins.HOLD_S + 2)
    build.workerforbuilder.worker.substantiated = True
    world.wait(4)
    assert (old.state, build.stopped) == ("draining", [])


def test_drain_slows_down_until_a_lock_is_wanted(world):
    old, heir = drain(world)
    world.wait(draining.BUSY_S + 2)
    assert (old.role.loop.period, heir.role.loop.period) == (1, 1)
    access, asked = MasterLock("lock").access("exclusive"), []
    heir.mq.startConsuming(lambda *_: asked.append(old.role.loop.wake()), draining.ASKED)
    lock = world.result(heir.botmaster.getLockFromLockAccess(access, 0))
    entry = lock.waitUntilMaybeAvailable("step", access)
    world.wait(1.5)
    assert (len(asked), entry.called) == (1, True)


def rename(world, new=(NEW,)):
    """Returns two masters with different schedulers. Then the changes 1 to 4 have come."""
    old, heir = world.start(), world.start()
    for master, ids in ((old, [OLD]), (heir, new)):
        world.configured[master.masterid] = Configured(frozenset(ids))
        world.result(master.feed.open_ledgers(ids))
    world.result(old.db.pool.do(old.claims.schedulers.claim, OLD, old.masterid))
    columns = "author, comments, when_timestamp, sourcestampid"
    for _ in range(4):
        world.sql(f"INSERT INTO changes ({columns}) VALUES ('', '', 0, 1)")
    return old, heir


def ledger(master, schedulerid):
    return Ledger.parse(master.write(master.feed.ledgers.get, str(schedulerid)))


def handle(master, top, table="changes"):
    master.write(master.feed.ledgers.put, str(OLD), ledger(master, OLD).skipped(table, top).text)


def left_for_the_new(master, table="changes"):
    return ledger(master, NEW).cursors[table].open([1, 2, 3, 4])


@pytest.mark.parametrize("is_released", [True, False])
def test_renamed_scheduler_begins_where_the_old_one_ends(world, is_released):
    old, heir = rename(world)
    old.begin_build()
    old.botmaster.cleanShutdown()
    world.wait(4)
    assert (old.state, heir.state) == ("draining", "standby")
    handle(old, 3)
    if is_released:
        world.result(old.claims.free(old.masterid))
    world.wait(2 if is_released else renames.WAIT_S)
    assert (heir.state, left_for_the_new(heir)) == ("active", [4])


@pytest.mark.parametrize(("new", "left"), [([NEW], [3, 4]), ([OLD, NEW], [1, 2, 3, 4])])
def test_standby_keeps_up_a_renamed_scheduler_but_no_added_one(world, new, left):
    old, heir = rename(world, new)
    handle(old, 2)
    world.wait()
    assert left_for_the_new(heir) == left


@pytest.mark.parametrize(("timer", "left"), [(60, [2]), (None, []), ("unknown", [2])])
def test_work_that_the_old_scheduler_waits_for_is_left_to_the_new(world, timer, left):
    old, heir = rename(world)
    service = SimpleNamespace(serviceid=NEW, treeStableTimer=timer)
    heir.claims.holders = lambda _: [] if timer == "unknown" else [SimpleNamespace(service=service)]
    world.sql("INSERT INTO scheduler_changes VALUES (?, 2, 1)", OLD)
    for complete in (1, 1, 0, 1):
        world.sql("INSERT INTO buildsets (submitted_at, complete) VALUES (0, ?)", complete)
    handle(old, 4), handle(old, 4, "buildsets")
    world.wait()
    assert (left_for_the_new(heir), left_for_the_new(heir, "buildsets")) == (left, [3])


def spares_beside(twin, foreigner=()):
    rows = [Configured(reporters=frozenset((x, ()) for x in its)) for its in (twin, foreigner)]
    return spares.Spares(SimpleNamespace(by_master=dict(enumerate(rows))), lambda id_: id_ == 0)


@pytest.mark.parametrize(
    ("twin", "foreigner", "chosen"),
    [([NEW, KEPT], [], {NEW}), ([OLD, NEW, KEPT], [], set()), ([NEW, KEPT], [NEW], set())],
)
def test_only_a_renamed_reporters_row_is_a_spare(twin, foreigner, chosen):
    rows = spares_beside(twin, foreigner)
    assert rows.choose("event", {OLD, KEPT}, {NEW}) == chosen
    assert (rows.sent(KEPT, "event"), rows.sent(OLD, "event")) == (set(), chosen)
    rows.forget("event")
    assert not rows.has(NEW, "event")


def test_only_the_newest_events_are_remembered():
    rows = spares_beside([NEW])
    for nth in range(spares.EVENTS_MAX + 1):
        rows.choose(str(nth), {OLD}, {NEW})
    assert (rows.has(NEW, "0"), rows.has(NEW, "1")) == (False, True)
