"""Fills new clusters with what a kind of work reads."""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import Awaitable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from typing import Any, Callable, NamedTuple

import holdfast
from bench import with_aetcd, with_http
from bench.clusters import Cluster
from bench.job import HELD, ITEM, MASTER, OBJECT, VALUE_BYTES, Values, key
from holdfast import aio, persistence, stm
from holdfast.transfer import ValueRow

WRITERS = 64
"""How many writes are in flight, and the most tasks that a row has."""
BATCH_KEYS = 100
"""The values in one write. etcd allows 128."""

Marks = dict[str, Any]
"""The fields of a job that depend on the contents."""


class Contents(NamedTuple):
    """How to fill each system, given the size of the row."""

    holdfast: Callable[[Cluster, int], Marks]
    etcd: Callable[[Cluster, int], Marks]


def _nothing(_cluster: Cluster, _size: int) -> Marks:
    return {}


def _batches(count: int, value_bytes: int) -> Iterator[dict[str, bytes]]:
    values, step = Values(value_bytes), BATCH_KEYS if value_bytes <= VALUE_BYTES else 1
    for first in range(0, count, step):
        yield {key(number): values.new() for number in range(first, min(first + step, count))}


def _for_tasks(size: int) -> Iterator[dict[str, bytes]]:
    """A value for each task. Rows with large values have one task."""
    return _batches(WRITERS if size <= VALUE_BYTES else 1, size)


async def _in_parallel(writes: Iterator[Awaitable[object]]) -> None:
    async def writer() -> None:
        for write in writes:
            await write

    await asyncio.gather(*(writer() for _ in range(WRITERS)))


def _import(cluster: Cluster, batches: Iterable[dict[str, bytes]]) -> Marks:
    async def fill() -> int:
        async with aio.Client(cluster.endpoints, credential=cluster.credential) as client:
            object_id = await client.state.get_object_id(*OBJECT)
            revision = (await client.state.list_state_page(object_id)).revision
            rows = ([ValueRow(object_id, *item) for item in batch.items()] for batch in batches)
            await _in_parallel(map(client.state.import_rows, rows))
            return revision

    return {"revision": asyncio.run(fill()) + 1}


def _put(cluster: Cluster, batches: Iterable[dict[str, bytes]]) -> Marks:
    async def fill() -> int:
        async with with_aetcd.client(cluster.endpoints) as client:
            revision: int = (await client.put(HELD.encode(), b"")).header.revision
            put = client.transactions.put
            puts = ([put(name.encode(), value) for name, value in it.items()] for it in batches)
            await _in_parallel(client.transaction([], each, []) for each in puts)
            return revision

    return {"revision": asyncio.run(fill()) + 1}


def _changes(cluster: Cluster, count: int) -> Marks:
    """Writes each value at its own revision. A first write of one key gives the cursor."""

    async def fill() -> Marks:
        async with aio.Client(cluster.endpoints) as client:
            object_id, values = await client.state.get_object_id(*OBJECT), Values(VALUE_BYTES)
            await client.state.set(object_id, key(0), values.new())
            async with client.state.follow(object_id) as follower:
                first = await follower.next()
            write = client.state.set
            await _in_parallel(write(object_id, key(nth), values.new()) for nth in range(count))
            return {"revision": first.revision + 1, "cursor": first.cursor}

    return asyncio.run(fill())


def _etcd_changes(cluster: Cluster, count: int) -> Marks:
    values = Values(VALUE_BYTES)
    return _put(cluster, ({key(number): values.new()} for number in range(count)))


def _variables(cluster: Cluster, count: int) -> Marks:
    with holdfast.Client(cluster.endpoints) as client:
        for batch in _batches(count, VALUE_BYTES):
            copies = stm.Store(client, budget=60).using(*batch)
            for name, value in batch.items():
                copies[name].set(value)
            copies.commit()
    return {}


def _save(cluster: Cluster, size: int, count: int) -> Marks:
    """Saves a tree of `count` stored objects."""
    store, values = persistence.make_store(f"holdfast://{cluster.endpoints}/default"), Values(size)
    parts = [persistence.Object(f"{ITEM}part", values.new()) for _ in range(count - 1)]
    root = persistence.Object(f"{ITEM}root", values.new(), children=parts)
    return {"stored": str(store.save(root))}


def _owners(cluster: Cluster, count: int) -> Marks:
    """Holds locks, and claims change sources, each under its own master and lease."""

    def take(first: int) -> None:
        with closing(HTTPConnection(cluster.endpoints.split(",")[0])) as connection:
            for number in range(first, count, WRITERS):
                claim = f"changesource={key(number)}&master={MASTER}{number}&turn={uuid.uuid4()}"
                for path in (f"claim?{claim}", f"lock?name={key(number)}"):
                    line = f"/v1/{path}&ttl=1h&timeout=1m"
                    with_http.request(connection, "POST", line, None, {}).read()

    with ThreadPoolExecutor(WRITERS) as pool:
        list(pool.map(take, range(WRITERS)))
    return {}


NOTHING = Contents(_nothing, _nothing)
ONE_EACH = Contents(
    lambda cluster, size: _import(cluster, _for_tasks(size)),
    lambda cluster, size: _put(cluster, _for_tasks(size)),
)
VALUES = Contents(
    lambda cluster, count: _import(cluster, _batches(count, VALUE_BYTES)),
    lambda cluster, count: _put(cluster, _batches(count, VALUE_BYTES)),
)
CHANGES = Contents(_changes, _etcd_changes)
STORED = Contents(lambda cluster, size: _save(cluster, size, 1), _nothing)
OWNERS = Contents(_owners, _nothing)
USED_UP = {"delete-prefix": VALUES}
"""The kinds of work that need new contents before each call."""
OF_WORK = {
    "set": ONE_EACH,
    "set-fenced": ONE_EACH,
    "set-holding": ONE_EACH,
    "set-expire": ONE_EACH,
    "set-two": ONE_EACH,
    "get": ONE_EACH,
    "update": ONE_EACH,
    "lock": NOTHING,
    "delete-prefix": NOTHING,
    "list": VALUES,
    # Few revisions, because etcd sends a late watcher only 1,000 of them every 100 ms.
    "watch": VALUES,
    "follow": CHANGES,
    "follow-start": CHANGES,
    "commit": NOTHING,
    "transact": NOTHING,
    "variables": Contents(_variables, VALUES.etcd),
    "save": STORED,
    "load": STORED,
    "objects": Contents(lambda cluster, count: _save(cluster, VALUE_BYTES, count), _nothing),
    "sources": OWNERS,
    "masters": OWNERS,
    "locks": OWNERS,
}
