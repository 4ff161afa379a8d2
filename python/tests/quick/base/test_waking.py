"""Outcomes reach asyncio in batches, and no wake-up of either thread is lost."""

from __future__ import annotations

import asyncio
import concurrent.futures
from types import SimpleNamespace
from unittest import mock

import pytest

from holdfast._engine import loop, task, waiting
from holdfast._engine.promise import FullPromise, Promise
from holdfast._facade import waking
from tests.support.scale import HANG


def land(*outcomes):
    """Calls the functions in one round of the package's thread, and waits for the next round."""

    async def run():
        for outcome in outcomes:
            outcome()

    waiting.run(run)
    waiting.run(lambda: task.sleep(0))


def test_outcomes_of_one_round_wake_the_event_loop_once():
    async def main():
        event_loop, error = asyncio.get_running_loop(), ZeroDivisionError()
        good, bad, cancelled = promises = [Promise() for _ in range(3)]
        wrappers = [waking.wrap(promise) for promise in promises]
        wake = mock.Mock(wraps=event_loop.call_soon_threadsafe)
        with mock.patch.object(event_loop, "call_soon_threadsafe", wake):
            land(lambda: good.set_result(1), lambda: bad.set_exception(error), cancelled.cancel)
        assert wake.call_count == 1
        await asyncio.wait(wrappers, timeout=HANG)
        assert (wrappers[0].result(), wrappers[1].exception()) == (1, error)
        assert wrappers[2].cancelled()
        assert await asyncio.wait_for(waking.wrap(good), HANG) == 1

    asyncio.run(main())


def test_cancelling_reaches_the_future_and_spares_the_rest_of_its_batch():
    async def main():
        pending, landed, other = promises = [Promise() for _ in range(3)]
        wrappers = [waking.wrap(promise) for promise in promises]
        land(lambda: landed.set_result(1), lambda: other.set_result(2))
        wrappers[0].cancel()
        wrappers[1].cancel()
        assert await asyncio.wait_for(wrappers[2], HANG) == 2
        assert (pending.cancelled(), landed.result(0)) == (True, 1)

    asyncio.run(main())


def test_work_of_one_round_wakes_the_event_loop_once_and_can_be_cancelled():
    async def main():
        event_loop, futures, began = asyncio.get_running_loop(), [], asyncio.Queue()

        async def hang():
            began.put_nowait(asyncio.current_task())
            await asyncio.Future()

        def run(work):
            return lambda: futures.append(waking.run(event_loop, work))

        wake = mock.Mock(wraps=event_loop.call_soon_threadsafe)
        with mock.patch.object(event_loop, "call_soon_threadsafe", wake):
            land(run(lambda: asyncio.sleep(0, 1)), run(hang), run(hang), run(hang))
        assert wake.call_count == 1
        futures[1].cancel()
        assert await asyncio.wait_for(waking.wrap(futures[0]), HANG) == 1
        by_future, by_task = began.get_nowait(), began.get_nowait()
        futures[2].cancel()
        by_task.cancel()
        await asyncio.wait([by_future, waking.wrap(futures[3])], timeout=HANG)
        assert (by_future.cancelled(), futures[3].cancelled(), began.empty()) == (True,) * 3

    asyncio.run(main())


def test_closed_event_loop_is_ignored(caplog):
    async def wrap():
        waking.wrap(promise)

    promise = Promise()
    asyncio.run(wrap())
    land(lambda: promise.set_result(1))
    assert (caplog.text, waking._batches) == ("", {})


# guarantee: fork-and-signal-safety
def test_rest_of_a_batch_outlives_a_signal_handler_that_raises(monkeypatch):
    async def wrap():
        return [waking.wrap(promise) for promise in (first, second)]

    first, second, event_loop = Promise(), Promise(), asyncio.new_event_loop()
    try:
        last = event_loop.run_until_complete(wrap())[1]
        monkeypatch.setattr(first, "result", mock.Mock(side_effect=KeyboardInterrupt))
        land(lambda: first.set_result(1), lambda: second.set_result(2))
        with pytest.raises(KeyboardInterrupt):
            event_loop.run_until_complete(last)
        assert event_loop.run_until_complete(asyncio.wait_for(last, HANG)) == 2
    finally:
        event_loop.close()


# guarantee: fork-and-signal-safety
def test_sleeping_loop_is_woken_once_unless_that_was_interrupted():
    own, send = loop.Loop(), mock.Mock(side_effect=[KeyboardInterrupt, 1])
    # As if its thread slept, and were slow to wake.
    own._is_started, own._waker = True, SimpleNamespace(send=send)
    with pytest.raises(KeyboardInterrupt):
        own.call_soon(list)
    for _ in range(3):
        own.call_soon(list)
    assert send.call_count == 2


def test_futures_of_an_engine_work_with_the_standard_library(client):
    failed = FullPromise()
    task.fail(failed, ZeroDivisionError())
    futures = {client.engine.close(), failed}
    assert concurrent.futures.wait(futures, HANG).done == futures
