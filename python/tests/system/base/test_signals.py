"""Real signals at random moments of a calling program. Each takes effect, and none hangs."""

# guarantee: fork-and-signal-safety

from __future__ import annotations

import contextlib
import gc
import itertools
import os
import platform
import random
import select
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from holdfast import stm
from holdfast._engine import task, waiting
from holdfast.instance import Instance
from tests.support.scale import HANG, NEVER, report, scale

PROGRAM = Path(__file__).with_name("signalled.py")
EFFECTS = {
    signal.SIGINT: ["interrupted", "ready"],
    signal.SIGTERM: ["exiting", "ready"],
    signal.SIGUSR1: ["called"],
}


def expect(program, words, what):
    for word in words:
        assert select.select([program.stdout], [], [], HANG)[0], f"no effect of {what}"
        assert program.stdout.readline() == f"{word}\n".encode(), what


@pytest.mark.parametrize(
    ("flavour", "kinds", "count", "last"),
    [
        ("blocking", list(EFFECTS), scale(1_000, 60), signal.SIGHUP),
        *scale(
            [
                ("aio", list(EFFECTS), 300, signal.SIGHUP),
                ("twisted", [signal.SIGUSR1], 100, signal.SIGINT),
            ],
            [],
        ),
    ],
)
def test_each_signal_takes_effect(cluster, namespace, flavour, kinds, count, last):
    command = [sys.executable, str(PROGRAM), flavour, cluster.text, namespace]
    environment = {**os.environ, "PYTHONPATH": str(PROGRAM.parents[3])}
    with subprocess.Popen(command, stdout=subprocess.PIPE, bufsize=0, env=environment) as program:
        try:
            expect(program, ["ready"], "the start")
            for nth in range(count):
                kind = random.choice(kinds)
                time.sleep(random.uniform(0, 0.015))
                program.send_signal(kind)
                expect(program, EFFECTS[kind], f"signal {nth}, {kind.name}")
            time.sleep(random.uniform(0, 0.015))
            program.send_signal(last)
            assert program.wait(HANG) == 3
        finally:
            program.kill()
    what = f"python {platform.python_version()}: signals to a calling program, {flavour}"
    report(what, f"{count} sent, all took effect")


def is_interrupted(call, nth):
    """Raises KeyboardInterrupt at the nth place where a signal handler can run, if any."""
    places = itertools.count()

    def interrupt(frame, event, _function):
        # Before 3.11, this hook raises outside a resumed generator's `try`, unlike a signal.
        if event == "call" and sys.version_info < (3, 11) and frame.f_lasti >= 0:
            return
        if event in ("call", "c_return") and next(places) == nth:
            raise KeyboardInterrupt

    with contextlib.suppress(KeyboardInterrupt):
        try:
            sys.setprofile(interrupt)
            call()
        finally:
            sys.setprofile(None)
        return False
    return True


def test_interrupt_before_the_hand_over_warns_of_nothing(client, recwarn):
    object_id = client.state.get_object_id("name", "Test")
    lock = client.locks.lock("job", ttl=NEVER)

    def take_turn():
        try:
            with lock:
                pass
        finally:
            # As with any context manager in Python, `__exit__` can be interrupted before it begins.
            with contextlib.suppress(RuntimeError):
                lock.release()

    calls = [
        lambda: client.state.get(object_id, "key"),
        lambda: client.state.update(object_id, "key", lambda _: b""),
        *scale([take_turn, lambda: stm.Store(client).usevar("key"), client.close], []),
    ]
    for call in calls:
        nth = 0
        while is_interrupted(call, nth):
            nth += 1
    waiting.run(lambda: task.sleep(0))
    gc.collect()
    assert [str(one.message) for one in recwarn if one.category is RuntimeWarning] == []


def test_interrupt_as_a_block_begins_frees_what_was_held(client):
    def enter(held, nth):
        """Returns whether the block has begun, if it is interrupted at the nth place."""
        has_begun = []

        def block():
            with held.pop():
                sys.setprofile(None)
                has_begun.append(True)

        # No `try` covers the first places: the call of `block`, the return from `pop`, and the
        # calls of `__enter__` and of the function that has the `try`.
        is_interrupted(block, nth + 4)
        return has_begun

    source = client.changesources.find_id("s")
    with client.hold_lease("owner", Instance.random(), NEVER) as lease:
        takes = [
            lambda _: client.locks.hold("job", ttl=NEVER, wait=HANG),
            lambda _: lease.hold_claim(source),
            lambda nth: client.hold_lease(str(nth), Instance.random(), NEVER),
        ]
        for take in takes:
            for nth in itertools.count():
                held = take(nth)
                has_begun = enter([held], nth)
                assert not held.is_live, f"place {nth}"
                client.state.object("a", "A").set("key", nth)
                if has_begun:
                    assert nth > 0
                    break
