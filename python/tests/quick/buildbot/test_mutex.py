"""Each lock of the plugin serves any number of waiters that finish at once."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from twisted.internet import defer

import holdfast
from holdfast.buildbot.core import mutex
from tests.support.buildbot import overflows
from tests.support.scale import CROWD

KINDS = {
    "lock": mutex.Lock,
    "converted lock": lambda: mutex.Lock.of(defer.DeferredLock()),
    "semaphore": lambda: mutex.Semaphore(3),
}


@pytest.mark.parametrize("kind", KINDS)
def test_waiters_enter_in_order_whether_they_succeed_fail_or_are_cancelled(kind):
    lock, entered = KINDS[kind](), []

    async def enter(nth):
        async with lock:
            entered.append(nth)
            if nth % 2:
                raise ValueError

    for _ in range(getattr(lock, "limit", 1)):
        lock.acquire()
    waits = [defer.ensureDeferred(enter(nth)) for nth in range(CROWD)]
    ended = defer.DeferredList(waits, consumeErrors=True)
    waits[0].cancel()
    lock.release()
    assert ended.called
    assert entered == list(range(1, CROWD))
    assert [lock.acquire().called for _ in range(2)] == [True, False]


def test_waiter_that_stays_inside_keeps_the_later_ones_out():
    lock, slow = mutex.Lock(), defer.Deferred()
    lock.acquire()
    *_, last = [lock.run(work) for work in (list, lambda: slow, list)]
    lock.release()
    assert not last.called
    slow.callback(None)
    assert (last.called, lock.locked) == (True, False)


def test_no_module_uses_the_locks_of_twisted():
    """Use those of ``core/mutex.py``. A docstring may name Twisted's."""
    banned = re.compile(r"(?<!`)Deferred(Lock|Semaphore)")
    files = Path(holdfast.__file__).parent.rglob("*.py")
    assert [str(one) for one in files if banned.search(one.read_text("utf-8"))] == [mutex.__file__]


def test_overflow_in_the_log_of_a_master_is_found_once(tmp_path):
    overflows.watch(tmp_path)
    (log := tmp_path / "twistd.log").write_text("builtins.RecursionError: maximum depth\n")
    assert [list(overflows.new_overflows()) for _ in range(2)] == [[str(log)], []]
