"""The process of one client. It imports only that client, and PYTHONPATH chooses its release.

For each line of input, a number of seconds, it repeats its call for that long, and at least once.
Then it prints the number of calls, the seconds that they took, and its CPU seconds.
"""

from __future__ import annotations

import asyncio
import json
import os
import resource
import sys
import time
from collections.abc import Awaitable
from functools import partial
from typing import Any, Callable

from bench.job import Job

Call = Callable[[int], Awaitable[None]]
"""Makes one call as the task with this number, and checks the result."""


def main(job: Job) -> None:
    """Serves until the input ends."""
    if job.interface == "twisted" and not job.is_etcd:
        from twisted.internet import defer, task

        def gather(*coroutines: Any) -> Awaitable[object]:
            return defer.gatherResults([defer.ensureDeferred(one) for one in coroutines])

        task.react(lambda _: defer.ensureDeferred(serve(job, gather)))
    else:
        asyncio.run(serve(job, asyncio.gather))


async def serve(job: Job, gather: Callable[..., Awaitable[object]]) -> None:
    """Measures tasks that each wait for an answer before their next call."""
    call = await connect(job)
    has_children = job.interface in ("command", "program")
    clock = children_time if has_children else time.process_time

    async def repeat(task: int, end: float, counts: list[int]) -> None:
        while not counts[task] or time.perf_counter() < end:
            await call(task)
            counts[task] += 1

    for line in sys.stdin:
        counts, began, used = [0] * job.tasks, time.perf_counter(), clock()
        await gather(*(repeat(task, began + float(line), counts) for task in range(job.tasks)))
        print(sum(counts), time.perf_counter() - began, clock() - used, flush=True)


async def connect(job: Job) -> Call:
    """The call of this job."""
    if job.interface in ("command", "program"):
        from bench import with_commands

        return partial(with_commands.call, with_commands.Session(job))
    if job.interface == "http":
        from bench import with_http

        return partial(with_http.works(job)[job.work], with_http.Session(job))
    if job.is_etcd:
        from bench import with_aetcd

        client = with_aetcd.client(os.environ["ETCDCTL_ENDPOINTS"])
        return partial(with_aetcd.WORKS[job.work], with_aetcd.Session(job, client))
    from bench import with_python

    return partial(with_python.WORKS[job.work], await with_python.Session(job).opened())


def children_time() -> float:
    """The CPU seconds of the commands that have ended."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


if __name__ == "__main__":
    main(Job(**json.loads(sys.argv[1])))
