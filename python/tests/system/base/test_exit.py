"""Interpreter shutdown, and cleanup when a client closes or a process exits."""

# guarantee: fork-and-signal-safety

from __future__ import annotations

import gc
import os
import subprocess
import sys
import textwrap
import time
from pathlib import Path

import pytest

from holdfast import Client
from holdfast._engine import loop, task
from tests.support.cluster import wait_until
from tests.support.scale import HANG, NEVER, bound

PRELUDE = """
import atexit, multiprocessing, os, sys, threading

def say(word, write=os.write):
    write(1, f"{word}\\n".encode())

atexit.register(say, "handler")
from holdfast import Client
from holdfast._engine import ending, task

def connect():
    return Client(sys.argv[1], namespace=sys.argv[2], deadline=60)

def end_saying(word, seconds=0):
    async def end(is_exit):
        say(f"{word} {is_exit}")
        await task.sleep(seconds)
    return end
"""


@pytest.fixture
def run(cluster, namespace):
    def run(program, first=""):
        text = first + PRELUDE + textwrap.dedent(program)
        environment = {**os.environ, "PYTHONPATH": str(Path(__file__).parents[3])}
        command = [sys.executable, "-Wignore::DeprecationWarning", "-c", text]
        ran = subprocess.run(
            [*command, cluster.text, namespace],
            capture_output=True,
            text=True,
            timeout=HANG,
            env=environment,
            check=False,
        )
        assert (ran.returncode, ran.stderr) == (0, "")
        return ran.stdout.splitlines()

    return run


# The interpreter has stopped the package's thread when it frees these.
def test_generator_and_del_make_their_last_calls(run, client):
    said = run("""
        ending.loop._REST_SECONDS = 60

        def values():
            with connect() as client:
                id_ = client.state.get_object_id("last", "Test")
                try:
                    yield
                finally:
                    client.state.add(id_, "calls")

        class Owner:
            def __init__(self):
                self.client = connect()
                self.id = self.client.state.get_object_id("last", "Test")

            def __del__(self):
                self.client.state.add(self.id, "calls")
                self.client.close()

        unfinished, owner = values(), Owner()
        next(unfinished)
    """)
    assert said == ["handler"]
    assert client.state.get(client.state.get_object_id("last", "Test"), "calls").value == b"2"


def test_exit_ends_after_threads_and_handlers_and_only_in_its_process(run):
    began = time.monotonic()
    said = run(f"""
        client = connect()
        client.engine.at_close(end_saying("parent", {NEVER}))
        client.engine.at_close(end_saying("forgotten"))()
        if os.fork() == 0:
            atexit.unregister(say)
            client.close()
            client.engine.at_close(end_saying("child"))
            sys.exit()
        os.wait()
        worker = multiprocessing.get_context("fork").Process(
            target=lambda: client.engine.at_close(end_saying("worker"))
        )
        worker.start()
        worker.join()
        threading.Thread(target=lambda: (threading.main_thread().join(), say("thread"))).start()
    """)
    assert said == ["child True", "worker True", "thread", "handler", "parent True"]
    assert time.monotonic() - began < bound(5)


def test_close_ends_once_what_belongs_to_it_and_waits_until_its_deadline():
    client, other, ended = Client(), Client(), []

    def add(owner, namespace, seconds):
        async def end(is_exit):
            await task.sleep(seconds)
            ended.append((namespace, is_exit))

        return owner.engine.at_close(end, namespace)

    add(client, "a", 0.01)
    add(client, "b", 0.01)
    forget = add(other, "a", 0)
    client.engine.close(namespace="b").result(HANG)
    assert ended == [("b", False)]
    client.close()
    add(client, "away", NEVER)
    client.engine.close(deadline=0.01).result(HANG)
    assert ended == [("b", False), ("a", False)]
    forget()


def test_close_in_del_on_the_thread_of_the_package_goes_on(cluster, namespace):
    class Owner:
        def __del__(self):
            self.client.close()

    client = cluster.client(namespace=namespace)
    client.state.get_object_id("name", "Test")
    owners = [Owner()]
    owners[0].client = client
    loop.here().call_soon(lambda: (owners.clear(), gc.collect()))
    wait_until(lambda: client.engine.runtime.sessions._current is None, "the session has ended")
    assert client.state.find_object_id("name", "Test")


# The collector runs on the thread that allocates, and h2 allocates with the connection's lock held.
def test_watch_that_is_collected_in_the_middle_of_a_frame_stops_nothing(run):
    said = run(f"""
        import faulthandler, gc
        from holdfast._engine.h2_client import H2Client

        def changes(client):
            with client.watch() as watch:
                yield
                yield from watch

        faulthandler.dump_traceback_later({HANG / 2}, exit=True)
        client, receive = connect(), H2Client.receive_data
        gc.disable()
        cycle = [changes(client)]
        cycle.append(cycle)
        next(cycle[0])
        del cycle

        def collect_and_receive(h2, data):
            H2Client.receive_data = receive
            gc.collect()
            return receive(h2, data)

        H2Client.receive_data = collect_and_receive
        say(client.state.find_object_id("name", "Test"))
    """)
    assert said == ["None", "handler"]


# The exit has freed them by then.
def test_release_in_del_is_silent(run):
    said = run("""
        from holdfast.instance import Instance

        class Owner:
            def __init__(self, client):
                lock = client.locks.lock("acquired", ttl=600)
                lock.acquire()
                lease = client.hold_lease("one", Instance.random(), 600)
                self.ends = [lock.release, lease.close, client.locks.hold("held", ttl=600).release]

            def __del__(self, say=say):
                for end in self.ends:
                    end()
                say("ended")

        ending.loop._REST_SECONDS = 60
        owner = Owner(connect())
    """)
    assert said == ["handler", "ended"]


def test_signal_handler_makes_a_call_while_its_thread_writes_a_debug_log(run):
    said = run(f"""
        import faulthandler, logging, signal

        class Interrupted(logging.Handler):
            def emit(self, record):
                if record.name == "root":
                    signal.raise_signal(signal.SIGUSR1)

        client = connect()
        client.state.get_object_id("name", "Test")
        faulthandler.dump_traceback_later({HANG / 2}, exit=True)
        signal.signal(signal.SIGUSR1, lambda *_: (client.close(), say("closed")))
        # Only where a call fails does the package itself log, and so wait for the handler's lock.
        logging.getLogger("holdfast").disabled = True
        logging.basicConfig(level=logging.DEBUG, handlers=[Interrupted()])
        logging.debug("at work")
    """)
    assert said == ["closed", "handler"]
