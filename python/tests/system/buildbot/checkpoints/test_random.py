"""Three masters under random faults lose nothing, and deploy in order."""

# guarantee: work-survives-its-master

from __future__ import annotations

import contextlib
import http.client
import itertools
import os
import random
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.buildbot.cut import CUT
from tests.support.cluster import QUICK_ELECTIONS, run_cluster
from tests.support.scale import HANG, report

from .rig import Rig, push

MINUTES = 20
KINDS = ("kill", "kill with leader", "lose disk", "freeze", "cut", "stop", "clean stop", "outage")


def send(rig, chance, is_over):
    """Sends hooks through the proxy, one at a time; returns the accepted ones."""
    accepted = []
    for nth in itertools.count():
        if is_over.wait(chance.uniform(1, 9)):
            break
        branch = chance.choice(["release", "release", "release", "parent", "job"])
        revision = f"{chance.choice(['red', 'green', 'green'])}-{nth:04}"
        if nth % 5 == 0:
            rig.repository.commit()
        with contextlib.suppress(OSError, http.client.HTTPException):
            if push(rig.proxy.ports[1], branch, revision, seconds=3 * HANG) == 200:
                accepted.append((branch, revision))
    return accepted


def strike(rig, kind, host, seconds):
    if kind == "freeze":
        host.signal(signal.SIGSTOP)
    elif kind == "cut":
        (host.path / CUT).touch()
    elif kind == "outage":
        rig.cluster.kill()
    elif kind in ("stop", "clean stop"):
        host.signal(signal.SIGTERM if kind == "stop" else signal.SIGUSR1)
    else:
        host.kill()
        if kind == "kill with leader":
            rig.cluster.kill(rig.cluster.leader())
    time.sleep(seconds / 2)
    rig.release()
    time.sleep(seconds / 2)
    rig.cluster.up()
    if kind in ("freeze", "cut", "outage"):
        host.signal(signal.SIGCONT)
        (host.path / CUT).unlink(missing_ok=True)
        return
    host.wait_stopped()
    if kind == "lose disk":
        rig.check()
        host.renew()
    host.start().wait_running()


@pytest.mark.full
def test_three_masters_under_random_faults(site, tmp_path):
    seed = int(os.environ.get("HOLDFAST_SEED") or random.randrange(1 << 32))
    print(f"HOLDFAST_SEED={seed}")
    chance, is_over, faults = random.Random(seed), threading.Event(), 0
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(run_cluster(elections=QUICK_ELECTIONS))
        rig = stack.enter_context(Rig(site, tmp_path, cluster, "abc", preferred="a")).start()
        threads = stack.enter_context(ThreadPoolExecutor())
        sending = threads.submit(send, rig, random.Random(seed + 1), is_over)
        stack.callback(is_over.set)
        until = time.monotonic() + 60 * MINUTES
        while time.monotonic() < until:
            time.sleep(chance.uniform(0, 10))
            rig.hold(*chance.sample(["test", "deploy", "child", "job"], chance.randrange(3)))
            time.sleep(chance.uniform(0, 8))
            kind, host = chance.choice(KINDS), rig.pair()[chance.random() < 0.15]
            print(time.strftime("%T"), kind, host.name)
            strike(rig, kind, host, chance.uniform(0, 25))
            rig.check()
            faults += 1
            assert all(one.is_running for one in rig.hosts)
        is_over.set()
        accepted = sending.result()
        home = rig.hosts[0]
        rig.wait(lambda: home.status.get("role") == "active", "the role is home", 10 * HANG)
        assert home.post("/change_hook/poller", None)[0] == 200
        rig.wait_ended("job", rig.repository.revisions[-1])
        rig.wait_idle(home)
        rig.check()
        repeats = check_results(rig, accepted)
    figures = f"{faults} faults, {len(accepted)} hooks, {repeats} steps repeated, seed {seed}"
    report("three masters under random faults", figures)


def check_results(rig, accepted):
    """Returns how many steps were repeated."""
    steps = {"release": ["lint", "test"], "parent": ["parent", "child", "job"], "job": ["job"]}
    wanted = {(step, revision) for branch, revision in accepted for step in steps[branch]}
    wanted |= {
        ("deploy", one) for branch, one in accepted if branch == "release" and "green" in one
    }
    wanted |= {("job", one) for one in rig.repository.revisions[1:]}
    assert wanted - {one[:2] for one in rig.steps("end")} == set()
    assert rig.built("deploy", "red") == []
    assert rig.built("deploy") == sorted(rig.built("deploy"))
    assert rig.built("tick") == ["None"]
    # Each builder runs one build at a time, so a repeat follows its first try at once.
    for name in ("lint", "test", "deploy", "parent"):
        works = [
            work for work, _ in itertools.groupby(one.work for one in rig.steps("begin", name))
        ]
        assert len(works) == len(set(works)), name
    begun = [one[:2] for one in rig.steps("begin")]
    return len(begun) - len(set(begun))
