"""``buildbot stop --clean`` hands the role over at once, and finishes the builds."""

# guarantee: lossless-clean-stop

from __future__ import annotations

import contextlib
import itertools
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.buildbot.masters import now
from tests.support.scale import HANG, bound, is_full, is_timed, report, scale, summary
from tests.system.buildbot.shared.farm import RETRY, SUCCESS

LOG_IN_DURING_THE_STOP = """
from twisted.internet import defer, task
[portal] = [one.portal for one in master.pbmanager]
log_in, stop_builds, stopping = portal.login, master.botmaster.cleanShutdown, defer.Deferred()
def late(*arguments):
    open(f"{master.basedir}/logging-in", "w").close()
    return stopping.addCallback(lambda _: log_in(*arguments))
def stop(quickMode=False, **options):
    if quickMode:
        stopping.callback(None)
    return stop_builds(quickMode, **options)
portal.login, master.botmaster.cleanShutdown = late, stop
"""
HANG_IN_A_RECONFIGURATION = """
from twisted.internet import defer
master.kept = defer.Deferred()
master.www.reconfigServiceWithBuildbotConfig = lambda _: master.kept
master.reconfig()
"""


@pytest.fixture(scope="module")
def rig(new_rig):
    with new_rig() as rig:
        rig.open()
        yield rig
        rig.check(repeats=4)


@contextlib.contextmanager
def a_hook_a_second(rig, prefix, turn=None):
    """Asserts that each is accepted. Yields the times from each hook to its build, by revision."""
    sent, waits, is_over = {}, {}, threading.Event()

    def send():
        for nth in itertools.count():
            with turn or contextlib.nullcontext():
                rig.front.hook(f"{prefix}-{nth}", "quick")
            sent[f"{prefix}-{nth}"] = now()
            due = now() + 1
            # A loaded machine would never catch up.
            while now() < due or (not is_timed() and len(sent) > len(waits)):
                for revision in filter(rig.builds, sent.keys() - waits.keys()):
                    waits[revision] = now() - sent[revision]
                if is_over.wait(0.1):
                    return

    with ThreadPoolExecutor(1) as pool:
        sending = pool.submit(send)
        try:
            yield waits
        finally:
            is_over.set()
        sending.result()
    rig.wait(lambda: all(SUCCESS in rig.results(one) for one in sent), "each hook is built")
    assert all(rig.results(one).count(SUCCESS) == 1 for one in sent)


def test_upgrade_retries_no_build_and_keeps_the_lock_exclusive(rig):
    rig.pair()
    with a_hook_a_second(rig, "upgrade") as waits:
        for nth in range(scale(2, 1)):
            old, heir = rig.pair()
            with rig.building("locked", f"long-{nth}"):
                rig.drain(old, heir)
                rig.wait_workers(heir, ["two"])
                rig.wait_for_lock(f"rival-{nth}")
                rig.front.hook(f"queued-{nth}", "local-locked")
                assert rig.build("local", f"unlocked-{nth}") is heir
                rig.wait_shown(f"waits for 1 build: locked #{nth + 1} on one")
                rig.wait_shown("builds that need the lock 'db' may wait")
                time.sleep(scale(120, 0))
            assert old.process.wait(HANG) == 0
            assert rig.wait_results(f"long-{nth}", SUCCESS) == [old]
            assert rig.wait_results(f"rival-{nth}", SUCCESS) == [heir]
            assert rig.wait_results(f"queued-{nth}", SUCCESS) == [heir]
    assert not rig.sql("SELECT id FROM builds WHERE results <> 0")
    report("drain: wait of a quick build", summary(waits.values()))
    assert max(waits.values()) < bound(5)


@pytest.mark.parametrize("victim", [None, "old", pytest.param("heir", marks=pytest.mark.full)])
def test_parent_gets_its_children_during_the_drain(rig, victim):
    """One child needs the lock and the heir's worker, one the parent's worker, one a container."""
    old, heir = rig.pair()
    revision, between_hooks = f"family-{victim}", threading.Lock()
    load = a_hook_a_second(rig, revision, between_hooks) if is_full() else contextlib.nullcontext()
    with load:
        with rig.building("parent", revision):
            rig.drain(old, heir)
            rig.wait_workers(heir, ["two"])
            if victim:
                with between_hooks:
                    (old if victim == "old" else heir).kill()
        results = [RETRY] * (victim == "old") + [SUCCESS] * 4
        masters = rig.wait_results(revision, *results)
        ran_on = {build[1]: master for build, master in zip(rig.builds(revision), masters)}
        assert ran_on["parent"] is ran_on["beside"] is (heir if victim == "old" else old)
        assert ran_on["rival"] is ran_on["boxed"] is (old if victim == "heir" else heir)
        if victim == "heir":
            # It is the site's only master, so it stays until the heir is back.
            assert rig.build("local", "meanwhile") is old
            rig.start(heir)
        assert old.process.wait(HANG) == (-signal.SIGKILL if victim == "old" else 0)


