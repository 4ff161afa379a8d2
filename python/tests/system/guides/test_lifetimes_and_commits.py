"""The recipes of docs/guides/lifetimes-and-commits.md run as typed, and their consumers survive."""

from __future__ import annotations

import contextlib
import itertools
import math
import os
import random
import shutil
import signal
import subprocess
import sys
import time

import pytest

from holdfast.transfer import ValueRow
from tests.support.checkout import ROOT, binary
from tests.support.cluster import isolated, run_cluster, wait_until
from tests.support.guide import Guide, blocks
from tests.support.ports import reserved
from tests.support.scale import HANG, report, scale

PAGE = ROOT / "docs/guides/lifetimes-and-commits.md"
KILLS = scale(20, 3)
BACKLOG = 20
"""How many orders wait for each run of a consumer, so that it is busy when it is killed."""


def test_all_blocks_of_the_guide_run(guide: Guide) -> None:
    shutil.copy(ROOT / "python/examples/jobs.py", guide.directory)
    for block in blocks(PAGE):
        guide.run(block)


@pytest.mark.parametrize("recipe", ["receive", "admit"])
def test_a_recipe_takes_no_outage_for_an_answer(recipe, tmp_path):
    (block,) = (block for block in blocks(PAGE) if block.code.startswith(f"{recipe}()"))
    with reserved(range(1)) as (port,):
        environment = {
            **isolated(tmp_path, {}),
            "PATH": f"{tmp_path}:{os.environ['PATH']}",
            "HOLDFAST_ENDPOINTS": f"127.0.0.1:{port}",
            "HOLDFAST_TIMEOUT": "100ms",
        }
        (tmp_path / "holdfast").symlink_to(binary())
        done = subprocess.run(
            ["sh", "-c", block.code], env=environment, capture_output=True, text=True, timeout=HANG
        )
    assert "error[" in done.stderr
    assert (done.stdout, done.returncode > 0) == ("", True)


@contextlib.contextmanager
def killed_afterwards(command, directory, environment):
    process = subprocess.Popen(command, cwd=directory, env=environment, start_new_session=True)
    try:
        yield process
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait(HANG)


@pytest.fixture(params=[(sys.executable, "tally.py"), ("bash", "tally.sh")], ids=["python", "http"])
def command(request, tmp_path):
    """The command of one of the guide's consumers, which is saved in ``tmp_path``."""
    _, file = request.param
    (block,) = (block for block in blocks(PAGE) if block.file == file)
    (tmp_path / file).write_text(block.code)
    return request.param


def environment_of(cluster):
    return {
        **cluster.environment,
        "PATH": os.environ["PATH"],
        "PYTHONPATH": str(ROOT / "python"),
        "HOLDFAST_ENDPOINTS": cluster.text,
        "URL": f"http://{cluster.text}",
    }


# guarantee: follow, safe-restore
def test_a_consumer_has_each_effect_once_across_a_restore(tmp_path, command):
    with run_cluster(1) as cluster:

        def consume(*amounts):
            """Adds orders, lets the consumer catch up, and returns its total."""
            with cluster.client() as client:
                orders, tally = (client.state.object(name, "cli") for name in ("orders", "tally"))
                for amount in amounts:
                    orders.create(f"id-{amount}", amount)
                header = client.cluster.members().header
                newest = orders.get_item(f"id-{amounts[-1]}").mod_revision if amounts else 0

                def has_caught_up():
                    assert process.poll() is None, "the consumer has ended"
                    cursor = tally.get("cursor", ":0").split(":")
                    return cursor[0] == header.cluster_id and int(cursor[-1]) >= newest

                with killed_afterwards(command, tmp_path, environment_of(cluster)) as process:
                    wait_until(has_caught_up, "the orders are consumed")
                return tally.get("total")

        assert consume(1, 2) == 3
        cluster.run("state", "create", "orders", "id-4", "4")
        cluster.run("backup", str(tmp_path / "waiting"))
        # The restore undoes this order, the effects of both, and the cursor.
        assert consume(8) == 15
        cluster.restore(tmp_path / "waiting")
        assert consume(16) == 23
        # No order waits in this backup, so the consumer gets an empty batch.
        cluster.run("backup", str(tmp_path / "idle"))
        cluster.restore(tmp_path / "idle")
        assert consume() == 23
        assert consume(32) == 55


# guarantee: state-commits, follow
def test_a_consumer_takes_a_batch_of_any_size_once(tmp_path, command):
    amounts = {f"id-{nth}": nth for nth in range(1, 401)}
    with run_cluster(1) as cluster, cluster.client() as client:
        orders, tally = (
            client.state.get_object_id("orders", "cli"),
            client.state.object("tally", "cli"),
        )
        client.state.import_rows([ValueRow(orders, key, b"%d" % it) for key, it in amounts.items()])
        # A consumer has died after the batch's first part.
        handled = sorted(amounts)[:100]
        tally.set("last", [client.state.get(orders, "id-1").mod_revision, handled[-1]])
        tally.set("total", sum(map(amounts.get, handled)))
        with killed_afterwards(command, tmp_path, environment_of(cluster)):
            wait_until(lambda: tally.get("cursor", None), "the batch is consumed")
        assert tally.get("total") == sum(amounts.values())
        receipts = client.state.list_state(client.state.get_object_id("receipts", "cli"))
        assert [item.name for item in receipts] == sorted(amounts)[100:]


# guarantee: state-commits, follow
def test_a_consumer_that_is_killed_has_each_effect_once(tmp_path, command):
    with run_cluster(1) as cluster, cluster.client() as client:
        orders, tally = (client.state.object(name, "cli") for name in ("orders", "tally"))
        totals = client.state.follow(client.state.get_object_id("tally", "cli"))
        # The first batch shows that the follower sees each later change.
        tally.set("total", 0)
        assert totals.next(HANG).values == {"total": b"0"}
        made, busy, restarts = 0, 0, iter(range(KILLS))

        def consumed():
            return math.isqrt(2 * tally.get("total"))

        def consume_until(count):
            """Runs the consumer as a service manager would, and kills it soon after that order."""
            while True:
                with killed_afterwards(command, tmp_path, environment_of(cluster)) as process:
                    wait_until(
                        lambda: consumed() >= count or process.poll() is not None,
                        f"order {count} is consumed",
                    )
                    if process.poll() is None:
                        time.sleep(random.uniform(0, 0.005))
                        return
                # Only a late commit of its predecessor may end it.
                assert next(restarts, None) is not None, "the consumer keeps ending"

        for _ in range(KILLS):
            before = consumed()
            while made < before + BACKLOG:
                made += 1
                # The amounts differ, so that the totals show a repeated or a missed order.
                orders.create(f"id-{made}", made, expire=3600)
            consume_until(before + 1)
            busy += consumed() < made
        consume_until(made)
        for total in itertools.accumulate(range(1, made + 1)):
            assert int(totals.next(HANG).values["total"]) == total
        assert tally.get("total") == total
        totals.close()
        report(f"kills of {command[1]} with orders waiting", f"{busy} of {KILLS}")
