"""A standby under faults of its cluster, the masters that the manual shows, and their costs."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import queue
import subprocess
import sys
import threading
import time
from concurrent import futures
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest

from holdfast import AccessDenied, Applied, StaleFence, aio
from holdfast._engine import engine
from tests.support.checkout import ROOT, binary
from tests.support.claims import queue_of, token_of
from tests.support.cluster import run_cluster, wait_until
from tests.support.guide import blocks
from tests.support.hidden import HiddenCluster
from tests.support.patience import hurried, wait_until_attached
from tests.support.proxy import Flow
from tests.support.scale import HANG, NEVER, bound, is_timed, lasting, report, scale, summary
from tests.support.threads import begin
from tests.system.base.mixed_masters import SOURCE, MixedMasters


@contextlib.contextmanager
def running(standby):
    """Runs idle work on a thread. Yields a function that waits for the next turn, and the run."""
    turns = queue.SimpleQueue()
    with ThreadPoolExecutor() as pool:
        run = pool.submit(standby.run, lambda turn: (turns.put(turn), turn.wait_stopping()))
        try:
            yield lambda: turns.get(timeout=HANG), run
        finally:
            standby.stop()


@contextlib.contextmanager
def program(cluster, namespace, *arguments, **options):
    environment = {
        **cluster.environment,
        "HOLDFAST_ENDPOINTS": cluster.text,
        "HOLDFAST_NAMESPACE": namespace,
        "PYTHONPATH": str(ROOT / "python"),
    }
    with subprocess.Popen([sys.executable, *arguments], env=environment, **options) as process:
        try:
            yield process
        finally:
            process.kill()


# guarantee: work-stops-first
def test_with_a_grace_an_owner_that_is_cut_off_stops_long_before_its_ttl():
    grace = lasting(2.0)
    with run_cluster(1, kind=HiddenCluster) as cluster, cluster.client() as client:

        def work(turn):
            life, values = turn._core.claim.lease.life, turn.state.object("a", "A")
            values.set("key", 1)
            wait_until_attached(life)
            cluster.proxies.flow(up=Flow.HOLD)
            assert turn.wait_stopping(HANG)
            left = life.remaining()
            standby.stop()
            with pytest.raises(StaleFence, match="turn is over") as ended:
                values.set("key", 2)
            cluster.mend()
            return left, ended.value.applied

        standby = client.standby("s", "m", ttl=NEVER, grace=grace)
        left, applied = standby.run(work)
    assert grace / 5 - bound(0.05) < left <= grace / 5
    assert applied is Applied.UNKNOWN or not is_timed()


def test_an_outage_is_logged_once_and_a_new_cluster_is_joined(caplog):
    caplog.set_level(logging.DEBUG, "holdfast")
    with run_cluster(1) as cluster, cluster.client() as client:
        cluster.kill()
        with running(client.standby("s", "m", ttl=lasting(1.0))) as (next_turn, _):
            with hurried(0.1, client):
                wait_until(lambda: caplog.text.count("m tries again") >= 3, "it keeps trying")
            warnings = [one.message for one in caplog.records if one.levelno >= logging.WARNING]
            assert ["waits for the cluster" in one for one in warnings] == [True]
            cluster.up()
            old = next_turn()
            cluster.replace()
            assert next_turn().state.object("a", "A").set("key", 1) == 1
            assert old.is_stopping


@pytest.mark.parametrize("is_session_long_enough", [True, False])
def test_a_long_ttl_outlasts_an_outage_that_meets_a_write(monkeypatch, is_session_long_enough):
    idle, turns = 10.0, []

    def work(turn):
        turns.append(turn)
        values = turn.state.object("a", "A")
        if len(turns) == 1:
            values.set("key", 1)
            cluster.proxies.flow(up=Flow.HOLD)
            writing = begin(values.set, "key", 2)
            # Longer than the client's own session lets a write take.
            futures.wait([writing], idle / 2 + 1 if is_session_long_enough else HANG)
            cluster.mend()
            writing.result(HANG)
        return len(turns)

    if not is_session_long_enough:
        monkeypatch.setattr(engine, "SESSION_IDLE_MAX", idle)  # As with a ttl of a day.
    with run_cluster(1, kind=HiddenCluster) as cluster, cluster.client(session_idle=idle) as client:
        assert client.standby("s", "m", ttl=NEVER).run(work) == (1 if is_session_long_enough else 2)


def test_a_credential_that_is_removed_ends_the_run(secured):
    client = secured.client(credential=secured.add_client("app", "--namespace", "default"))
    with running(client.standby("s", "m", ttl=lasting(1.0))) as (next_turn, run):
        next_turn()
        secured.run("clients", "remove", "app")
        assert isinstance(run.exception(HANG), AccessDenied)


@pytest.mark.parametrize("file", ["master.py", "master_asyncio.py", "master_twisted.py", "example"])
def test_the_masters_of_the_manual_work_and_release_at_sigterm(file, cluster, client):
    if file == "example":
        code = (ROOT / "python/examples/master.py").read_text()
        source, class_name, key = "counter", "Example", "last"
    else:
        [code] = [one.code for one in blocks(ROOT / "docs/guides/python.md") if one.file == file]
        source, class_name, key = "git-main", "Poller", "polls"
    with program(cluster, client.namespace, "-c", code, "a") as master:
        wait_until(lambda: client.state.object(source, class_name).get(key, None), "it works")
        master.terminate()
        assert master.wait(HANG) == 0
    assert token_of(client, client.changesources.find_id(source)) is None


def test_the_consumer_of_the_manual_continues_after_its_cursor(cluster, client):
    page = blocks(ROOT / "docs/guides/python.md")
    [code] = [one.code for one in page if one.file == "consumer.py"]
    repo, progress = (client.state.object("git-main", name) for name in ("Poller", "Consumer"))
    for key in ("first", "second"):
        repo.set(key, 1)
        old = progress.get("cursor", None)
        with program(cluster, client.namespace, "-uc", code, stdout=subprocess.PIPE) as consumer:
            wait_until(lambda old=old: progress.get("cursor", None) != old, "it stores a cursor")
            consumer.kill()
            assert consumer.stdout.read().decode() == f"{key} is 1\n"


# guarantee: work-stops-first
def test_a_plain_move_waits_for_a_step_that_blocks(cluster, client):
    def work(_):
        is_working.set()
        may_end.wait(HANG)

    is_working, may_end, is_overdue = (threading.Event() for _ in range(3))
    source = client.changesources.find_id("s")
    old = client.standby("s", "old", ttl=NEVER, on_overdue=is_overdue.set)
    with old.start(work):
        assert is_working.wait(HANG)
        token = token_of(client, source)
        with running(client.standby("s", "new", ttl=NEVER)) as (next_turn, _):
            wait_until(lambda: queue_of(client, source), "the target waits")
            place = [f"--endpoints={cluster.text}", f"--namespace={client.namespace}"]
            move = [binary(), "changesource", "move", "s", "new", *place]
            move.append(f"--timeout={lasting(1.0):.0f}s")
            done = subprocess.run(move, env=cluster.environment, capture_output=True, text=True)
            assert (done.returncode, "goes on" in done.stderr) == (1, True), done.stderr
            assert is_overdue.wait(HANG)
            assert token_of(client, source) == token
            may_end.set()
            assert next_turn().fence.token > token


@pytest.mark.timed
def test_the_next_turn_starts_within_100_ms(three_nodes, tmp_path):
    names, gaps = ["blocking", "asyncio", "twisted"], []
    with MixedMasters(three_nodes, tmp_path, ttl=10.0, step=0.05) as masters:
        for name in names:
            masters.start(name)
        for _ in range(scale(60, 12)):
            masters.wait_until_settled()
            old = masters.newest()
            three_nodes.run("changesource", "move", SOURCE, names[names.index(old.name) - 1])
            began = masters.turn_after(old.token).time
            gaps.append(began - max(one.time for one in masters.lines() if one.token == old.token))
    report("Python standby: from the end of a turn to the next one", summary(gaps))
    assert 0 < min(gaps) <= max(gaps) < bound(0.1)


@contextlib.asynccontextmanager
async def owners(client, count):
    """Starts masters, each for its own change source, and waits until all of them work.

    Their ttl is long, so that the renewals of the first ones add little to the cost of the others.
    """
    turns = asyncio.Queue()

    async def work(turn):
        turns.put_nowait(turn)
        await turn.wait_stopping()

    async with client:
        standbys = [client.standby(f"s{nth}", f"m{nth}", ttl=HANG) for nth in range(count)]
        runs = [asyncio.ensure_future(standby.run(work)) for standby in standbys]
        began = [await asyncio.wait_for(turns.get(), HANG) for _ in runs]
        yield turns
        assert sum(turn.is_stopping for turn in began) <= 1, "a lease was lost"
        for standby in standbys:
            standby.stop()
        await asyncio.gather(*runs)


@pytest.mark.timed
def test_a_start_costs_at_most_twice_as_much_among_500_masters():
    async def cost(count, nth):
        client = aio.Client(cluster.endpoints, namespace=f"{count}-{nth}")
        began = time.process_time()
        async with owners(client, count):
            await client.cluster.members()
            return (time.process_time() - began) / count

    with run_cluster(1) as cluster:
        costs = {n: sorted(asyncio.run(cost(n, nth)) for nth in range(3))[1] for n in (50, 500)}
    for count, seconds in costs.items():
        report(
            f"Python, the start of one of {count} masters", f"{seconds * 1000:.2f} ms of CPU time"
        )
    assert costs[500] <= 2 * costs[50]


@pytest.mark.full
def test_masters_beyond_the_watches_of_a_connection_still_work(caplog):
    async def main():
        client = aio.Client(cluster.endpoints)
        async with owners(client, 520) as turns:
            await asyncio.to_thread(wait_until, lambda: "watch" in caplog.text, "one is refused")
            await client.changesources.set_master(await client.changesources.find_id("s519"), None)
            await asyncio.wait_for(turns.get(), HANG)

    caplog.set_level(logging.DEBUG, "holdfast")
    with run_cluster(1) as cluster:
        asyncio.run(main())
    assert "1024" in caplog.text.replace(",", "")


IDLE = {
    "standby": "client.standby(source, name).run(lambda turn: turn.wait_stopping())",
    "hold_claim": "client.hold_lease(name, Instance.random(), 10.0)"
    ".hold_claim(client.changesources.find_id(source)).wait_lost()",
}
PRELUDE = """import sys
from holdfast import Client
from holdfast.instance import Instance
client, (source, name) = Client(), sys.argv[1:]
"""


def cpu_seconds(process):
    threads = Path(f"/proc/{process.pid}/task").glob("*/schedstat")
    return sum(int(one.read_text().split()[0]) for one in threads) / 1e9


@pytest.mark.timed
def test_an_idle_standby_costs_no_more_than_hold_claim(cluster, client):
    seconds, processes = scale(60, 20), {}
    with contextlib.ExitStack() as stack:
        for role, is_ready in (("owner", token_of), ("waiter", queue_of)):
            for way, line in IDLE.items():
                arguments = ["-c", PRELUDE + line, way, f"{way}-{role}"]
                processes[way, role] = stack.enter_context(
                    program(cluster, client.namespace, *arguments)
                )
                source = client.changesources.find_id(way)
                wait_until(partial(is_ready, client, source), f"it is the {role}")
        time.sleep(4)  # Until each has opened its watches, and renewed once.
        before = {key: cpu_seconds(one) for key, one in processes.items()}
        time.sleep(seconds)
        used = {key: (cpu_seconds(one) - before[key]) / seconds for key, one in processes.items()}
    for (way, role), share in used.items():
        report(f"Python, idle {role} with {way}", f"{share * 1000:.2f} ms of CPU time a second")
    for role in ("owner", "waiter"):
        assert 0 < used["standby", role] < 1.25 * used["hold_claim", role]
