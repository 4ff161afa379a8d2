"""The client works on any build of Python, and a bug in it does not look like an outage."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

import holdfast
from holdfast import OutcomeUnknown
from tests.support.scale import HANG, NEVER
from tests.support.threads import begin

# A build has these names only if the headers of its kernel and C library had them.
OPTIONAL = {
    "socket": "TCP_(?!NODELAY)|SO_(?!ERROR|REUSEADDR|TYPE)|SOCK_(CLOEXEC|NONBLOCK)|MSG_|IPV?6?_",
    "os": "memfd|MFD_|pidfd|P_PIDFD|eventfd|timerfd|copy_file|splice|getrandom|RWF_|O_(TMP|PATH)",
    "signal": "pidfd|sigtimedwait|sigwaitinfo|SIGRT",
    "select": "epoll|EPOLL|POLLRDHUP",
    "time": "CLOCK_(BOOTTIME|TAI|MONOTONIC_RAW)",
}
PROGRAM = f"""
import re, sys
for module, pattern in {OPTIONAL}.items():
    for name in filter(re.compile(pattern).match, dir(__import__(module))):
        delattr(sys.modules[module], name)
sys.modules.pop("selectors", None)

import holdfast.aio, holdfast.persistence, holdfast.stm
with holdfast.Client(sys.argv[1], namespace=sys.argv[2], deadline={HANG}) as client:
    object_id = client.state.get_object_id("a", "A")
    with client.watch() as watch, client.locks.hold("a", ttl={NEVER}) as held:
        client.state.set(object_id, "key", b"1", fence=held.fence)
        next(watch)
"""


def test_no_optional_name_is_needed(cluster, client, object_id):
    command = [sys.executable, "-c", PROGRAM, cluster.text, client.namespace]
    subprocess.run(command, cwd=Path(holdfast.__file__).parents[1], check=True, timeout=HANG)
    assert client.state.get(object_id, "key").value == b"1"


def bug(*_):
    raise AttributeError("planted")


@pytest.mark.parametrize(
    "place",
    [
        "socket.socket.connect_ex",
        "holdfast._engine.http2.Connection._begin",
        "holdfast._engine.http2.Connection.open",
        "holdfast._engine.http2.Connection._take_in_data",
        "holdfast._engine.rpc.Incoming.take_data",
    ],
)
def test_a_bug_reaches_the_caller(cluster, namespace, place):
    with cluster.client(namespace=namespace, deadline=NEVER) as client:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(place, bug)
            for call in (
                client.state.list_objects,
                client.watch,
                lambda: client.masters.find_id("a"),
            ):
                with pytest.raises(AttributeError, match="planted"):
                    begin(call).result(HANG)
        assert client.state.list_objects() == []


def test_a_bug_after_sending_leaves_the_outcome_unknown(client, object_id):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("holdfast._engine.rpc.Incoming.take_data", bug)
        with pytest.raises(OutcomeUnknown, match="planted") as raised:
            client.state.set(object_id, "key", b"1")
    assert isinstance(raised.value.__cause__, AttributeError)
