"""Each kind of work with Holdfast's Python client, written once for its three flavours."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable
from functools import cached_property, partial
from typing import Any, Callable

import holdfast
from bench.job import ABSENT, ITEM, LIFETIME_SECONDS, OBJECT, VALUE_BYTES, Job, Values, expect, key
from holdfast import aio, persistence, stm
from holdfast.watch import StateFilter

HELD_LOCKS = 1_000
"""How many locks a client holds in ``set-holding``. They are shared, because clients take turns."""


class Session:
    """A client, and what its calls need."""

    def __init__(self, job: Job) -> None:
        self.job, self.object_id = job, 0
        self.held: Any = None
        self.client = client_of(job.interface)
        self.state, self.lock = self.client.state, self.client.locks.lock("bench")
        self.done: Callable[[Any], Awaitable[Any]] = lambda pending: pending
        """Makes the result of a call awaitable in each flavour."""
        if job.interface == "blocking":
            self.done = _returned
        self.values = Values(job.value_bytes)
        self.keys, self.counts = job.own_keys(), [0] * job.tasks

    async def opened(self) -> Session:
        """Connects."""
        self.object_id = await self.done(self.state.get_object_id(*OBJECT))
        if self.job.work == "set-fenced":
            self.held = await self.done(self.client.locks.hold(self.keys[0], ttl=LIFETIME_SECONDS))
            self.state = self.state.with_fence(self.held.fence)
        if self.job.work == "set-holding":
            hold = partial(self.client.locks.hold, shared=True, ttl=LIFETIME_SECONDS)
            self.held = await asyncio.gather(*(hold(f"held-{nth}") for nth in range(HELD_LOCKS)))
        return self

    @cached_property
    def variables(self) -> stm.Store:
        """The store of variables, which only the blocking client has."""
        return stm.Store(self.client, budget=60)

    @cached_property
    def store(self) -> persistence.Store:
        """The store of objects."""
        return persistence.make_store(f"holdfast://{os.environ['HOLDFAST_ENDPOINTS']}/default")


def client_of(flavour: str) -> Any:
    """A client of the cluster that the environment names."""
    if flavour == "twisted":
        from holdfast.twisted import Client

        return Client()
    return holdfast.Client() if flavour == "blocking" else aio.Client()


async def _returned(result: object) -> object:
    return result


async def _set(it: Session, task: int, **options: int) -> None:
    outcome = await it.done(it.state.set(it.object_id, it.keys[task], it.values.new(), **options))
    expect(outcome.written, True)


async def _set_two(it: Session, _task: int) -> None:
    from holdfast.commit import Step  # Release 0.12.0 has none, and runs the other rows.

    puts = [Step.put_bytes(OBJECT, name, it.values.new()) for name in it.keys]
    expect(
        (await it.done(it.state.commit([Step.expect(OBJECT, ABSENT, 0), *puts]))).committed, True
    )


async def _get(it: Session, task: int) -> None:
    expect(len((await it.done(it.state.get(it.object_id, key(task)))).value), it.job.size)


async def _update(it: Session, task: int) -> None:
    def plus_one(old: bytes | None) -> bytes:
        expect(int(old or 0), it.counts[task])
        return b"%0*d" % (it.job.size, it.counts[task] + 1)

    await it.done(it.state.update(it.object_id, it.keys[task], plus_one))
    it.counts[task] += 1


async def _lock(it: Session, _task: int) -> None:
    async with it.lock:
        expect(it.lock.is_live, True)


async def _list(it: Session, _task: int) -> None:
    items = await it.done(it.state.list_state(it.object_id))
    total = sum(len(item.value) for item in items if item.name and item.mod_revision)
    expect(total, it.job.size * VALUE_BYTES)


async def _delete_prefix(it: Session, _task: int) -> None:
    expect(await it.done(it.state.delete_prefix(it.object_id, ITEM)), it.job.size)


async def _watch(it: Session, _task: int) -> None:
    opening = it.client.watch(StateFilter(it.object_id), from_revision=it.job.revision)
    watch, total = await it.done(opening), 0
    for _ in range(it.job.size):
        total += len((await it.done(watch.next())).event.value)
    watch.close()
    expect(total, it.job.size * VALUE_BYTES)


async def _follow(it: Session, _task: int) -> None:
    after = it.job.cursor if it.job.work == "follow" else None
    follower, total = it.state.follow(it.object_id, after), 0
    for _ in range(it.job.size):
        total += sum(map(len, (await it.done(follower.next())).values.values()))
    follower.close()
    expect(total, it.job.size * VALUE_BYTES)


async def _commit(it: Session, task: int) -> None:
    copies, value = it.variables.using(*it.keys), it.values.new()
    for name in it.keys:
        copies[name].set(value)
    copies.commit()
    it.counts[task] += 1
    expect(copies[it.keys[-1]].version, it.counts[task])


async def _transact(it: Session, task: int) -> None:
    def rewrite(transaction: stm.Transaction) -> int:
        found, value = 0, it.values.new()
        for name in it.keys:
            found += transaction.get(name) is not None
            transaction.put(name, value)
        return found

    expect(it.variables.transact(rewrite), it.job.size if it.counts[task] else 0)
    it.counts[task] += 1


async def _variables(it: Session, _task: int) -> None:
    values = it.variables.snapshot().values()
    expect(sum(map(len, values.values())), it.job.size * VALUE_BYTES)


async def _save(it: Session, _task: int) -> None:
    it.store.replace(it.job.stored, persistence.Object("bench", it.values.new()))


async def _load(it: Session, _task: int) -> None:
    it.store.invalidate_cache()
    expect(len(it.store.load(it.job.stored).body), it.job.size)


async def _objects(it: Session, _task: int) -> None:
    expect(len(it.store.list()), it.job.size)


async def _sources(it: Session, _task: int) -> None:
    expect(len(await it.done(it.client.changesources.list_changesources())), it.job.size)


async def _masters(it: Session, _task: int) -> None:
    expect(len(await it.done(it.client.masters.list_masters())), it.job.size)


async def _locks(it: Session, _task: int) -> None:
    expect(len(await it.done(it.client.locks.list_locks())), it.job.size)


WORKS: dict[str, Callable[[Session, int], Awaitable[None]]] = {
    "set": _set,
    "set-fenced": _set,
    "set-holding": _set,
    "set-expire": partial(_set, expire=LIFETIME_SECONDS),
    "set-two": _set_two,
    "get": _get,
    "update": _update,
    "lock": _lock,
    "list": _list,
    "delete-prefix": _delete_prefix,
    "watch": _watch,
    "follow": _follow,
    "follow-start": _follow,
    "commit": _commit,
    "transact": _transact,
    "variables": _variables,
    "save": _save,
    "load": _load,
    "objects": _objects,
    "sources": _sources,
    "masters": _masters,
    "locks": _locks,
}
