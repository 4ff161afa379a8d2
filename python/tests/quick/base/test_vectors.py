"""The scripts of proto/vectors/outcomes.json, which the Rust client runs, too."""

# guarantee: exactly-once, three-outcomes

from __future__ import annotations

import contextlib
import json
import pathlib
import socket
import socketserver
import threading
import time

import pytest
from h2.events import DataReceived, RequestReceived

from holdfast import Client, NotApplied, OutcomeUnknown, Refused, Unavailable
from holdfast._engine import attempts, clock, hedge, rpc
from holdfast._wire import calls
from holdfast._wire.pipeline_pb2 import ExchangeRequest, ExchangeResponse, PipedAnswer
from tests.support.cluster import wait_until
from tests.support.internals import change
from tests.support.patience import hurried
from tests.support.peer import Peer
from tests.support.scale import HANG, NEVER, expiring
from tests.support.status import encoded_status

VECTORS = json.loads(
    (pathlib.Path(__file__).parents[4] / "proto/vectors/outcomes.json").read_text()
)
CLUSTER = "0192f0c1-2c5e-7000-8000-000000000001"
PIPELINE = "/holdfast.v1.Pipeline/Exchange"
SESSION = 1 << 40
"""The lowest id that a client accepts."""
ANSWERS = {
    calls.OPEN_SESSION: {"idle_ms": 600_000},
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
        self.peer, streams = Peer(self.request), {}
        with contextlib.suppress(ConnectionError):
            while data := self.request.recv(1 << 16):
                for event in self.peer.h2.receive_data(data):
                    if isinstance(event, RequestReceived):
                        streams[event.stream_id] = dict(event.headers)[":path"], rpc.Incoming()
                        if streams[event.stream_id][0] == PIPELINE:
                            self.peer.h2.send_headers(event.stream_id, [(":status", "200")])
                    elif isinstance(event, DataReceived):
                        path, incoming = streams[event.stream_id]
                        for message in incoming.take_data(event.data):
                            take = self.take_piped if path == PIPELINE else self.take_single
                            take(event.stream_id, path, message)
                self.peer.flush()

    def take_piped(self, stream, _path, message):
        for call in ExchangeRequest.FromString(message).calls:
            if (answer := self.answer(call.method, call.message)) is not None:
                answer.id = call.id
                answers = ExchangeResponse(answers=[answer]).SerializeToString()
                self.peer.h2.send_data(stream, rpc.enveloped(answers))

    def take_single(self, stream, path, message):
        answer = self.answer(path, message)
        if answer.code == rpc.OK:
            self.peer.answer(stream, rpc.enveloped(answer.message))
        else:
            headers = [(":status", "200"), ("grpc-status", str(answer.code))]
            self.peer.h2.send_headers(stream, headers, end_stream=True)

    def answer(self, path, message):
        """Returns None for silence."""
        call = next((call for call in ANSWERS if call.path == path), None)
        if call is None:
            return failure(rpc.UNIMPLEMENTED)
        fates, seen, fate = self.server.fates, self.server.seen, "answer"
        if call in (calls.SET_STATE, calls.GET_STATE):
            fate = fates[min(len(seen), len(fates) - 1)]
            seen.append(call.request.FromString(message))
            time.sleep(self.server.holds_for)
            self.server.may_answer.wait(HANG)
        if fate == "cut":
            raise ConnectionAbortedError
        if fate != "answer":
            return None if fate == "silence" else failure(**VECTORS["statuses"][fate])
        response = call.response(header={"cluster_id": CLUSTER, "node_id": 1}, **ANSWERS[call])
        if call == calls.OPEN_SESSION:
            response.session_id = self.server.session
        return PipedAnswer(message=response.SerializeToString())


def failure(code, reason=None, metadata=None):
    if reason is None:
        return PipedAnswer(code=code)
    details = encoded_status(code, reason, "holdfast", {"cluster_id": CLUSTER, **metadata})
    return PipedAnswer(code=code, details=details)


@pytest.fixture
def node(script):
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Connection) as node:
        node.fates, node.seen, node.holds_for = script["fates"], [], 0.0
        node.session, node.may_answer = SESSION, threading.Event()
        node.may_answer.set()
        threading.Thread(target=node.serve_forever, args=(0.01,), daemon=True).start()
        yield node
        node.shutdown()


@pytest.fixture
def direct(monkeypatch):
    """The names of the reads and writes of values whose first attempt was sent directly."""
    plain_response, names = attempts._plain_response, []

    def noting(pool, plan, *rest):
        if plan.call in (calls.SET_STATE, calls.GET_STATE):
            names.append(plan.name)
        return plain_response(pool, plan, *rest)

    monkeypatch.setattr(attempts, "_plain_response", noting)
    return names


