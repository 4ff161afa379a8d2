"""Each kind of work with aetcd, etcd's client for asyncio."""

from __future__ import annotations

from itertools import groupby
from operator import attrgetter
from typing import Any

import aetcd

from bench.job import ABSENT, HELD, ITEM, LIFETIME_SECONDS, VALUE_BYTES, Job, Values, expect, key

PREFIX = ITEM.encode()


class Session:
    """A client, and what its calls need."""

    def __init__(self, job: Job, etcd: Any) -> None:
        self.job, self.client, self.lock = job, etcd, etcd.lock(b"bench")
        self.values = Values(job.value_bytes)
        self.keys, self.counts = [name.encode() for name in job.own_keys()], [0] * job.tasks


def client(endpoint: str) -> Any:
    """A client that takes answers of any size, so that a list needs only one call."""
    host, port = endpoint.split(":")
    return aetcd.Client(host, int(port), options={"grpc.max_receive_message_length": -1})


async def _set(it: Session, task: int) -> None:
    await it.client.put(it.keys[task], it.values.new())


async def _set_fenced(it: Session, task: int) -> None:
    step = it.client.transactions
    is_held = step.create(HELD.encode()) > 0
    put = step.put(it.keys[task], it.values.new())
    expect((await it.client.transaction([is_held], [put], []))[0], True)


async def _set_expire(it: Session, task: int) -> None:
    await it.client.put(it.keys[task], it.values.new(), await it.client.lease(LIFETIME_SECONDS))


async def _set_two(it: Session, _task: int) -> None:
    step = it.client.transactions
    puts = [step.put(name, it.values.new()) for name in it.keys]
    expect((await it.client.transaction([step.mod(ABSENT.encode()) == 0], puts, []))[0], True)


async def _get(it: Session, task: int) -> None:
    expect(len((await it.client.get(key(task).encode())).value), it.job.size)


async def _update(it: Session, task: int) -> None:
    old = await it.client.get(it.keys[task])
    expect(int(old.value if old else 0), it.counts[task])
    it.counts[task] += 1
    await _write(it, {it.keys[task]: old}, b"%0*d" % (it.job.size, it.counts[task]))


async def _write(it: Session, read: dict[bytes, Any], value: bytes) -> None:
    """Writes the keys if they have not changed since they were read."""
    step = it.client.transactions
    unchanged = [step.mod(name) == (old.mod_revision if old else 0) for name, old in read.items()]
    puts = [step.put(name, value) for name in read]
    expect((await it.client.transaction(unchanged, puts, []))[0], True)


async def _lock(it: Session, _task: int) -> None:
    expect(await it.lock.acquire(), True)
    await it.lock.release()


async def _list(it: Session, _task: int) -> None:
    items = await it.client.get_prefix(PREFIX)
    total = sum(len(item.value) for item in items if item.key.decode() and item.mod_revision)
    expect(total, it.job.size * VALUE_BYTES)


async def _variables(it: Session, _task: int) -> None:
    items = await it.client.get_prefix(PREFIX)
    values = {item.key.decode(): item.value for item in items if item.version and item.mod_revision}
    expect(sum(map(len, values.values())), it.job.size * VALUE_BYTES)


async def _list_by_revision(it: Session, _task: int) -> None:
    """Builds what a consumer of Holdfast gets: the values of each revision, with a cursor."""
    items = await it.client.get_prefix(PREFIX, sort_order="ascend", sort_target="mod")
    batches = [
        (revision, {item.key.decode(): item.value for item in written}, f"{ITEM}:{revision}")
        for revision, written in groupby(items, attrgetter("mod_revision"))
    ]
    total = sum(sum(map(len, values.values())) for _, values, _ in batches)
    expect(total, it.job.size * VALUE_BYTES)


async def _delete_prefix(it: Session, _task: int) -> None:
    expect((await it.client.delete_prefix(PREFIX)).deleted, it.job.size)


async def _watch(it: Session, _task: int) -> None:
    watch = await it.client.watch_prefix(PREFIX, start_revision=it.job.revision)
    count = total = 0
    async for event in watch:
        count, total = count + 1, total + len(event.kv.value)
        if count == it.job.size:
            break
    await watch.cancel()
    expect(total, it.job.size * VALUE_BYTES)


async def _commit(it: Session, _task: int) -> None:
    gets = [it.client.transactions.get(name) for name in it.keys]
    _, found = await it.client.transaction([], gets, [])
    read = {name: pairs[0][1] if pairs else None for name, pairs in zip(it.keys, found)}
    await _write(it, read, it.values.new())


async def _transact(it: Session, _task: int) -> None:
    await _write(it, {name: await it.client.get(name) for name in it.keys}, it.values.new())


WORKS = {
    "set": _set,
    "set-fenced": _set_fenced,
    "set-expire": _set_expire,
    "set-two": _set_two,
    "get": _get,
    "update": _update,
    "lock": _lock,
    "list": _list,
    "delete-prefix": _delete_prefix,
    "watch": _watch,
    "follow": _watch,
    "follow-start": _list_by_revision,
    "commit": _commit,
    "transact": _transact,
    "variables": _variables,
}
