"""Makes calls with one Python client, and prints their rate and the CPU time of a call as JSON.

bench_python.py runs it in a new process for each measurement. PYTHONPATH chooses the package.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import sys
import time
from collections.abc import Awaitable, Iterator
from typing import Any, Callable

VALUE = os.urandom(200)
KEYS_PER_TASK = 10
WARM_UP_SECONDS = 0.3


class Meter:
    """Hands out keys until the time is over, and counts the calls after the warm-up."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._calls = 0
        self._began = time.perf_counter() + WARM_UP_SECONDS
        self._cpu_at_first: float | None = None

    def keys(self, task: int) -> Iterator[str]:
        """The keys of one task's calls."""
        for key in itertools.cycle(keys_of(task)):
            now = time.perf_counter()
            if self._cpu_at_first is None and now >= self._began:
                self._began, self._cpu_at_first, self._calls = now, time.process_time(), 0
            if now >= self._began + self._seconds:
                return
            yield key
            self._calls += 1

    def report(self) -> None:
        """Prints the figures, once all calls have ended."""
        assert self._cpu_at_first is not None
        rate = self._calls / (time.perf_counter() - self._began)
        cpu = (time.process_time() - self._cpu_at_first) / self._calls
        print(json.dumps({"rate": rate, "cpu_us": cpu * 1e6}))


def keys_of(task: int) -> list[str]:
    """The keys that only this task uses."""
    return [f"{task}/{nth}" for nth in range(KEYS_PER_TASK)]


async def drive(
    calls: dict[str, Callable[[str], Awaitable[Any]]],
    gather: Callable[..., Awaitable[object]],
    call: str,
    tasks: int,
    seconds: float,
) -> None:
    """Measures tasks that each wait for an answer before their next call."""

    async def fill(task: int) -> None:
        for key in keys_of(task):
            await calls["set"](key)
        assert (await calls["get"](key)).value == VALUE

    async def work(task: int) -> None:
        for key in meter.keys(task):
            await calls[call](key)

    await gather(*map(fill, range(tasks)))
    meter = Meter(seconds)
    await gather(*map(work, range(tasks)))
    meter.report()


def calls_of(state: Any, object_id: int) -> dict[str, Callable[[str], Any]]:
    """The calls of any flavour of Holdfast's client."""
    return {
        "set": lambda key: state.set(object_id, key, VALUE),
        "get": lambda key: state.get(object_id, key),
    }


async def with_aetcd(endpoint: str, call: str, tasks: int, seconds: float) -> None:
    """Measures etcd's client for asyncio."""
    import aetcd

    host, port = endpoint.split(":")
    async with aetcd.Client(host, int(port)) as client:
        calls: dict[str, Callable[[str], Any]] = {
            "set": lambda key: client.put(key.encode(), VALUE),
            "get": lambda key: client.get(key.encode()),
        }
        await drive(calls, asyncio.gather, call, tasks, seconds)


async def with_asyncio(endpoints: str, call: str, tasks: int, seconds: float) -> None:
    """Measures ``holdfast.aio``."""
    from holdfast.aio import Client

    async with Client(endpoints) as client:
        calls = calls_of(client.state, await client.state.get_object_id("bench", "Bench"))
        await drive(calls, asyncio.gather, call, tasks, seconds)


def with_twisted(endpoints: str, call: str, tasks: int, seconds: float) -> None:
    """Measures ``holdfast.twisted``."""
    from twisted.internet import defer, task

    from holdfast.twisted import Client

    def gather(*coroutines: Any) -> Awaitable[object]:
        return defer.gatherResults([defer.ensureDeferred(one) for one in coroutines])

    async def run(_reactor: object) -> None:
        client = Client(endpoints)
        calls = calls_of(client.state, await client.state.get_object_id("bench", "Bench"))
        await drive(calls, gather, call, tasks, seconds)
        await client.close()

    task.react(run)


def with_blocking(endpoints: str, call: str, seconds: float) -> None:
    """Measures ``holdfast.Client`` on one thread."""
    from holdfast import Client

    with Client(endpoints) as client:
        calls = calls_of(client.state, client.state.get_object_id("bench", "Bench"))
        for key in keys_of(0):
            calls["set"](key)
        meter = Meter(seconds)
        for key in meter.keys(0):
            calls[call](key)
        meter.report()


def main(client: str, endpoints: str, call: str, tasks: str, seconds: str) -> None:
    """Runs one measurement."""
    if client == "blocking":
        with_blocking(endpoints, call, float(seconds))
    elif client == "Twisted":
        with_twisted(endpoints, call, int(tasks), float(seconds))
    else:
        measure = {"asyncio": with_asyncio, "aetcd": with_aetcd}[client]
        asyncio.run(measure(endpoints, call, int(tasks), float(seconds)))


if __name__ == "__main__":
    main(*sys.argv[1:])
