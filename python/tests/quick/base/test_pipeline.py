"""Small calls share one stream per connection, and no call is lost if that stream fails."""

from __future__ import annotations

import struct
import threading

import pytest
from h2.events import DataReceived, RequestReceived, StreamEnded

from holdfast._engine import loop, rpc, task, waiting
from holdfast._engine.endpoint import Link
from holdfast._wire import calls
from holdfast._wire.pipeline_pb2 import ExchangeRequest, ExchangeResponse, PipedAnswer
from holdfast._wire.state_pb2 import GetStateRequest
from tests.support.cluster import wait_until
from tests.support.proxy import Flow
from tests.support.scale import HANG, NEVER

CALLS = 300  # more than fit in one stream


@pytest.fixture
def held(hidden_cluster, namespace, monkeypatch, request):
    """In-flight reads that are held before the first node, and that node's pipeline."""
    # The reads stay held: no attempt is sent to another node, and the connection stays open.
    request.getfixturevalue("no_copies")
    monkeypatch.setattr("holdfast._engine.http2.PROBE_TIMEOUT_SECONDS", NEVER)
    with hidden_cluster.client(namespace=namespace) as client:
        object_id = client.state.get_object_id("a", "A")
        client.state.set(object_id, "key", b"1")
        pool = client.engine.runtime.pool
        endpoint = next(e for e in pool.in_order() if e.link)
        link = endpoint.link
        # The order can change by itself, for example when a node is no longer avoided.
        monkeypatch.setattr(pool, "best", lambda: endpoint)
        monkeypatch.setattr(pool, "in_order", lambda: [endpoint])
        proxy = hidden_cluster.proxies[hidden_cluster.endpoints.index(link.authority)]
        proxy.up = Flow.HOLD
        asked = GetStateRequest(namespace=namespace, object_id=object_id, name="key")
        reads = [client.engine.read(calls.GET_STATE, asked, deadline=HANG) for _ in range(CALLS)]
        waiting.run(lambda: task.sleep(0))  # Calls start in order.
        yield link.pipeline, reads, proxy
        proxy.up = Flow.PASS


def test_more_calls_than_a_stream_takes_are_all_answered(held):
    pipeline, reads, proxy = held
    assert len(pipeline._exchange.owed) == 256
    proxy.up = Flow.PASS
    assert {read.result(HANG).value for read in reads} == {b"1"}
    assert pipeline._exchange.owed == {}


def test_calls_given_up_are_not_waited_for(held):
    pipeline, reads, proxy = held
    for read in reads[1:]:
        assert read.cancel()
    proxy.up = Flow.PASS
    assert reads[0].result(HANG).value == b"1"
    wait_until(lambda: not pipeline._exchange.owed, "all have had their answers")


def test_stream_that_ends_is_opened_anew(held):
    pipeline, reads, proxy = held
    before = pipeline._exchange
    before.on_end(None)  # as a node does when it shuts down cleanly
    proxy.up = Flow.PASS
    assert {read.result(HANG).value for read in reads} == {b"1"}
    answered = pipeline.call("/holdfast.v1.Cluster/KeepSession", HANG, b"")
    with pytest.raises(rpc.Status):
        answered.result(HANG)
    assert pipeline._exchange is not before


def test_long_requests_go_by_themselves(held):
    pipeline, _, _ = held
    assert pipeline.call("/holdfast.v1.State/SetState", 1.0, b"x" * (64 * 1024 + 1)) is None


# The first call has nothing to wait for. Batching would only delay it by one loop iteration.
def test_call_goes_at_once_by_itself_and_together_with_those_beside_it(pair):
    pipeline = Link(loop.here(), pair.connection, "n1:7480").pipeline
    stands_still, goes_on = threading.Event(), threading.Event()
    loop.here().call_soon(lambda: stands_still.set() or goes_on.wait(HANG))
    try:
        assert stands_still.wait(HANG)
        pipeline.call("/alone", 9.0, b"")
        pair.peer.await_event(DataReceived)
        for _ in range(3):
            pipeline.call("/beside", 9.0, b"")
    finally:
        goes_on.set()
    pair.peer.await_event(DataReceived, 2)
    paths = [[call.method for call in message.calls] for message in _messages(pair.peer)]
    assert paths == [["/alone"], ["/beside"] * 3]


# A node checks the cluster id when a stream opens, so all calls on it must be for that cluster.
def test_calls_for_another_cluster_have_a_stream_of_their_own(pair):
    pipeline = Link(loop.here(), pair.connection, "n1:7480").pipeline
    answers = [pipeline.call("/call", 9.0, b"", cluster) for cluster in ("", "a", "a", "b")]
    pair.peer.await_event(RequestReceived, 3)
    opened = [event for event in pair.peer.seen if isinstance(event, RequestReceived)]
    names = [dict(event.headers).get("holdfast-cluster") for event in opened]
    assert names == [None, "a", "b"]
    # Calls on the earlier streams are still answered.
    pair.peer.await_event(StreamEnded, 2)
    for event in opened:
        pair.peer.h2.send_headers(event.stream_id, [(":status", "200")])
        for nth in range(1, 3):
            answer = PipedAnswer(id=nth, message=b"%d" % event.stream_id)
            data = rpc.enveloped(ExchangeResponse(answers=[answer]).SerializeToString())
            pair.peer.h2.send_data(event.stream_id, data)
    pair.peer.flush()
    streams = [event.stream_id for event in opened]
    expected = [streams[0], streams[1], streams[1], streams[2]]
    assert [int(answer.result(HANG)) for answer in answers] == expected


def _messages(peer):
    """Returns the messages that the peer has received on call streams."""
    data = b"".join(event.data for event in peer.seen if isinstance(event, DataReceived))
    messages = []
    while data:
        end = 5 + struct.unpack_from(">xI", data)[0]
        messages.append(ExchangeRequest.FromString(data[5:end]))
        data = data[end:]
    return messages
