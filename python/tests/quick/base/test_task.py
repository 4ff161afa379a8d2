"""Coroutines that belong to no event loop, their timers, and the thread they resume on."""

from __future__ import annotations

import functools
import logging
import math
import sys
import threading
import time
from concurrent.futures import CancelledError, Future
from types import SimpleNamespace

import pytest

from holdfast._engine import clock, loop, task, waiting
from holdfast._engine.deadline import Deadline
from holdfast._engine.task import Mailbox, Signal, wait
from tests.support.cluster import wait_until
from tests.support.scale import HANG, NEVER, bound


def on_loop(test):
    """Runs a test on the loop's thread, where coroutines start and resume immediately."""

    @functools.wraps(test)
    def run(**fixtures):
        async def body():
            test(**fixtures)

        task.start(body()).result(HANG)

    return run


@on_loop
def test_result_and_error_come_out_of_the_future():
    first, second = Future(), Future()

    async def add():
        return await wait(first) + await wait(second)

    adding = task.start(add())
    second.set_result(2)
    assert not adding.done()
    first.set_result(1)
    assert adding.result(0) == 3

    async def fail():
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        task.start(fail()).result(0)


@on_loop
def test_what_fails_in_the_background_is_logged(caplog):
    async def fail():
        raise ZeroDivisionError

    with caplog.at_level(logging.ERROR, "holdfast"):
        task.spawn(fail())
    assert "ZeroDivisionError" in caplog.text


# Signal handlers never run there.
# guarantee: fork-and-signal-safety
def test_coroutine_runs_on_the_loop_whoever_starts_it_and_completes_what_it_awaits():
    awaited, where = Future(), []

    async def note():
        where.append(threading.current_thread().name)
        await wait(awaited)
        where.append(threading.current_thread().name)

    noting = task.start(note())
    wait_until(lambda: awaited._done_callbacks, "it waits")
    awaited.set_result(None)
    noting.result(HANG)
    assert where == ["holdfast", "holdfast"]


def test_coroutine_that_is_cancelled_before_it_began_begins_and_is_undone():
    goes_on, undone = threading.Event(), []

    async def hold():
        return "lock"

    loop.here().call_soon(lambda: goes_on.wait(HANG))
    holding = task.start(hold(), undone.append)
    assert holding.cancel()
    with pytest.raises(CancelledError):
        holding.result(0)
    goes_on.set()
    wait_until(lambda: undone == ["lock"], "it is undone")


@on_loop
def test_result_that_comes_after_the_cancel_is_undone():
    granted, undone = Future(), []

    async def hold():
        await task.wait(granted)
        holding.cancel()
        return "lock"

    holding = task.start(hold(), undone.append)
    granted.set_result(None)
    assert undone == ["lock"]


# The garbage collector runs `__del__` there.
# guarantee: fork-and-signal-safety
@on_loop
def test_waiting_on_the_loop_raises_but_an_ending_goes_on():
    with pytest.raises(RuntimeError, match="own thread"):
        waiting.run(lambda: task.sleep(0))
    ending = task.hand_over(task.sleep(0))
    waiting.finish(ending)
    assert not ending.done()


# The cancellation is delivered once, so that the coroutine can await again to clean up.
@on_loop
def test_cancelled_coroutine_cleans_up_and_may_wait_for_that():
    forever, cleaning, cleaned = Future(), Future(), []

    async def work():
        try:
            await wait(forever)
        finally:
            await wait(cleaning)
            cleaned.append(True)

    working = task.start(work())
    assert working.cancel()
    assert forever.cancelled()
    assert cleaned == []
    cleaning.set_result(None)
    assert cleaned == [True]
    with pytest.raises(CancelledError):
        working.result(0)


# Whether the coroutine is waiting or running at that moment, its next await is cancelled.
@on_loop
def test_coroutine_that_is_cancelled_while_it_runs_is_told_at_its_next_wait():
    started, forever = Future(), Future()

    async def work():
        await wait(started)
        working.cancel()
        await wait(forever)

    working = task.start(work())
    started.set_result(None)
    assert working.cancelled()
    assert forever.cancelled()


# Even if the awaited operation has just finished.
@on_loop
def test_cancelling_is_not_lost_to_a_result_that_comes_at_the_same_moment():
    started, second = Future(), Future()
    ran = []

    async def work():
        await wait(started)
        await wait(second)
        ran.append(True)

    working = task.start(work())
    started.add_done_callback(lambda _: None)
    second.set_result(None)
    # Cancel after the result is set, but before the coroutine resumes.
    started._done_callbacks.insert(0, lambda _: working.cancel())
    started.set_result(None)
    assert working.cancelled()
    assert ran == []


@on_loop
def test_following_leaves_the_followed_alone():
    shared = Future()
    own, other = task.follow(shared), task.follow(shared)
    assert own.cancel()
    shared.set_result(1)
    assert other.result(0) == 1


def test_within_gives_the_result_or_cancels():
    quick, slow = Future(), Future()
    quick.set_result(1)
    assert task.start(task.within(HANG, quick)).result(HANG) == 1
    with pytest.raises(TimeoutError):
        task.start(task.within(0.01, slow)).result(HANG)
    assert slow.cancelled()


def test_signal_is_told_once_and_to_all():
    signal = Signal()
    before = signal.waiter()
    forgotten = signal.waiter()
    signal.forget(forgotten)
    signal.tell(1)
    signal.tell(2)
    assert (before.result(HANG), signal.waiter().result(HANG), signal.told) == (1, 1, 1)
    assert not forgotten.done()
    assert task.start(Signal().wait(0.01)).result(HANG) is None


