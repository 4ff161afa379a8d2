"""A master that logs its steps: ``stepper.py FLAVOUR SOURCE NAME TTL STEP LOG_FILE``.

A step appends ``begin NAME TOKEN TIME`` and ``end NAME TOKEN TIME`` to the file, as
``holdfast-library-user master`` does. Between them, it sleeps and makes a fenced write.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import signal
import sys
import time
from functools import partial

from holdfast import Client, aio

FLAVOUR, SOURCE, NAME, TTL, STEP, LOG_FILE = sys.argv[1:]


@contextlib.contextmanager
def step(turn):
    def note(word):
        with open(LOG_FILE, "a") as file:
            file.write(f"{word} {NAME} {turn.fence.token} {time.time()}\n")

    note("begin")
    try:
        yield partial(turn.state.object(SOURCE, "Poller").update, "steps", lambda n: n + 1, 0)
    finally:
        note("end")


def blocking_work(turn):
    while not turn.is_stopping:
        with step(turn) as count:
            time.sleep(float(STEP))
            count()


async def work(sleep, turn):
    while not turn.is_stopping:
        with step(turn) as count:
            await sleep(float(STEP))
            await count()


def standby_of(client):
    return client.standby(SOURCE, NAME, ttl=float(TTL))


logging.basicConfig(level=logging.INFO, format="%(created).3f %(levelname)s %(message)s")
if FLAVOUR == "twisted":
    from twisted.internet import reactor, task

    import holdfast.twisted

    standby = standby_of(holdfast.twisted.Client())
    reactor.addSystemEventTrigger("before", "shutdown", standby.stop)
    task.react(lambda _: standby.run(partial(work, partial(task.deferLater, reactor))))
else:
    standby = standby_of(aio.Client() if FLAVOUR == "asyncio" else Client())
    signal.signal(signal.SIGTERM, lambda *_: standby.stop())
    if FLAVOUR == "asyncio":
        asyncio.run(standby.run(partial(work, asyncio.sleep)))
    else:
        standby.run(blocking_work)
