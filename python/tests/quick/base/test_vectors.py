"""The scripts of proto/vectors/outcomes.json, which the Rust client runs, too."""

# guarantee: exactly-once, three-outcomes

from __future__ import annotations

import base64
import contextlib
import json
import pathlib
import socket
import socketserver
import struct
import threading
import time

import pytest
from h2.events import DataReceived, RequestReceived

from holdfast import Client, NotApplied, OutcomeUnknown, Refused, Unavailable
from holdfast._engine import rpc
from holdfast._wire import calls
from tests.support.patience import hurried
from tests.support.peer import Peer
from tests.support.scale import HANG, expiring
from tests.support.status import encoded_status

VECTORS = json.loads(
    (pathlib.Path(__file__).parents[4] / "proto/vectors/outcomes.json").read_text()
)
CLUSTER = "0192f0c1-2c5e-7000-8000-000000000001"
ANSWERS = {
    calls.OPEN_SESSION: {"session_id": 100, "idle_ms": 600_000},
    calls.CLOSE_SESSION: {},
    calls.STATUS: {},
    calls.SET_STATE: {"written": True},
    calls.GET_STATE: {},
}
OUTCOMES = {NotApplied: "not applied", OutcomeUnknown: "unknown", Unavailable: "unavailable"}


class Connection(socketserver.BaseRequestHandler):
    """A connection to a node that gives each attempt of a call its scripted result."""

    def handle(self):
        self.request.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.peer, opened = Peer(self.request), {}
        with contextlib.suppress(ConnectionError):
            while data := self.request.recv(1 << 16):
                for event in self.peer.h2.receive_data(data):
                    if isinstance(event, RequestReceived):
                        opened[event.stream_id] = dict(event.headers)[":path"]
                    elif isinstance(event, DataReceived) and event.stream_id in opened:
                        self.take(event.stream_id, opened.pop(event.stream_id), event.data[5:])
                self.peer.flush()

    def take(self, stream, path, message):
        call = next((call for call in ANSWERS if call.path == path), None)
        fates, seen, fate = self.server.fates, self.server.seen, "answer"
        if call in (calls.SET_STATE, calls.GET_STATE):
            fate = fates[min(len(seen), len(fates) - 1)]
            seen.append(call.request.FromString(message))
            time.sleep(self.server.holds_for)
        if call is None:
            self.fail(stream, rpc.UNIMPLEMENTED)
        elif fate == "answer":
            header = {"cluster_id": CLUSTER, "node_id": 1}
            answer = call.response(header=header, **ANSWERS[call]).SerializeToString()
            self.peer.answer(stream, struct.pack(">BI", 0, len(answer)) + answer)
        elif fate == "cut":
            raise ConnectionAbortedError
        elif fate != "silence":
            self.fail(stream, **VECTORS["statuses"][fate])

    def fail(self, stream, code, reason=None, metadata=None):
        headers = [(":status", "200"), ("grpc-status", str(code))]
        if reason:
            details = encoded_status(code, reason, "holdfast", {"cluster_id": CLUSTER, **metadata})
            headers.append(("grpc-status-details-bin", base64.b64encode(details)))
        self.peer.h2.send_headers(stream, headers, end_stream=True)


@pytest.fixture
def node(script):
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Connection) as node:
        node.fates, node.seen, node.holds_for = script["fates"], [], 0.0
        threading.Thread(target=node.serve_forever, args=(0.01,), daemon=True).start()
        yield node
        node.shutdown()


@pytest.mark.parametrize("script", VECTORS["scripts"], ids=lambda script: script["name"])
@pytest.mark.usefixtures("early_last_copy")
def test_script_ends_in_its_outcome(script, node, request):
    if "silence" not in script["fates"]:
        request.getfixturevalue("no_copies")
    copies, is_write = script["copies"], script["call"] == "write"
    deadline = HANG if copies else expiring(0.5)
    with Client(f"127.0.0.1:{node.server_address[1]}", deadline=deadline) as client:
        try:
            client.state.set(1, "key", b"value") if is_write else client.state.get(1, "key")
            reported = "answered"
        except Refused as refused:
            reported = refused.reason
        except tuple(OUTCOMES) as error:
            reported = OUTCOMES[type(error)]
    assert reported == script["outcome"]
    assert len(node.seen) == copies if copies else len(node.seen) >= len(script["fates"])
    for nth, copy in enumerate(node.seen if is_write else []):
        assert (copy.context.session_id, copy.context.seq, copy.context.resent) == (100, 1, nth > 0)


# The refusal of an attempt sent just before the deadline would arrive too late.
@pytest.mark.parametrize("script", [{"fates": ["answer", "no leader"]}], ids=["held"])
def test_late_no_is_not_followed_by_another_copy(node):
    with Client(f"127.0.0.1:{node.server_address[1]}") as client:
        client.state.set(1, "key", b"opens the session")
        node.holds_for = expiring(1.5) - 0.09
        with hurried(expiring(1.5), client), pytest.raises((NotApplied, OutcomeUnknown)):
            client.state.set(1, "key", b"value")
    assert len(node.seen) == 2
