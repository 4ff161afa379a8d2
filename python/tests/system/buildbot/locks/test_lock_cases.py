"""Rarer cases of ``util.HoldfastLock``."""

# guarantee: lock-capacity, lost-locks-are-reported

from __future__ import annotations

import time

import pytest
from buildbot.process.results import CANCELLED, EXCEPTION, RETRY, SUCCESS

from holdfast.buildbot.locks.ticket import GROWTH
from tests.support.buildbot.masters import LEASE

from .lock_bench import counting, exclusive, running
from .locking import PATIENCE_S

pytestmark = pytest.mark.full


def test_rendered_lock_without_the_plugin_ends_its_build_with_the_reason(site, cluster):
    with running(site, cluster, "no-plugin", has_plugin=False) as bench:
        results, state = bench.ended(bench.request("early", locks=[counting("early")]))
        assert results == EXCEPTION
        assert "util.HoldfastLock('early') needs util.Holdfast" in state
        bench.reconfigure()
        bench.request("later", locks=[counting("early")])
        bench.finish("later")
        bench.check()


def test_waits_that_are_cancelled_leave_the_queue(bench):
    with bench.hold("out", shared=True):
        request = bench.request("request", locks=[exclusive("out")])
        bench.queues("out")
        bench.control("cancel", "buildrequests", request)
        bench.queues("out", 0)

        step = bench.request("step", step_locks=[exclusive("out")])
        [label] = bench.queues("out")
        assert label.endswith(" of b, step inside")
        bench.control("stop", "builds", bench.builds(step, "id")[0][0])
        assert bench.ended(step)[0] == CANCELLED
        bench.queues("out", 0)


def test_grant_that_cannot_be_used_goes_back(bench):
    with bench.hold("unused"):
        never = bench.request("never", "never", locks=[counting("unused")])
        bench.queues("unused")
        after = bench.queue_up("unused")
    after.result().release()
    bench.control("cancel", "buildrequests", never)

    bench.request("local", locks=[exclusive("local")])
    bench.enters("local")
    with bench.hold("unused"):
        bench.request("both", step_locks=[counting("unused"), exclusive("local")])
        bench.queues("unused")
        after = bench.queue_up("unused")
    after.result().release()
    bench.finish("local")
    bench.finish("both")


# Another master holds each lock in turn, and then needs the other one.
def test_several_locks_cause_no_deadlock_and_their_build_does_not_starve(bench):
    with bench.hold("b"):
        bench.request("several", locks=[exclusive("b"), exclusive("a")])
        bench.queues("b")
        a = bench.hold("a")
    bench.queues("a")
    with bench.hold("b"):
        began = time.monotonic()
        a.release()
        bench.queues("b")
        with bench.hold("a"):
            assert time.monotonic() - began >= PATIENCE_S * GROWTH
    bench.enters("several")
    assert bench.labels("a") == bench.labels("b") != []
    bench.finish("several")


def test_master_with_another_max_count_has_its_turn_and_takes_its_share(bench):
    with bench.hold("differs", capacity=4):
        bench.request("differs", locks=[counting("differs", 2)])
        bench.queues("differs")
        after = bench.queue_up("differs", capacity=4)
    with after.result():
        bench.enters("differs")
        assert sorted(one.weight for one in bench.locks.get("differs").holders) == [1, 2]
    assert "because its maxCount differs" in bench.master.log()
    bench.finish("differs")


def test_triggered_build_passes_an_exclusive_waiter_if_its_parent_holds_the_lock(bench):
    parent = bench.request("parent", "parent", locks=[counting("family", 9999)])
    bench.enters("parent")
    writer = bench.queue_up("family")
    bench.finish("parent")
    bench.finish("child")
    assert bench.ended(parent)[0] == SUCCESS
    writer.result().release()


def test_new_max_count_applies_to_steps_and_workers_that_wait(bench):
    bench.reconfigure(count_max=0)
    bench.request("in-step", "in-step")
    bench.request("on-worker", "on-worker")
    bench.master.wait_log("step inside waits for a higher maxCount of the lock 'fixed'")
    bench.master.wait_log("next build of on-worker waits for a higher maxCount")
    bench.reconfigure(count_max=3)
    bench.enters("in-step", "on-worker")
    lock = bench.locks.get("fixed")
    assert (lock.capacity, len(lock.holders)) == (3, 2)
    bench.finish("in-step", "on-worker")


def test_without_the_cluster_requests_wait_and_a_stopped_step_leaves_no_waiter_behind(bench):
    bench.request("holder", locks=[exclusive("away")])
    bench.enters("holder")
    step = bench.request("step", step_locks=[exclusive("away")])
    bench.queues("away")
    with bench.cut_off():
        late = bench.request("late", locks=[exclusive("free")])
        bench.control("stop", "builds", bench.builds(step, "id")[0][0])
        assert bench.ended(step)[0] == CANCELLED
        bench.master.wait_log("cannot free the place in line for lock 'away'")
        bench.master.wait_log("next build of b cannot queue for 'free' yet")
        assert bench.builds(late) == []
    bench.queues("away", 0)
    bench.finish("holder", "late")


# guarantee: lost-locks-are-reported
def test_lock_that_an_operator_releases_stops_its_build_which_runs_again(bench, cluster):
    request = bench.request("released", locks=[exclusive("released")])
    bench.enters("released")
    cluster.run("lock", "release", "released", "--force", "--namespace", bench.plugin["namespace"])
    why = "retry (lost the lock 'released': it was released in the cluster)"
    assert bench.ended(request) == (RETRY, why)
    bench.finish("released")


def test_master_whose_reactor_hangs_gives_up_its_locks(bench):
    bench.reconfigure()
    request = bench.request("hangs", step_locks=[exclusive("hangs")])
    bench.enters("hangs")
    bench.reconfigure(build_grace=0, watchdog=LEASE / 2)
    hang = bench.master.path / "hang"
    hang.touch()
    bench.master.ask(f"""
        import os, time

        def block():
            while os.path.exists({str(hang)!r}):
                time.sleep(0.05)

        master.reactor.callLater(0, block)
    """)
    try:
        bench.hold("hangs").release()
    finally:
        hang.unlink()
    results, state = bench.ended(request)
    assert results == RETRY
    assert "lost the lock 'hangs': this master did not respond" in state
    bench.reconfigure()
    bench.finish("hangs")


def test_master_that_stops_frees_its_locks_and_leaves_the_queues(bench):
    bench.request("holds", locks=[exclusive("stop")])
    bench.enters("holds")
    bench.request("step waits", step_locks=[exclusive("stop")])
    bench.request("request waits", locks=[exclusive("stop")])
    bench.queues("stop", 2)
    with bench.hold("taken"):
        bench.request("waits to the end", locks=[exclusive("taken")])
        bench.queues("taken")
        bench.master.stop()
    assert bench.locks.list_locks() == []
