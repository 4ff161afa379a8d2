"""JSON values pass unchanged between Rust, Python, the command and Buildbot's connector."""

from __future__ import annotations

import json
import random
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from holdfast.buildbot.connectors import StateConnector
from tests.quick.buildbot.connectors.databases import Reactor, master, template  # noqa: F401
from tests.support.checkout import library_user
from tests.support.cluster import run_holdfast
from tests.support.scale import HANG

_RANDOM = random.Random(0)
VALUES = {
    "null": None,
    "false": False,
    "empty": ["", [], {}, 0],
    "integers": [-1, 2**53 + 1, -(2**63), 2**64 - 1],
    "floats": [1.0, -0.0, 0.1, 1e22, 1e-7, 5e-324, 1.7976931348623157e308],
    "timestamps": [1.8e9 + _RANDOM.random() * 1e6 for _ in range(1000)],
    "text": 'Grüße, 世界 🚀 "\\/\n\t\x00\x1b\x7f\u2028\u202e',
    "text like JSON": "null",
    "nested ü": {"z": [{"a": None}], "": {"ü": [True, 1, 1.0, "1"]}},
}


def exactly(values):
    """Unlike ``==``, this tells 1 from 1.0 and True, and 0.0 from -0.0."""
    return {key: json.dumps(value, sort_keys=True) for key, value in values.items()}


@pytest.fixture
def environment(cluster, namespace):
    return {
        **cluster.environment,
        "HOLDFAST_ENDPOINTS": cluster.text,
        "HOLDFAST_NAMESPACE": namespace,
    }


def test_each_reads_what_each_has_written(client, environment, master):  # noqa: F811
    connector = StateConnector(master.db.state, client)

    def buildbot(method, name, *arguments):
        return Reactor.wait(method, Reactor.wait(connector.getObjectId, name, "C"), *arguments)

    def command(verb, name, *arguments):
        return run_holdfast(environment, "state", verb, f"C/{name}", *arguments)

    def copy_in_rust(name, to):
        copy = [library_user(), "copy", "C", name, to, *VALUES]
        subprocess.run(copy, env=environment, check=True, timeout=HANG)

    def stored(name):
        items = client.state.list_state(client.state.find_object_id(name, "C"))
        return {item.name: item.value for item in items}

    for key, value in VALUES.items():
        client.state.object("python", "C").set(key, value)
        buildbot(connector.setState, "buildbot", key, value)
        command("set", "command", key, json.dumps(value, ensure_ascii=False))
    copy_in_rust("python", "rust")
    assert stored("python") == stored("buildbot")

    readers = {
        "python": lambda name, key: client.state.object(name, "C").get(key),
        "buildbot": lambda name, key: buildbot(connector.getState, name, key),
        "command": lambda name, key: json.loads(command("get", name, key)),
        "rust": lambda name, key: client.state.object(f"copy of {name}", "C").get(key),
    }
    for writer in readers:
        copy_in_rust(writer, f"copy of {writer}")
        for reader, read in readers.items():
            found = {key: read(writer, key) for key in VALUES}
            assert exactly(found) == exactly(VALUES), f"from {writer} to {reader}"


# guarantee: create-once
def test_twelve_racing_creators_get_one_value(cluster, namespace, environment):
    """All twelve have seen that there is no object, before any of them writes."""
    start = threading.Barrier(12, timeout=HANG)

    def in_python(value):
        def create():
            start.wait()
            return value

        with cluster.client(namespace=namespace) as own:
            return own.state.object("race", "C").atomic_create("key", create)

    def in_rust(value):
        create = [library_user(), "create", "C", "race", "key", json.dumps(value)]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with subprocess.Popen(create, env=environment, **pipes) as process:
            assert process.stdout.readline() == b"ready\n"
            start.wait()
            return json.loads(process.communicate(b"\n", HANG)[0])

    offers = [{"creator": nth} for nth in range(12)]
    with ThreadPoolExecutor(12) as pool:
        racing = [pool.submit(*call) for call in zip([in_python, in_rust] * 6, offers)]
    values = [one.result() for one in racing]
    assert values[0] in offers
    assert values == [values[0]] * 12
