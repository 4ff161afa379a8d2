"""Any number of waits can end at once. All flavours share these queues."""

from __future__ import annotations

import asyncio

from holdfast import HoldfastError, LeaseLost, aio
from holdfast._engine import boottime, task
from holdfast._engine.deadline import Deadline
from holdfast._engine.session import UNDECIDED_MAX, Session
from holdfast.instance import Instance
from holdfast.lease import Loss
from holdfast.locks import Locks
from tests.support.scale import CROWD, HANG, NEVER


def errors_of(waits):
    return {type(one.exception(HANG)) for one in waits}


def test_waits_for_claims_end_when_their_lease_expires(client):
    source = client.changesources.find_id("repo")
    client.hold_lease("owner", Instance.random(), NEVER).claim(source)
    holder = client.hold_lease("waiter", Instance.random(), NEVER)._core

    async def wait_and_expire():
        waits = [task.start(holder.await_claim(source)) for _ in range(CROWD)]
        holder.life.end(Loss.EXPIRED)
        return waits

    assert errors_of(task.start(wait_and_expire).result(HANG)) == {LeaseLost}


def test_callers_of_a_lock_object_all_get_an_error_that_needs_no_answer(client, monkeypatch):
    async def refuse(*_):
        raise HoldfastError("refused")

    lock = client.locks.lock("lock")
    lock.acquire()
    monkeypatch.setattr(Locks, "hold_as", refuse)
    waits = [task.start(lock._core.acquire(None)) for _ in range(CROWD)]
    lock.release()
    assert errors_of(waits) == {HoldfastError}


def test_tasks_that_wait_for_a_lock_object_end_with_their_client(cluster, namespace):
    async def main():
        async with aio.Client(cluster.endpoints, namespace=namespace) as client:
            lock = client.locks.lock("lock")
            await lock.acquire()
            waits = [asyncio.ensure_future(lock.acquire()) for _ in range(CROWD)]
            await client.locks.get("lock")
        return await asyncio.wait_for(asyncio.gather(*waits, return_exceptions=True), HANG)

    assert set(map(type, asyncio.run(main()))) == {LeaseLost}


def test_writes_that_wait_for_their_session_go_on_in_order():
    session = Session(7, NEVER, boottime.now())

    async def write():
        seq = await session.allot(Deadline(NEVER))
        seq.decide(was_carried_out=False)
        return seq.number

    async def crowd():
        first = await session.allot(Deadline(NEVER))
        writes = [task.start(write()) for _ in range(UNDECIDED_MAX + CROWD)]
        first.decide(was_carried_out=True)
        return [await task.wait(one) for one in writes]

    assert task.start(crowd).result(HANG) == list(range(2, 2 + UNDECIDED_MAX + CROWD))