@pytest.mark.full
def test_child_whose_builder_the_heir_lacks_runs_on_the_draining_master(rig):
    old, heir = rig.pair()
    heir.reconfigure(without="rival")
    with rig.building("parent", "retired"):
        rig.drain(old, heir)
    assert rig.wait_results("retired", *[SUCCESS] * 4).count(old) == 3
    assert old.process.wait(HANG) == 0
    heir.reconfigure(without=None)


def test_draining_build_waits_for_the_heirs_lock_and_goes_before_its_queue(rig):
    old, heir = rig.pair()
    with contextlib.ExitStack() as later:
        with rig.building("late", "old"):
            rig.drain(old, heir)
            later.enter_context(rig.building("local-locked", "first"))
            (rig.path / "hold-second").touch()
            rig.wait_for_lock("second")
            old.forget_log()
        old.wait_log("waiting for lock")
    assert rig.wait_results("old", SUCCESS) == [old]
    (rig.path / "hold-second").unlink()
    rig.wait_results("second", SUCCESS)
    assert old.process.wait(HANG) == 0


def test_workers_stay_exclusive_until_sigterm_ends_the_drain(rig):
    old, heir = rig.pair()
    with rig.building("local", "local-old"), rig.holding("boxed-old"):
        rig.front.hook("boxed-old", "boxed")
        # The container has yet to log in.
        rig.wait(lambda: rig.builds("boxed-old"), "its build starts")
        rig.drain(old, heir)
        rig.wait_begun("boxed-old")
        for builder in ("local", "boxed"):
            rig.front.hook(f"{builder}-new", builder)
        assert rig.build("quick", "passing") is heir
        assert rig.builds("local-new") == rig.builds("boxed-new") == []
        old.signal(signal.SIGTERM)
        assert old.process.wait(HANG) == 0
    for builder in ("local", "boxed"):
        assert rig.wait_results(f"{builder}-old", RETRY, SUCCESS) == [old, heir]
        assert rig.wait_results(f"{builder}-new", SUCCESS) == [heir]


def test_cancelled_stop_makes_a_standby(rig):
    old, heir = rig.pair()
    with rig.building("locked", "cancelled"):
        rig.drain(old, heir)
        old.ask("master.botmaster.cancelCleanShutdown()")
    assert rig.pair() == (heir, old)


def test_clean_stop_of_all_masters_starts_nothing_new_and_ends(rig):
    """The idle worker logs in at the heir while that stops. Both workers are one process."""
    old, heir = rig.pair()
    assert heir.ask(LOG_IN_DURING_THE_STOP) is None
    with rig.building("locked", "last"):
        rig.drain(old, heir)
        rig.wait((heir.path / "logging-in").exists, "the idle worker logs in")
        rig.drain(heir, old)
        rig.wait_workers(old)
        rig.front.hook("next", "local")
        rig.wait(lambda: "next" in rig.scheduled("local"), "it is scheduled")
    assert [one.process.wait(HANG) for one in rig.hosts] == [0, 0]
    assert (rig.results("last"), rig.results("next")) == ([SUCCESS], [])
    rig.start(old)


@pytest.mark.full
@pytest.mark.parametrize("number", [signal.SIGUSR1, signal.SIGTERM])
def test_role_moves_and_the_master_exits_in_a_reconfiguration_that_hangs(rig, number):
    old, heir = rig.pair()
    old.ask(HANG_IN_A_RECONFIGURATION)
    began = old.signal(number)
    rig.wait_active(heir)
    assert now() - began < bound(30)
    assert old.process.wait(HANG) == 0
    old.excuse_errors()
    assert rig.build("quick", f"after-a-hang-{number}") is heir
