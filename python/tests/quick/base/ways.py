"""The ways to run code under a lock or a claim: the table that ``test_ways`` judges.

Each way gets a grant, calls ``job.stall()`` where its holder may be frozen, and then writes once.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import os
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from types import SimpleNamespace
from typing import Any, NamedTuple

from twisted.internet.threads import deferToThreadPool
from twisted.python.threadpool import ThreadPool

import holdfast.twisted
from holdfast import LeaseLost
from holdfast.instance import Instance
from tests.support.flavours import Asyncio, Blocking, Twisted, got
from tests.support.fork import start_for_result
from tests.support.scale import HANG, NEVER
from tests.support.threads import begin

ALWAYS = "always"
NET = "by the net"
PASSED = "only if you pass the fence"


class Way(NamedTuple):
    text: str
    """Its row in the manual. Several ways can share one."""
    refused: str
    flavours: tuple[type, ...]
    run: Any


WAYS: list[Way] = []


def way(text, refused, *flavours):
    def add(run):
        WAYS.append(Way(text, refused, flavours or (Blocking, Asyncio, Twisted), run))

    return add


@way("the code in the `with` block of a lock or a claim", ALWAYS)
async def block(job):
    async with job.block():
        job.stall()
        await job.write()


@way("a generator that has such a block, and its caller meanwhile", ALWAYS, Asyncio)
async def generator(job):
    async def items():
        async with job.block():
            yield

    running = items()
    async for _ in running:
        job.stall()
        await job.write()
        break
    # An event loop closes a forsaken generator in a task of its own.
    await asyncio.ensure_future(running.aclose())


STARTED = "a task, `asyncio.to_thread` or a forked child that starts in the block"


@way(STARTED, ALWAYS, Asyncio, Twisted)
async def task(job):
    async with job.block():
        job.stall()
        await job.flavour.start(job.write())


@way(STARTED, ALWAYS, Asyncio)
async def to_thread(job):
    async with job.block():
        job.stall()
        await asyncio.to_thread(job.write_blocking)


@way(STARTED, ALWAYS, Blocking)
async def forked_child(job):
    async with job.block():
        job.stall()
        job.outcomes += start_for_result(job.write_blocking)()


OUTLIVING = "the same, after the block has lost its grant or has ended with an exception"


@way(OUTLIVING, ALWAYS, Asyncio, Twisted)
async def task_after_a_failure(job):
    async def later():
        await job.flavour.wait(ended)
        await job.write()

    ended = Future()
    with contextlib.suppress(ZeroDivisionError):
        async with job.block():
            running = job.flavour.start(later())
            job.fail_if_old()
    job.stall()
    ended.set_result(None)
    await running


@way(OUTLIVING, ALWAYS, Asyncio)
async def thread_after_a_timeout(job):
    def later():
        loop.call_soon_threadsafe(has_begun.set)
        ended.result(HANG)
        written.set_result(job.write_blocking())

    loop, has_begun = asyncio.get_running_loop(), asyncio.Event()
    ended, written = Future(), Future()
    with contextlib.suppress(asyncio.TimeoutError):
        async with job.block():
            running = asyncio.ensure_future(asyncio.to_thread(later))
            await has_begun.wait()
            if job.is_old:
                await asyncio.wait_for(running, 0)
    job.stall()
    ended.set_result(None)
    await asyncio.wrap_future(written)


@way(OUTLIVING, ALWAYS, Blocking)
async def forked_child_after_a_failure(job):
    def later():
        os.read(reading, 1)
        return job.write_blocking()

    reading, writing = os.pipe()
    with contextlib.suppress(ZeroDivisionError):
        async with job.block():
            result = start_for_result(later)
            job.fail_if_old()
    job.stall()
    os.write(writing, b"x")
    job.outcomes += result()
    os.close(reading)
    os.close(writing)


@way("a job that schedules its next run in its block, and takes the lock again", ALWAYS, Asyncio)
async def next_run(job):
    async def run():
        async with job.block():
            job.stall()
            await job.write()
            job.context = contextvars.copy_context()

    await job.context.run(asyncio.ensure_future, run())


@way("a master's work", ALWAYS)
async def work(job):
    await job.turn(lambda _: (job.stall(), job.write_blocking()))


@way("a task that the work starts, also after the turn", ALWAYS)
async def after_the_turn(job):
    def work(_):
        job.context = contextvars.copy_context()
        if not job.is_old:
            job.context.run(job.write_blocking)

    await job.turn(work)
    if job.is_old:
        job.stall()
        job.context.run(job.write_blocking)


@way("any thread that writes through `turn.state` or with an explicit fence", ALWAYS)
async def pool_of_an_earlier_turn(job):
    def work(turn):
        # Without the GIL, a pool's thread keeps the context in which it was first used.
        if job.is_old:
            job.context = contextvars.copy_context()
        job.stall()
        begin(job.context.run, job.write_blocking, turn.fence).result(HANG)

    await job.turn(work)


THREAD = "another thread or a pool, also through `run_in_executor` or `deferToThread`"


@way(THREAD, NET)
async def thread(job):
    async with job.block():
        job.stall()
        begin(job.write_blocking).result(HANG)


@way(THREAD, NET)
async def pool_of_a_turn(job):
    with ThreadPoolExecutor(1) as pool:
        await job.turn(lambda _: (job.stall(), pool.submit(job.write_blocking).result(HANG)))


@way(THREAD, NET, Asyncio)
async def executor(job):
    with ThreadPoolExecutor(1) as pool:
        async with job.block():
            job.stall()
            await asyncio.get_running_loop().run_in_executor(pool, job.write_blocking)


@way(THREAD, NET, Twisted)
async def defer_to_thread(job):
    def call(*call):
        holdfast.twisted._on_reactor(partial(*call))

    pool = ThreadPool(1, 1)
    pool.start()
    try:
        async with job.block():
            job.stall()
            await deferToThreadPool(SimpleNamespace(callFromThread=call), pool, job.write_blocking)
    finally:
        pool.stop()


@way("a plain callback of Twisted, such as that of `callLater`", NET, Twisted)
async def callback(job):
    written = Future()
    async with job.block():
        job.stall()
        holdfast.twisted._on_reactor(lambda: written.set_result(job.write_blocking()))
        await job.flavour.wait(written)


@way("a FastAPI endpoint whose `def` dependency has the block", NET, Blocking)
async def dependency(job):
    def in_pool(*call):
        return begin(contextvars.copy_context().run, *call).result(HANG)

    lock = job.lock()
    in_pool(lock.__enter__)
    job.stall()
    in_pool(job.write_blocking)
    with contextlib.suppress(LeaseLost):
        in_pool(lock.__exit__, None, None, None)


@way("a block that another task has entered, as through `gather`", NET, Asyncio, Twisted)
async def entered_elsewhere(job):
    async with contextlib.AsyncExitStack() as stack:
        await job.flavour.start(stack.enter_async_context(job.block()))
        job.stall()
        await job.write()


WITHOUT_BLOCK = "code between `acquire()`, `hold()` or `hold_claim()` and `release()`"


@way(WITHOUT_BLOCK, NET)
async def acquire(job):
    lock = job.lock()
    await got(lock.acquire())
    await _write_and_release(job, lock)


@way(WITHOUT_BLOCK, NET)
async def hold(job):
    await _write_and_release(job, await got(job.own.locks.hold("job", ttl=NEVER)))


@way(WITHOUT_BLOCK, NET)
async def hold_claim(job):
    source = await got(job.own.changesources.find_id("s"))
    lease = await got(job.own.hold_lease("m", Instance.random(), NEVER))
    await _write_and_release(job, await got(lease.hold_claim(source)))


async def _write_and_release(job, held):
    job.stall()
    await job.write()
    with contextlib.suppress(LeaseLost):
        await got(held.release())


@way("a child process, as of `subprocess`", PASSED, Blocking)
async def child_process(job):
    async with job.block() as lock:
        fence = f"{lock.fence.lock}:{lock.fence.token}"
        job.stall()
        job.write_by_command("--lock", fence)
