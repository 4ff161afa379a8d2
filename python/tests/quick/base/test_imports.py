"""``import holdfast`` loads what a client needs and little else, so that no call imports."""

# guarantee: fork-and-signal-safety

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import holdfast
from tests.support.scale import HANG, NEVER

START = f"""
import sys
import holdfast
client = holdfast.Client(sys.argv[1], namespace=sys.argv[2], deadline={HANG})
"""
READ = """
client.state.object("a", "A").get("key", None)
print(*sys.modules)
"""
EVERYTHING = f"""
import sys
import holdfast
from holdfast.instance import Instance

def use(client):
    values = client.state.object("a", "A")
    object_id = client.state.get_object_id("a", "A")
    with client.watch() as watch, client.state.follow(object_id) as follower:
        values.update("key", lambda old: old + 1, 0)
        repr([next(watch), next(follower), client.cluster.members(), *client.state.export()])
    with values.mirror() as mirror:
        mirror.wait_for()
        repr([mirror["key"], *next(mirror.changes()).items()])
    client.state.create_exclusive(object_id, "once", lambda _: b"1")
    with client.locks.lock("a", ttl={NEVER}):
        client.locks.list_locks()
    try:
        client.state.set(object_id, "key", b"1", fence=holdfast.locks.LockFence("a", 1))
    except holdfast.StaleFence:
        client.hold_lease("master", Instance.random(), {NEVER}).close()
        client.standby("source", "master", ttl={NEVER}).run(lambda turn: turn.fence)
        client.removal.remove_object(object_id)
        print("done")

loaded = set(sys.modules)
with holdfast.Client(sys.argv[1], namespace=sys.argv[2], deadline={HANG}) as client:
    use(client)
print(*set(sys.modules) - loaded)
"""


def run(program, cluster, namespace):
    """The words that a program prints."""
    command = [sys.executable, "-c", program, cluster.text, namespace]
    root = Path(holdfast.__file__).parents[1]
    return subprocess.check_output(command, cwd=root, text=True, timeout=HANG).split()


def test_no_call_imports(cluster, namespace):
    assert run(EVERYTHING, cluster, namespace) == ["done"]


def test_a_read_loads_only_the_client(cluster, namespace):
    loaded = set(run(START + READ, cluster, namespace)) - set(
        run("import sys; print(*sys.modules)", cluster, namespace)
    )
    parts = {name.split(".")[1] for name in loaded if name.startswith("holdfast.")}
    assert parts.isdisjoint({"aio", "twisted", "stm", "persistence"})
    assert loaded.isdisjoint(
        {"holdfast._engine.allowed", "asyncio", "secrets", "subprocess", "blake3"}
    )
    assert "holdfast._engine.http2" in loaded
