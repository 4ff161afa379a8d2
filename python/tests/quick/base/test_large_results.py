"""Long lists have the documented types, and large values leave the program's allocator alone."""

from __future__ import annotations

import platform
import subprocess
import sys
from pathlib import Path

import pytest

import holdfast
from holdfast import state, stm
from holdfast.transfer import ValueRow
from tests.support.scale import HANG, NEVER

KEPT_MIB = f"""
import resource, sys
import holdfast

def resident():
    with open("/proc/self/statm") as sizes:
        return int(sizes.read().split()[1]) * resource.getpagesize()

client = holdfast.Client(sys.argv[1], namespace=sys.argv[2], deadline={HANG})
client.state.set(client.state.get_object_id("a", "A"), "key", bytes(70_000))
before = resident()
buffers = [b"x" * 2_000_000 for _ in range(30)]
del buffers[:-1]
print((resident() - before) >> 20)
"""


def test_listed_values_are_state_items(client, object_id):
    rows = [ValueRow(object_id, f"{nth:03}", b"x" * nth) for nth in range(200)]
    client.state.import_rows(rows)
    client.state.set(object_id, "last", b"1", expire=NEVER)
    revision = client.state.get(object_id, "000").mod_revision
    *items, last = client.state.list_state(object_id)
    assert {type(item) for item in (*items, last)} == {state.StateItem}
    assert items == [state.StateItem(row.name, row.value, revision) for row in rows]
    assert {item.remaining for item in items} == {None}
    assert 0 < last.remaining <= NEVER


def test_listed_variables_are_a_snapshot(client):
    store = stm.Store(client, allow_pickle=True)
    values = {1: b"bytes", "json": [1], ("pickle",): {1, 2}, None: b""}
    store.transact(lambda transaction: [transaction.put(*one) for one in values.items()])
    listed = store.snapshot()
    assert type(listed) is stm.Snapshot
    assert (listed.variables, listed.values()) == (tuple(store.listing()), values)
    assert store.versions().values() == dict.fromkeys(values)
    with pytest.raises(stm.CodecError, match="pickle"):
        stm.Store(client, allow_pickle=False).snapshot().values()


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc")
def test_a_program_returns_its_freed_memory_after_a_large_value(cluster, namespace):
    command = [sys.executable, "-c", KEPT_MIB, cluster.text, namespace]
    root = Path(holdfast.__file__).parents[1]
    assert int(subprocess.check_output(command, cwd=root, timeout=HANG)) < 20
