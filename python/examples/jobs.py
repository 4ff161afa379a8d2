"""A queue of jobs: `python jobs.py '[1, 2]'` adds a job, and `python jobs.py` is a worker.

A job is the value `todo/DUE/TRIES/ID` of the object `jobs`, so the first key is the next job. Each
commit of a worker renames a job, and so needs no quota. A result is the value `done/ID`, and a job
that has used up its tries becomes `dead/ID`.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import json
import logging
import time
import uuid
from collections.abc import Awaitable
from typing import Any, Callable

from holdfast import HoldfastError
from holdfast.aio import Client
from holdfast.commit import Committed, Step
from holdfast.state import StateItem
from holdfast.watch import StateFilter

JOBS = ("jobs", "cli")
TRIES = 5  # at most 9, so that the key keeps its length
TIMEOUT = 60.0  # seconds until a job returns if its worker has died
PAUSE = 1.0  # seconds until the next try after a failure


def todo(delay: float, tries: int, job_id: str) -> str:
    """The key of a job that is due in `delay` seconds."""
    return f"todo/{time.time() + delay:.3f}/{tries}/{job_id}"


async def move(client: Client, job: StateItem, key: str, value: bytes) -> Committed:
    """Replaces a job, unless another worker has moved it."""
    expect = Step.expect(JOBS, job.name, job.mod_revision)
    steps = [expect, Step.delete(JOBS, job.name), Step.put_bytes(JOBS, key, value)]
    return await client.state.commit(steps)


async def take(client: Client) -> StateItem:
    """Waits for a due job, and postpones it by TIMEOUT. Only the lock's holder looks for one."""
    jobs = await client.state.get_object_id(*JOBS)
    async with client.locks.hold("jobs", grace=2):
        while True:
            page, wait = await client.state.list_state_page(jobs, limit=1, prefix="todo/"), TIMEOUT
            for job in page.items:
                _, due, tries, job_id = job.name.split("/")
                if (wait := float(due) - time.time()) <= 0:
                    is_dead = int(tries) >= TRIES
                    key = f"dead/{job_id}" if is_dead else todo(TIMEOUT, int(tries) + 1, job_id)
                    if (moved := await move(client, job, key, job.value)) and not is_dead:
                        return StateItem(key, job.value, moved.revision)
            if wait > 0:
                changes = client.watch(StateFilter(jobs, "todo/"), from_revision=page.revision + 1)
                async with await changes as watch:
                    with contextlib.suppress(asyncio.TimeoutError):
                        await asyncio.wait_for(watch.next(), wait)


async def serve(client: Client, work: Callable[[Any], Awaitable[Any]]) -> None:
    """Does one job after another. A job may run twice, but only one result is committed."""
    while True:
        try:
            job = await take(client)
            _, _, tries, job_id = job.name.split("/")
            try:
                result = await asyncio.wait_for(work(json.loads(job.value)), TIMEOUT)
                key, value = f"done/{job_id}", json.dumps(result).encode()
            except Exception:
                logging.exception("try %s of job %s has failed", tries, job_id)
                key, value = todo(PAUSE, int(tries), job_id), job.value
            await move(client, job, key, value)
        except HoldfastError as error:
            logging.warning("%s; a job that was taken returns by itself", error)
            await asyncio.sleep(PAUSE)


async def add_up(numbers: list[int]) -> int:
    """The work of this example."""
    return sum(numbers)


async def main(jobs: list[Any]) -> None:
    """Adds these jobs, and prints their ids. Without any, it works."""
    async with Client() as client:
        for job in jobs:
            job_id = uuid.uuid4().hex
            await client.state.object(*JOBS).set(todo(0, 0, job_id), job)
            print(job_id)
        if not jobs:
            await serve(client, add_up)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=main.__doc__)
    parser.add_argument("jobs", nargs="*", type=json.loads, metavar="JSON")
    asyncio.run(main(parser.parse_args().jobs))
