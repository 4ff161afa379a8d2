"""The queue of python/examples/jobs.py keeps its promises, with real workers."""

# guarantee: state-commits

from __future__ import annotations

import asyncio
import collections
import contextlib
import itertools
import random
import runpy
import subprocess
import sys
import time

import pytest

from holdfast import LimitReached, aio
from holdfast._engine import attempts
from tests.support.checkout import ROOT
from tests.support.cluster import QUICK_ELECTIONS, Cluster, run_cluster, wait_until
from tests.support.scale import HANG, STALL, is_full, is_timed, report, scale
from tests.support.threads import begin

EXAMPLE = ROOT / "python/examples/jobs.py"
JOBS = ("jobs", "cli")
KILLS, LEADER_KILLS = scale((20, 4), (2, 1))
WORKER = f"""
import asyncio, logging, os, sys, jobs
jobs.TIMEOUT, jobs.PAUSE = {2 * STALL}, 0.1

async def work(job):
    print(job["kind"], flush=True)
    if job["kind"] == "failing":
        raise ValueError
    if job["kind"] == "slow" and not os.path.exists("may-end"):
        await asyncio.sleep(1)
    return os.getpid()

logging.disable(logging.ERROR)
asyncio.run(jobs.serve(jobs.Client(), work))
"""


@pytest.fixture
def example():
    """The example's global names."""
    return runpy.run_path(str(EXAMPLE))["serve"].__globals__


def keys(client, prefix):
    object_id = client.state.get_object_id(*JOBS)
    return {item.name for item in client.state.list_state(object_id, prefix=prefix)}


def test_a_failing_job_is_retried_and_then_set_aside(example, cluster, namespace, client):
    tries = []

    async def fail(job):
        tries.append(job)
        raise ValueError

    async def main():
        async with aio.Client(cluster.endpoints, namespace=namespace) as own:
            serving = asyncio.ensure_future(example["serve"](own, fail))
            await asyncio.wrap_future(
                begin(wait_until, lambda: keys(client, "dead/"), "it is dead")
            )
            serving.cancel()

    example["PAUSE"] = 0.01
    client.state.object(*JOBS).set(example["todo"](0, 0, "id"), "job")
    asyncio.run(main())
    assert (tries, keys(client, "")) == (["job"] * example["TRIES"], {"dead/id"})
    assert client.state.object(*JOBS).get("dead/id") == "job"


def test_a_late_worker_commits_no_result(example, cluster, namespace, client):
    async def main():
        async with aio.Client(cluster.endpoints, namespace=namespace) as own:
            late, other = [await example["take"](own) for _ in range(2)]
            moves = [(other, b"1"), (late, b"2"), (other, b"3")]
            return [bool(await example["move"](own, job, "done/id", it)) for job, it in moves]

    example["TIMEOUT"] = 0.1
    client.state.object(*JOBS).set(example["todo"](0, 0, "id"), "job")
    assert asyncio.run(main()) == [True, False, False]
    assert (keys(client, ""), client.state.object(*JOBS).get("done/id")) == ({"done/id"}, 1)


