"""The asyncio flavour: the same operations, with asyncio's cancellation and interleaving."""

from __future__ import annotations

import asyncio
import inspect
import threading
import time
from unittest import mock

import pytest

from holdfast import AlreadyClaimed, LeaseLost, NotFound, aio
from holdfast._engine import task
from holdfast.instance import Instance
from holdfast.lease import Loss
from holdfast.transfer import ObjectRow
from holdfast.watch import LockFilter, StateFilter
from tests.support.cluster import wait_until
from tests.support.plain import check_plain
from tests.support.proxy import Flow
from tests.support.scale import HANG, NEVER, bound, lasting, report, scale


def with_client(function):
    """Makes a test that runs a coroutine function with a client, in a new event loop."""

    def test(cluster, namespace):
        async def main():
            # Thousands of concurrent calls delay each other.
            async with aio.Client(cluster.endpoints, namespace=namespace, deadline=HANG) as client:
                await function(client)

        asyncio.run(asyncio.wait_for(main(), scale(2 * HANG, HANG)))

    return test


async def cancel(future):
    future.cancel()
    with pytest.raises(asyncio.CancelledError):
        await future


@with_client
async def test_operations_are_awaited(client):
    object_id = await client.state.get_object_id("a", "A")
    assert (await client.state.set(object_id, "key", b"1")).written
    assert (await client.state.get(object_id, "key")).value == b"1"
    with pytest.raises(NotFound):
        await client.state.set(999, "key", b"1")
    rows = [row async for part in client.state.export() for row in part]
    assert rows[0] == ObjectRow(object_id, "a", "A")
    master = await client.masters.find_id("one")
    source = await client.changesources.find_id("repo")
    await client.changesources.set_master(source, master)
    with pytest.raises(AlreadyClaimed):
        await client.changesources.set_master(source, master)


# The user's function runs on the user's event loop, whether or not it is a coroutine function.
# guarantee: create-once
@with_client
async def test_functions_of_the_program_run_on_its_loop(client):
    loop = asyncio.get_running_loop()
    object_id = await client.state.get_object_id("a", "A")

    async def create():
        await asyncio.sleep(0)
        assert asyncio.get_running_loop() is loop
        return b"1"

    assert (await client.state.atomic_create(object_id, "key", create)).created
    assert (await client.state.create_exclusive(object_id, "k2", lambda _: b"2")).created
    written = await client.state.update(object_id, "key", lambda old: old + b"1")
    assert written.written
    assert (await client.state.get(object_id, "key")).value == b"11"

    async def fail(_):
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        await client.state.create_exclusive(object_id, "k3", fail)


@with_client
async def test_many_calls_are_under_way_at_a_time(client):
    object_id = await client.state.get_object_id("a", "A")
    count = scale(10_000, 500)
    began = time.perf_counter()
    writes = [client.state.set(object_id, f"key-{n}", b"1") for n in range(count)]
    assert all(done.written for done in await asyncio.gather(*writes))
    report("python: asyncio writes a second", f"{count / (time.perf_counter() - began):.0f}")
    assert len(await client.state.list_state(object_id)) == count


# A cancelled write is abandoned, and later writes proceed.
# guarantee: three-outcomes
def test_cancelled_write_is_given_up(hidden_cluster, namespace):
    async def check():
        async with aio.Client(hidden_cluster.endpoints, namespace=namespace) as client:
            object_id = await client.state.get_object_id("a", "A")
            await client.state.set(object_id, "key", b"0")
            hidden_cluster.proxies.flow(up=Flow.HOLD)
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(client.state.set(object_id, "key", b"1"), 0.2)
            hidden_cluster.proxies.flow(up=Flow.PASS)
            assert (await client.state.set(object_id, "key", b"2")).written
            assert (await client.state.get(object_id, "key")).value == b"2"

    asyncio.run(check())


@with_client
async def test_cancelled_call_loses_nothing_that_has_arrived(client):
    object_id = await client.state.get_object_id("a", "A")
    async with await client.watch(StateFilter(object_id)) as watch:
        waiting = asyncio.ensure_future(watch.next())
        await asyncio.sleep(0)
        # The response arrives while the event loop is not running.
        task.start(client.state._core.set(object_id, "key", b"1")).result(HANG)
        wait_until(lambda: watch._core._received, "a change arrives")
        await cancel(waiting)
        assert (await asyncio.wait_for(watch.next(), HANG)).event.value == b"1"

    source = await client.changesources.find_id("repo")
    async with await client.hold_lease("one", Instance.random(), NEVER) as lease:
        claiming = asyncio.ensure_future(lease.await_claim(source))
        await asyncio.sleep(0)

        def claimant():
            return task.start(client.changesources._core.get(source)).result(HANG).claimant

        wait_until(claimant, "it is claimed")
        await cancel(claiming)
        wait_until(lambda: claimant() is None, "it is released")


# Renewals do not wait for the event loop.
# guarantee: holder-knows-first
@with_client
async def test_lease_outlives_a_loop_that_is_held_up(client):
    source = await client.changesources.find_id("repo")
    async with await client.hold_lease("one", Instance.random(), lasting(1.0)) as lease:
        async with lease.owning(source) as fence:
            is_lost = threading.Event()
            lease.on_lost(lambda _: is_lost.set())
            assert not is_lost.wait(1.2 * lasting(1.0))  # the event loop does not run meanwhile
            lease.check()
            object_id = await client.state.get_object_id("a", "A")
            assert (await lease.set_fenced(object_id, "key", b"1", fence)).written
        assert (await client.changesources.get(source)).claimant is None
        lost = asyncio.ensure_future(lease.lost())
        await client.masters.set_state(lease.master_id, False)
        assert await asyncio.wait_for(lost, bound(1)) == Loss.ENDED
        with pytest.raises(LeaseLost):
            lease.check()