def test_mailbox_hands_out_in_order_and_waits_for_a_time():
    mailbox = Mailbox(loop.here())
    assert task.start(mailbox.get(0.01)).result(HANG) is None
    getting = task.start(mailbox.get(HANG))
    for n in (1, 2):
        loop.here().call_soon(functools.partial(mailbox.put, n))
    assert getting.result(HANG) == 1
    assert task.start(mailbox.get(HANG)).result(HANG) == 2


def test_timers_go_off_in_order_unless_they_are_cancelled(monkeypatch):
    now = clock.monotonic()
    # The clock stands still while the timers are set.
    monkeypatch.setattr(loop, "clock", SimpleNamespace(monotonic=lambda: now))
    own, fired = loop.Loop(), []
    timers = [own.call_later(n / 1000, lambda n=n: fired.append(n)) for n in (30, 10, 20)]
    wait_until(lambda: len(own._timers) == 3, "they are set")
    timers[2].cancel()
    monkeypatch.setattr(loop, "clock", clock)
    wait_until(lambda: len(fired) == 2, "two have gone off")
    assert fired == [10, 30]


def test_shared_timers_go_off_on_time_unless_they_are_removed(monkeypatch):
    now = clock.monotonic()
    monkeypatch.setattr(loop, "clock", SimpleNamespace(monotonic=lambda: now))
    own, fired, are_set = loop.Loop(), {}, threading.Event()

    def set_timers():
        for seconds in (3600, 0.02, 0.025, 0.021, 0.2):
            own.shared_timer(seconds)[seconds] = lambda seconds=seconds: fired.update(
                {seconds: clock.monotonic() - now}
            )
            if seconds == 0.021:
                del own.shared_timer(seconds)[seconds]
        are_set.set()

    own.call_soon(set_timers)
    assert are_set.wait(HANG)
    monkeypatch.setattr(loop, "clock", clock)
    wait_until(lambda: 0.2 in fired, "the last short one has gone off")
    assert list(fired) == [0.02, 0.025, 0.2]
    assert all(took >= seconds for seconds, took in fired.items())


# Each of thousands of calls a second leaves a timer that never fires.
def test_cancelled_timers_are_swept_out():
    own, is_busy, may_go_on, is_done = loop.Loop(), *(threading.Event() for _ in range(3))
    earlier = [own.call_later(3600.0, list) for _ in range(5_000)]
    own.call_soon(lambda: is_busy.set() or may_go_on.wait(HANG))
    assert is_busy.wait(HANG)
    for timer in earlier:
        timer.cancel()
        # This one reaches the loop only after the sweep.
        own.call_later(3600.0, list).cancel()
    own.call_soon(is_done.set)
    may_go_on.set()
    assert is_done.wait(HANG)
    assert not own._timers


@pytest.mark.parametrize(
    "seconds", [math.inf, 1e300, 10**400, 25 * 86_400], ids=["inf", "float", "int", "days"]
)
def test_timer_that_never_goes_off_ends_nothing(seconds):
    # In the shared loop, the timers of other tests would come first.
    own, ran = loop.Loop(), threading.Event()
    own.call_later(seconds, list)
    wait_until(lambda: own._timers and own._is_asleep, "it sleeps")
    own.call_later(-seconds, ran.set)
    assert ran.wait(HANG)


# CLOCK_BOOTTIME alone moves while the machine is suspended.
@pytest.mark.parametrize("moving", ["monotonic", "now"])
def test_deadline_passes_on_either_clock(monkeypatch, moving):
    clocks = SimpleNamespace(monotonic=lambda: 0.0, now=lambda: 0.0)
    for name in ("clock", "boottime"):
        monkeypatch.setattr(f"holdfast._engine.deadline.{name}", clocks)
    whole = Deadline(10)
    deadlines = [whole.at_most(5), whole, whole.at_most(20)]
    setattr(clocks, moving, lambda: 7.0)
    assert [one.remaining() for one in deadlines] == [0.0, 3.0, 3.0]


def test_nan_is_refused():
    with pytest.raises(ValueError, match="nan"):
        waiting.run(lambda: task.sleep(math.nan))


def test_loop_outlives_logging_that_fails(monkeypatch):
    own, ran = loop.Loop(), threading.Event()
    monkeypatch.setattr(loop.log, "exception", sys.exit)
    own.call_soon(sys.exit)
    own.call_soon(ran.set)
    assert ran.wait(HANG)


@pytest.mark.parametrize("kind", [ZeroDivisionError, SystemExit, KeyboardInterrupt])
def test_callback_that_fails_is_logged_and_ends_nothing_else(caplog, kind):
    here, ran = loop.here(), threading.Event()

    def fail():
        raise kind

    with caplog.at_level(logging.ERROR, "holdfast"):
        here.call_soon(fail)
        here.call_soon(ran.set)
        assert ran.wait(HANG)
    assert "a callback failed" in caplog.text


# A loop in a long sleep is woken for a timer that is due sooner.
def test_sleeping_loop_is_woken():
    # The shared loop would be woken by the timers of other tests.
    here = loop.Loop()
    here.call_later(NEVER, list)
    wait_until(lambda: here._timers and here._is_asleep, "it sleeps")
    ran = threading.Event()
    began = time.monotonic()
    here.call_later(0.01, ran.set)
    assert ran.wait(HANG)
    assert time.monotonic() - began < bound(5)
