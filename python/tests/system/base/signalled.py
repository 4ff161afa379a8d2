"""A program that makes calls continuously, and reports the effect of each signal.

Usage: ``python signalled.py FLAVOUR ENDPOINTS NAMESPACE``.
"""

from __future__ import annotations

import asyncio
import gc
import itertools
import os
import signal
import sys

from holdfast import Client, aio, stm
from holdfast.persistence import Object, make_store

flavour, endpoints, namespace = sys.argv[1:]
SLOW = 60.0
client = Client(endpoints, namespace=namespace, deadline=SLOW)
variables = stm.Store(client, budget=SLOW)
objects = make_store(f"holdfast://{endpoints}/{namespace}")
object_id = client.state.get_object_id("signalled", "Test")
numbers = itertools.count()


def say(word):
    os.write(1, f"{word}\n".encode())


def write_and_read():
    value = b"%d" % next(numbers)
    assert client.state.set(object_id, value.decode(), value).written
    assert client.state.get(object_id, value.decode()).value == value


def update():
    client.state.update(object_id, "updated", lambda _: b"%d" % next(numbers))


def transact():
    variables.transact(lambda run: run.put("n", run.get("n", 0) + 1))


def save():
    objects.save(Object("Saved"))


def hold():
    with client.locks.hold(f"lock {next(numbers)}", ttl=SLOW) as lock:
        assert all(lock.is_live for _ in range(100))


def watch():
    with client.watch() as changes:
        write_and_read()
        changes.next()


def connect():
    with Client(endpoints, namespace=namespace, deadline=SLOW) as other:
        other.state.get(object_id, "updated")


CALLS = [write_and_read, update, transact, save, hold, watch, connect]
calls = itertools.cycle(CALLS)
# Handlers avoid transactions, which would wait a second for the interrupted one.
calls_in_handler = itertools.cycle([write_and_read, save, hold])


def call_in_handler(*_):
    next(calls_in_handler)()
    say("called")


def call_blocking():
    say("ready")
    while True:
        next(calls)()


async def keep_adding(client_class):
    state = client_class(endpoints, namespace=namespace, deadline=SLOW).state
    say("ready")
    while True:
        await state.add(object_id, "added")


def call_with_asyncio():
    # Python ignores a handler's exception inside a finalizer, such as the previous loop's.
    gc.collect()
    # `asyncio.run` would turn Ctrl-C into a cancellation.
    asyncio.new_event_loop().run_until_complete(keep_adding(aio.Client))


def call_with_twisted():
    from twisted.internet import defer, reactor

    from holdfast import twisted

    # Twisted's own handlers of SIGINT and SIGTERM stop the reactor.
    reactor.callWhenRunning(lambda: defer.ensureDeferred(keep_adding(twisted.Client)))
    reactor.run()
    sys.exit(3)


signal.signal(signal.SIGINT, signal.default_int_handler)
signal.signal(signal.SIGTERM, lambda *_: sys.exit(2))
signal.signal(signal.SIGHUP, lambda *_: sys.exit(3))
signal.signal(signal.SIGUSR1, call_in_handler)
work = {"blocking": call_blocking, "aio": call_with_asyncio, "twisted": call_with_twisted}[flavour]
while True:
    try:
        work()
    except KeyboardInterrupt:
        say("interrupted")
    except SystemExit as leaving:
        if leaving.code == 3:
            raise
        say("exiting")
    write_and_read()