def test_idle_workers_add_few_calls_to_a_job(example, cluster, client, monkeypatch):
    calls, run, count = itertools.count(), attempts.run, scale(40, 10)

    def counting(pool, plan, *rest, **options):
        # Renewals grow with the time that a job takes, so they count only in a timed run.
        is_renewal = plan.call.name.startswith("Keep")
        if pool is not client.engine.runtime.pool and (is_timed() or not is_renewal):
            next(calls)
        return run(pool, plan, *rest, **options)

    def produce(producer, workers):
        def are_idle():
            lock = producer.locks.get("jobs")
            return lock is not None and len(lock.holders) + len(lock.waiters) == workers

        jobs = producer.state.object(*JOBS)
        wait_until(are_idle, "all workers wait")
        before = next(calls)
        for nth in range(count):
            jobs.set(example["todo"](0, 0, str(nth)), [nth])
            wait_until(lambda nth=nth: jobs.get(f"done/{nth}", None) == nth, "the job is done")
            wait_until(are_idle, "all workers wait")
        return (next(calls) - before) / count

    async def calls_for_a_job(workers):
        namespace = f"{client.namespace}-{workers}"
        clients = [aio.Client(cluster.endpoints, namespace=namespace) for _ in range(workers)]
        serving = [asyncio.ensure_future(example["serve"](it, example["add_up"])) for it in clients]
        try:
            return await asyncio.wrap_future(
                begin(produce, client.in_namespace(namespace), workers)
            )
        finally:
            for one in serving:
                one.cancel()
            await asyncio.gather(*serving, return_exceptions=True)
            await asyncio.gather(*(one.close() for one in clients))

    # Every read, write, renewal and watch passes here.
    monkeypatch.setattr(attempts, "run", counting)
    one, many = (asyncio.run(calls_for_a_job(workers)) for workers in (1, 32))
    report("calls for a job, with 1 and with 32 idle workers", f"{one:.1f} and {many:.1f}")
    assert one >= 3
    assert many <= 3 * one


class Small(Cluster):
    def __init__(self, directory, ports, elections):
        super().__init__(directory, ports, {**elections, "HOLDFAST_QUOTA_BYTES": "1MiB"})


def fill(client, todo):
    """Adds jobs until even the smallest is refused. Returns the kind of each, by its id."""
    jobs, kinds = client.state.object(*JOBS), {}
    for size in (scale(10_000, 40_000), 1000, 0):
        with pytest.raises(LimitReached) as raised:  # noqa: PT012
            for nth in itertools.count(len(kinds)):
                kind = "failing" if nth % 25 == 0 else "slow"
                jobs.set(todo(0, 0, str(nth)), {"kind": kind, "text": "x" * size})
                kinds[str(nth)] = kind
        assert raised.value.reason == "QUOTA_FULL"
    return kinds


# guarantee: bounded-resources
def test_killed_workers_work_off_a_backlog_that_has_filled_the_quota(example, tmp_path):
    def start():
        environment = {
            **cluster.environment,
            "HOLDFAST_ENDPOINTS": cluster.text,
            "PYTHONPATH": f"{ROOT / 'python'}:{EXAMPLE.parent}",
        }
        command = [sys.executable, "-B", "-c", WORKER]
        worker = subprocess.Popen(command, cwd=tmp_path, env=environment, stdout=subprocess.PIPE)
        stack.enter_context(worker)
        stack.callback(worker.kill)
        return worker

    def count_ends():
        """How often each job has been ended, until all have."""
        ends = collections.Counter()
        while len(ends) < len(kinds):
            written = follower.next(2 * HANG).values
            ends.update(key[5:] for key in written if not key.startswith("todo/"))
        return ends

    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(run_cluster(3, QUICK_ELECTIONS, Small))
        client = stack.enter_context(cluster.client(deadline=HANG))
        follower = stack.enter_context(client.state.follow(client.state.get_object_id(*JOBS)))
        kinds, began = fill(client, example["todo"]), time.monotonic()
        counting, workers = begin(count_ends), [start() for _ in range(scale(4, 2))]
        for nth in range(KILLS):
            if nth % (KILLS // LEADER_KILLS) == 0:
                cluster.kill(cluster.leader())
                cluster.up()
            # It has taken a job, unless the line is old.
            victim = workers.pop(0)
            assert victim.stdout.readline(), "a worker has ended"
            time.sleep(random.uniform(0, 1.2) if is_full() else 0)
            victim.kill()
            workers.append(start())
        (tmp_path / "may-end").touch()
        assert set(counting.result(5 * HANG).values()) == {1}
        ends = {f"{'dead' if kind == 'failing' else 'done'}/{id_}" for id_, kind in kinds.items()}
        assert keys(client, "") == ends
        assert all(worker.poll() is None for worker in workers)
        seconds = time.monotonic() - began
        report(f"jobs worked off through {KILLS} kills", f"{len(kinds)} in {seconds:.0f} s")