@with_client
async def test_watch_is_iterated_and_closed(client):
    object_id = await client.state.get_object_id("a", "A")
    async with await client.watch(StateFilter(object_id)) as watch:
        for n in range(3):
            await client.state.set(object_id, "key", b"%d" % n)
        seen = []
        async for change in watch:
            seen.append(change.event.value)
            if len(seen) == 3:
                break
        assert seen == [b"0", b"1", b"2"]
        waiting = asyncio.ensure_future(watch.next())
        await asyncio.sleep(0)
        watch.close()
        with pytest.raises(asyncio.CancelledError):
            await waiting


# A caller that stops waiting leaves the queue.
# guarantee: fair-claim-queue
@with_client
async def test_cancelled_wait_leaves_the_queue(client):
    source = await client.changesources.find_id("repo")
    owner = await client.hold_lease("one", Instance.random(), NEVER)
    other = await client.hold_lease("two", Instance.random(), NEVER)
    fence = await owner.claim(source)
    third = await client.hold_lease("three", Instance.random(), NEVER)

    async def ahead_of_third():
        ahead = (await client.changesources.await_claim(third.lease.id, source)).ahead
        await client.changesources.stop_awaiting(third.lease.id, source)
        return ahead

    waiting = asyncio.ensure_future(other.await_claim(source))
    while await ahead_of_third() == 0:
        await asyncio.sleep(0.01)
    await cancel(waiting)
    # The caller leaves the queue in the background, but before any later call.
    await owner.release(fence)
    while (await client.changesources.get(source)).claimant is not None:
        await asyncio.sleep(0.01)
    await third.close()
    await owner.close()
    await other.close()


@with_client
async def test_users_get_plain_ints(client):
    object_id = await client.state.get_object_id("a", "A")
    check_plain(object_id, await client.state.set(object_id, "key", b"1"))
    check_plain(await client.changesources.find_id("source"), await client.masters.find_id("m"))


# guarantee: lost-locks-are-reported
@with_client
async def test_tasks_take_turns_with_a_lock_object(client):
    lock, inside, tokens = client.locks.lock("job"), [], []

    async def work():
        async with lock:
            inside.append(lock.fence)
            [holder] = (await client.locks.get("job")).holders
            tokens.append(holder.token)
            assert [fence.token for fence in inside] == [holder.token]
            inside.pop()

    await asyncio.gather(*(work() for _ in range(3)))
    assert tokens == sorted(set(tokens))
    assert await lock.acquire()
    assert not await lock.acquire(timeout=0.01)
    lock.release()  # as with asyncio.Lock
    assert not lock.locked()
    assert await lock.acquire(blocking=False)
    await lock.release()
    assert await client.locks.get("job") is None
    with pytest.raises(RuntimeError, match="not acquired"):
        lock.release()


# guarantee: lost-locks-are-reported
@with_client
async def test_cancelled_task_leaks_no_grant(client):
    lock = client.locks.lock("job", ttl=NEVER)
    acquiring = asyncio.ensure_future(lock.acquire())
    await asyncio.sleep(0)
    wait_until(lock.locked, "it is granted")  # the event loop does not run meanwhile
    await cancel(acquiring)

    async def cancelled_as_it_leaves():
        async with await client.locks.hold("job", ttl=NEVER):
            asyncio.current_task().cancel()

    with pytest.raises(asyncio.CancelledError):
        await asyncio.ensure_future(cancelled_as_it_leaves())
    async with lock:
        assert lock.is_live


# guarantee: lost-locks-are-reported
@with_client
async def test_blocks_are_entered_once_and_report_a_loss(client):
    source = await client.changesources.find_id("repo")
    lease = await client.hold_lease("one", Instance.random(), NEVER)

    async def lose_in(block):
        with pytest.raises(LeaseLost, match="its client was closed"):
            async with block:
                await client.close()

    await lose_in(lease.owning(source))
    await lose_in(await client.hold_lease("one", Instance.random(), NEVER))
    await lose_in(client.locks.lock("held"))
    lock = await client.locks.hold("held")
    await lose_in(lock)
    for ended in (lease, lock):
        with pytest.raises(LeaseLost):
            await ended.__aenter__()
    async with await client.locks.hold("held") as lock:
        await client.close()
        assert await lock.lost() == Loss.CLOSED


@with_client
async def test_block_needs_no_await(client):
    async with (
        client.watch(LockFilter("job")) as watch,
        client.locks.hold("job", ttl=NEVER) as lock,
    ):
        assert (await watch.next()).event.token == lock.fence.token
    assert await client.locks.get("job") is None
    async with client.hold_lease("one", Instance.random(), NEVER) as lease:
        assert lease.is_live
    # These are still coroutine functions to all that ask.
    holding = client.locks.hold("job", ttl=NEVER)
    assert inspect.iscoroutine(holding)
    assert (await asyncio.create_task(holding)).is_live
    assert inspect.iscoroutinefunction(client.locks.hold)
    await mock.create_autospec(aio.Locks, instance=True).hold("job")