@pytest.mark.parametrize("script", VECTORS["scripts"], ids=lambda script: script["name"])
@pytest.mark.parametrize("is_direct", [True, False], ids=["direct", "not direct"])
@pytest.mark.usefixtures("early_last_copy")
def test_script_ends_in_its_outcome(script, is_direct, direct, node, request, monkeypatch):
    if "silence" not in script["fates"]:
        request.getfixturevalue("no_copies")
    copies, is_write = script["copies"], script["call"] == "write"
    deadline = HANG if copies else expiring(0.5)
    with Client(f"127.0.0.1:{node.server_address[1]}", deadline=deadline) as client:
        if is_direct:
            # This opens the connection.
            client.engine.read(calls.STATUS, calls.STATUS.request(), deadline=HANG).result(HANG)
        else:
            monkeypatch.setattr(client.engine.runtime.pool, "first", lambda: None)
        try:
            client.state.set(1, "key", b"value") if is_write else client.state.get(1, "key")
            reported = "answered"
        except Refused as refused:
            reported = refused.reason
        except tuple(OUTCOMES) as error:
            reported = OUTCOMES[type(error)]
    assert reported == script["outcome"]
    assert len(direct) == is_direct
    assert len(node.seen) == copies if copies else len(node.seen) >= len(script["fates"])
    for nth, copy in enumerate(node.seen if is_write else []):
        context = copy.context
        assert (context.session_id, context.seq, context.resent) == (SESSION, 1, nth > 0)


@pytest.mark.parametrize("script", [{"fates": ["answer"]}], ids=["answered"])
@pytest.mark.usefixtures("no_copies")
def test_answered_call_prepares_no_retry(node, direct, monkeypatch):
    monkeypatch.setattr(attempts, "TICK", NEVER)
    with Client(f"127.0.0.1:{node.server_address[1]}", deadline=NEVER) as client:
        client.state.set(1, "key", b"opens the session")
        with monkeypatch.context() as patch:
            patch.delattr(attempts, "_Attempts")
            assert client.state.set(1, "key", b"value").written
            assert client.state.get(1, "key") is None
    assert direct == ["State.SetState", "State.SetState", "State.GetState"]


@pytest.mark.parametrize("script", [{"fates": ["answer"]}], ids=["late"])
@pytest.mark.usefixtures("no_probes")
def test_late_direct_attempt_stays_in_flight_and_is_timed_from_its_start(node, direct, monkeypatch):
    note_sent, adopted = hedge.Hedge.note_sent, []

    def noting(self, endpoint, at):
        adopted.append(clock.monotonic() - at)
        note_sent(self, endpoint, at)

    with Client(f"127.0.0.1:{node.server_address[1]}", deadline=HANG) as client:
        client.state.set(1, "key", b"opens the session")
        monkeypatch.setattr(hedge.Hedge, "note_sent", noting)
        change(monkeypatch, "early attempt", 0.05)
        node.may_answer.clear()
        writing = client.engine.write(calls.SET_STATE, calls.SET_STATE.request())
        wait_until(lambda: len(direct) == 2 and len(node.seen) == 2, "the attempt is late")
        node.may_answer.set()
        assert writing.result(HANG).written
    assert max(adopted) >= 0.05
    assert [copy.context.resent for copy in node.seen] == [False, False]


# The refusal of an attempt sent just before the deadline would arrive too late.
@pytest.mark.parametrize("script", [{"fates": ["answer", "no leader"]}], ids=["held"])
def test_late_no_is_not_followed_by_another_copy(node, monkeypatch):
    monkeypatch.setattr("holdfast._engine.http2.PROBE_TIMEOUT_SECONDS", NEVER)
    with Client(f"127.0.0.1:{node.server_address[1]}") as client:
        client.state.set(1, "key", b"opens the session")
        node.holds_for = expiring(1.5) - 0.09
        with hurried(expiring(1.5), client), pytest.raises((NotApplied, OutcomeUnknown)):
            client.state.set(1, "key", b"value")
    assert len(node.seen) == 2


@pytest.mark.parametrize("script", [{"fates": ["answer"]}], ids=["old"])
def test_node_that_may_ignore_fences_gets_no_write_until_it_is_upgraded(node):
    node.session = SESSION - 1
    with Client(f"127.0.0.1:{node.server_address[1]}") as client:
        with pytest.raises(Refused, match=r"^this node is too old; upgrade the nodes first$") as no:
            client.state.set(1, "key", b"value")
        assert (no.value.reason, node.seen) == ("OLD_RELEASE", [])
        node.session = SESSION
        assert client.state.set(1, "key", b"value")
