"""A mirror shows only states that its object has had, in order, through faults and a restore."""

# guarantee: mirrors

from __future__ import annotations

import contextlib
import random
import time
import timeit
import tracemalloc
from statistics import median

import pytest

from holdfast import Client, HoldfastError
from holdfast._mirror import copy
from holdfast.commit import Step
from holdfast.transfer import ValueRow
from holdfast.watch import StateFilter
from tests.support.cluster import QUICK_ELECTIONS, run_cluster, run_holdfast, wait_until
from tests.support.local import planned_cluster
from tests.support.scale import HANG, report, scale
from tests.support.threads import begin

OBJECT = ("flags", "app")


class Model:
    """Writes random commits, and has every state that the object has had."""

    def __init__(self, client, seed):
        self.client, self.random, self.states = client, random.Random(seed), [{}]
        self.mirror = client.state.object(*OBJECT).mirror()
        self.shown = []
        self._reading = begin(lambda: self.shown.extend(map(dict, self.mirror.changes())))

    def write(self, count=10):
        for _ in range(count):
            state = {**self.states[-1], "n": len(self.states)}
            steps = [Step.put(OBJECT, "n", state["n"])]
            for key in self.random.sample("abcdefgh", 3):
                if state.pop(key, None) is None:
                    state[key] = self.random.getrandbits(32)
                    steps.append(Step.put(OBJECT, key, state[key]))
                else:
                    steps.append(Step.delete(OBJECT, key))
            self.states.append(state)
            wait_until(lambda steps=steps: self._commits(steps), "it is written")

    def _commits(self, steps):
        with contextlib.suppress(HoldfastError):
            return self.client.state.commit(steps)

    def during(self, fault):
        acting = begin(fault)
        self.write()
        acting.result(HANG)
        self.write()

    def judge(self):
        """Raises AssertionError unless each state shown was real, in order, up to the present."""
        self.mirror.wait_for()
        last = dict(self.mirror.snapshot())
        self.mirror.close()
        self._reading.result(HANG)
        real = iter(self.states)
        previous = None
        for shown in [*self.shown, last]:
            assert shown == previous or shown in real, "a state that never was, or out of order"
            previous = shown
        assert last == self.states[-1]


@pytest.mark.parametrize("seed", range(scale(5, 1)))
def test_through_a_kill_a_partition_and_lost_history(seed):
    with planned_cluster(QUICK_ELECTIONS) as (endpoints, environment):

        def local(*words):
            return lambda: run_holdfast(environment, "local", *words)

        run_holdfast(environment, "up", "--base-port", endpoints[0].rpartition(":")[2])
        with Client(endpoints, deadline=HANG) as client:
            model = Model(client, seed)
            model.during(local("kill", "leader"))
            run_holdfast(environment, "up")
            model.during(local("roll"))
            model.during(local("partition", model.random.choice(["n1", "n2", "n3"])))
            model.judge()


def test_only_a_restore_takes_it_back(tmp_path):
    with run_cluster(1) as cluster, cluster.client() as client:
        model = Model(client, 0)
        model.write()
        cluster.run("backup", str(tmp_path / "backup"))
        saved = model.states[-1]
        model.write()
        model.mirror.wait_for()
        cluster.restore(tmp_path / "backup")
        model.states.append(saved)
        wait_until(lambda: model.mirror == saved, "it shows the restored state")
        model.write()
        model.judge()


def test_the_judge_finds_a_mirror_that_keeps_a_deleted_key(client, monkeypatch):
    def keeping(values, overlay):
        values.update({key: value for key, value in overlay.items() if value is not None})

    monkeypatch.setattr(copy, "write", keeping)
    model = Model(client, 0)
    model.write()
    with pytest.raises(AssertionError, match="never was"):
        model.judge()


def costs(client, keys):
    """The seconds of a start, its bytes, and the seconds of a read, a change and an event."""
    name = (str(keys), "app")
    object_id, values = client.state.get_object_id(*name), client.state.object(*name)
    rows = [ValueRow(object_id, f"key/{n}", b'{"port": 8080}') for n in range(keys)]
    for start in range(0, keys, 1000):
        client.state.import_rows(rows[start : start + 1000])
    start = min(timeit.repeat(lambda: values.mirror().close(), number=1, repeat=5))
    tracemalloc.start()
    mirror = values.mirror()
    memory = tracemalloc.get_traced_memory()[0]
    tracemalloc.stop()
    read = min(timeit.repeat(lambda: mirror.get("key/7"), number=100_000, repeat=5)) / 100_000

    def delay(arrived):
        began = time.perf_counter()
        arrived(client.state.set(object_id, "key/7", b"%d" % time.perf_counter_ns()).revision)
        return time.perf_counter() - began

    change = median(delay(mirror.wait_for) for _ in range(300))
    mirror.close()
    with client.watch(StateFilter(object_id)) as watch:
        event = median(delay(lambda _: next(watch)) for _ in range(300))
    figures = (
        f"start {start * 1e3:.1f} ms, {memory / keys:.0f} bytes a key, read {read * 1e6:.2f} µs"
    )
    report(f"a mirror of {keys} keys", f"{figures}, change {change * 1e3:.2f} ms")
    report(f"a watch of {keys} keys", f"event {event * 1e3:.2f} ms")
    return start, memory, read, change, event


@pytest.mark.full
def test_costs(client):
    few, some, many = (costs(client, keys) for keys in (100, 10_000, 100_000))
    assert many[0] < 12 * some[0]
    assert many[1] < 12 * some[1]
    for _, _, read, change, event in (few, many):
        assert read < 3e-6
        assert change < 1.5 * min(event, few[3])
