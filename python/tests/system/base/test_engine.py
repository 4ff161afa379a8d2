"""Calls reach one definite outcome, whatever happens to nodes and connections."""

# guarantee: exactly-once, three-outcomes

from __future__ import annotations

import contextlib
import copy
import gc
import os
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import CancelledError, ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from holdfast import BadRequest, Client, NotApplied, OutcomeUnknown, SessionExpired, Unavailable
from holdfast._engine import cluster_id, hedge, rpc, task
from holdfast._engine.hedge import Kind
from holdfast._engine.session import UNDECIDED_MAX, Session
from holdfast._wire import calls, state_pb2
from holdfast._wire.cluster_pb2 import CloseSessionRequest
from holdfast._wire.state_pb2 import SetStateResponse
from tests.support.cluster import wait_until, wait_until_disconnected
from tests.support.fork import in_child
from tests.support.proxy import Flow
from tests.support.scale import (
    HANG,
    NEVER,
    bound,
    expiring,
    lasting,
    report,
    scale,
    summary,
)
from tests.support.threads import repeating


def _set(client, object_id, name, value):
    return state_pb2.SetStateRequest(
        namespace=client.namespace, object_id=object_id, name=name, value=value
    )


def _write(client, object_id, name, value, **options):
    """Starts a write; returns its future."""
    return client.engine.write(calls.SET_STATE, _set(client, object_id, name, value), **options)


def _note_contexts(client):
    """Returns a list that collects the context of each attempt of the client's writes."""
    session, contexts = client.engine.runtime.sessions._current, []

    def stamp(context, seq, *, is_resent):
        Session.stamp(session, context, seq, is_resent=is_resent)
        contexts.append(copy.copy(context))

    session.stamp = stamp
    return contexts


def _connect_to_all(client):
    """Connects first, so that the proxies hold call attempts instead of handshakes."""

    def all_answer():
        with contextlib.suppress(Unavailable):
            return [client.cluster.status(endpoint) for endpoint in client.engine.endpoints]

    wait_until(all_answer, "all nodes answer")


def _has_call(client, proxy):
    """Whether a call through this proxy awaits its response. Held bytes may be just a probe."""
    link = client.engine.runtime.pool.at(proxy.address).link
    return link and link.pipeline._exchange and link.pipeline._exchange.owed


@pytest.fixture
def behind(hidden_cluster, namespace):
    """A client behind proxies, and an object."""
    with hidden_cluster.client(namespace=namespace) as client:
        yield client, client.state.get_object_id("a", "A")
        hidden_cluster.mend()


def test_cluster_and_namespace_come_from_the_environment(monkeypatch):
    for name in ("HOLDFAST_ENDPOINTS", "HOLDFAST_NAMESPACE"):
        monkeypatch.delenv(name, raising=False)
    client = Client()
    assert (client.engine.endpoints, client.namespace) == (("127.0.0.1:7480",), "default")
    monkeypatch.setenv("HOLDFAST_ENDPOINTS", "a:1, b:2,")
    monkeypatch.setenv("HOLDFAST_NAMESPACE", "site")
    client = Client()
    assert (client.engine.endpoints, client.namespace) == (("a:1", "b:2"), "site")
    client = Client(["c:3"], namespace="other")
    assert (client.engine.endpoints, client.namespace) == (("c:3",), "other")
    assert client.in_namespace("third").engine is client.engine


# guarantee: fork-and-signal-safety
def test_nothing_connects_before_the_first_call():
    threads = set(threading.enumerate())
    with Client("127.0.0.1:1") as client:
        assert client.state is not None
        assert set(threading.enumerate()) <= threads
        assert client.engine._runtimes == {}


# guarantee: three-outcomes, checked-input
@pytest.mark.parametrize("address", ["nonsense", "host:port", "a/b:1", ":1", "h:0", "1::2:3"])
def test_bad_address_is_named_by_the_first_call(address):
    client = Client(address)
    with pytest.raises(Unavailable, match="not of the form host:port"):
        client.state.get(1, "key")
    with pytest.raises(NotApplied) as refused:
        client.state.set(1, "key", b"1")
    assert refused.value.attempts[0].endpoint == address
    assert not refused.value.has_answer


# guarantee: three-outcomes
def test_unreachable_cluster_definitely_applied_nothing():
    client = Client(["127.0.0.1:1", "127.0.0.1:2"], deadline=expiring(0.3))
    began = time.monotonic()
    with pytest.raises(NotApplied, match="Connection refused") as refused:
        client.state.set(1, "key", b"1")
    assert expiring(0.3) - 0.05 < time.monotonic() - began < bound(2)
    assert [attempt.endpoint for attempt in refused.value.attempts] == [
        "127.0.0.1:1",
        "127.0.0.1:2",
    ]


# An endpoint's error from before it fell silent may be the cause, so it is kept.
# guarantee: three-outcomes
def test_silence_does_not_hide_what_happened_before(monkeypatch):
    monkeypatch.setattr("holdfast._engine.http2.PROBE_TIMEOUT_SECONDS", NEVER)
    with socket.create_server(("127.0.0.1", 0)) as node, ThreadPoolExecutor() as pool:
        client = Client(f"127.0.0.1:{node.getsockname()[1]}", deadline=expiring(1))
        reading = pool.submit(client.state.get, 1, "key")
        node.accept()[0].close()
        with pytest.raises(Unavailable, match=r"no answer; before that: \w+"):
            reading.result()


# A write without an answer has an unknown outcome.
# guarantee: three-outcomes
def test_lost_replies_are_an_unknown_outcome(behind, hidden_cluster):
    client, object_id = behind
    hidden_cluster.proxies.flow(down=Flow.DROP)
    with pytest.raises(OutcomeUnknown) as unknown:
        _write(client, object_id, "key", b"1", deadline=1.0).result()
    assert "no answer" in str(unknown.value)
    with hidden_cluster.direct_client(namespace=client.namespace) as direct:
        wait_until(lambda: direct.state.get(object_id, "key"), "it was applied")
    hidden_cluster.proxies.flow(down=Flow.PASS)
    hidden_cluster.proxies.cut()
    assert client.state.get(object_id, "key").value == b"1"


# So does a write sent before the connection broke, even though no node is reachable.
# guarantee: three-outcomes
def test_broken_connections_are_an_unknown_outcome(behind, hidden_cluster):
    client, object_id = behind
    hidden_cluster.proxies.flow(down=Flow.DROP)
    carried = sum(proxy.bytes_up for proxy in hidden_cluster.proxies)
    writing = _write(client, object_id, "key", b"1", deadline=expiring(1.5))
    wait_until(lambda: sum(p.bytes_up for p in hidden_cluster.proxies) > carried, "it was sent")
    hidden_cluster.proxies.refuse()
    with pytest.raises(OutcomeUnknown, match="Connection refused"):
        writing.result()


# A held request is applied only once it gets through.
# guarantee: three-outcomes
def test_open_write_is_settled_once_under_its_number(behind, hidden_cluster):
    client, object_id = behind
    first = client.state.set(object_id, "count", b"0")
    hidden_cluster.proxies.flow(down=Flow.DROP)
    request = _set(client, object_id, "count", b"1")
    request.if_revision = first.mod_revision
    pending = client.engine.begin(calls.SET_STATE, request).result()
    contexts = _note_contexts(client)
    with pytest.raises(OutcomeUnknown):
        pending.send(deadline=0.6, budget=0.2).result()
    assert not pending.is_decided
    assert not contexts[0].resent
    assert all(one.resent for one in contexts[1:])
    # It does not block other writes, which continue in a new session.
    assert client.engine.runtime.sessions._current is None
    contexts.clear()
    hidden_cluster.proxies.flow(down=Flow.PASS)
    hidden_cluster.proxies.cut()
    # The first attempt applied it. A second application would find a different revision.
    settled = pending.send(deadline=HANG).result()
    assert settled.written
    assert all(one.resent for one in contexts)
    assert pending.is_decided
    with pytest.raises(ValueError, match="not sent again"):
        pending.send().result()
    assert client.state.get(object_id, "count").mod_revision == settled.mod_revision


# A write that was definitely never sent fails when the budget ends, with a known outcome.
# guarantee: commit-outcomes
def test_budget_ends_a_write_that_reached_nobody(behind, hidden_cluster):
    client, object_id = behind
    client.state.set(object_id, "key", b"1")
    hidden_cluster.proxies.refuse()
    wait_until_disconnected(client)
    request = _set(client, object_id, "key", b"2")
    pending = client.engine.begin(calls.SET_STATE, request).result()
    began = time.monotonic()
    with pytest.raises(NotApplied, match="refused"):
        pending.send(deadline=NEVER, budget=expiring(0.25)).result()
    assert time.monotonic() - began < bound(0.5)
    assert pending.is_decided
    hidden_cluster.mend()
    assert client.state.get(object_id, "key").value == b"1"


# An unmarked attempt may be answered without a log entry, and a marked attempt that arrives
# later would then still be applied. So the client waits for the marked attempt's response.
# guarantee: exactly-once
@pytest.mark.usefixtures("no_probes")
def test_answer_to_the_first_copy_is_not_enough_while_another_is_on_its_way(behind, hidden_cluster):
    client, object_id = behind
    client.state.set(object_id, "key", b"1")
    _connect_to_all(client)
    first = hidden_cluster.endpoints.index(client.engine.runtime.pool._last_good)
    for node, proxy in enumerate(hidden_cluster.proxies):
        if node == first:
            proxy.down = Flow.HOLD
        else:
            proxy.up = Flow.HOLD
    writing = _write(client, object_id, "key", b"1", deadline=HANG)
    others = [p for node, p in enumerate(hidden_cluster.proxies) if node != first]
    wait_until(lambda: any(_has_call(client, p) for p in others), "another copy is on its way")
    hidden_cluster.proxies[first].down = Flow.PASS
    # Everything that follows the response on the same stream has arrived.
    address = hidden_cluster.endpoints[first]
    link = client.engine.runtime.pool.at(address).link
    behind_it = link.pipeline.call("/holdfast.v1.Cluster/KeepSession", HANG, b"")
    with pytest.raises(rpc.Status):
        behind_it.result(HANG)
    assert not writing.done()
    for proxy in others:
        proxy.up = Flow.PASS
    assert writing.result(HANG).written


# guarantee: exactly-once
@pytest.mark.usefixtures("no_probes")
def test_late_copy_of_a_write_given_up_changes_nothing(behind, hidden_cluster):
    client, object_id = behind
    client.state.set(object_id, "key", b"before")
    _connect_to_all(client)
    hidden_cluster.proxies.flow(up=Flow.HOLD)
    with pytest.raises(OutcomeUnknown):
        _write(client, object_id, "key", b"late", deadline=0.5).result()
    wait_until(lambda: any(proxy.holds_up() for proxy in hidden_cluster.proxies), "a copy is held")
    # The next write, on separate connections, tells the cluster that the previous seq is finished.
    with Client(hidden_cluster.direct, namespace=client.namespace) as other:
        other.engine.runtime.sessions._current = client.engine.runtime.sessions._current
        assert other.state.set(object_id, "key", b"after").written
        hidden_cluster.proxies.flow(up=Flow.PASS)
        # Once a later call is answered, every held attempt has got through.
        assert client.state.get(object_id, "key").value == b"after"
        assert other.state.get(object_id, "key").value == b"after"


# guarantee: exactly-once
def test_write_257_waits_for_the_first_one(behind):
    client, object_id = behind
    client.state.set(object_id, "key", b"0")
    engine = client.engine
    held = engine.begin(calls.SET_STATE, _set(client, object_id, "held", b"1")).result()
    later = [_set(client, object_id, "k", b"%d" % n) for n in range(UNDECIDED_MAX - 1)]
    for written in [engine.write(calls.SET_STATE, request) for request in later]:
        written.result()
    waiting = _set(client, object_id, "k", b"last")
    with pytest.raises(NotApplied, match="256 earlier writes"):
        engine.write(calls.SET_STATE, waiting, deadline=0.3).result()
    going = engine.write(calls.SET_STATE, waiting)
    assert held.send().result().written
    assert going.result(HANG).written


# guarantee: exactly-once
def test_write_is_never_moved_to_another_session(behind, hidden_cluster):
    client, object_id = behind
    client.state.set(object_id, "key", b"1")
    session = client.engine.runtime.sessions._current
    with Client(hidden_cluster.direct) as other:
        request = CloseSessionRequest(session_id=session.id)
        other.engine.read(calls.CLOSE_SESSION, request).result()
    with pytest.raises(SessionExpired) as refused:
        client.state.set(object_id, "key", b"2")
    assert refused.value.fields == {"session": str(session.id)}
    assert client.state.get(object_id, "key").value == b"1"
    assert client.state.set(object_id, "key", b"2").written
    assert client.engine.runtime.sessions._current.id > session.id


# guarantee: checked-input
def test_session_idle_has_bounds(cluster):
    for idle in (9.9, 86_401.0):
        client = cluster.client(session_idle=idle)
        with pytest.raises(BadRequest):
            client.state.get_object_id("a", "A")
        client.close()


def test_cancelled_call_is_given_up(behind, hidden_cluster):
    client, object_id = behind
    hidden_cluster.proxies.flow(up=Flow.HOLD)
    writing = _write(client, object_id, "key", b"1")
    assert writing.cancel()
    with pytest.raises(CancelledError):
        writing.result()
    assert client.engine.runtime.sessions._current._first_incomplete() > 1


# A compare-and-set counter is exact if every call is applied exactly once.
# guarantee: any-node-serves, exactly-once
def test_counter_is_exact_while_connections_break(hidden_cluster, namespace):
    for proxy in hidden_cluster.proxies:
        proxy.loss = 0.02
    increments = scale(2_000, 40)
    with hidden_cluster.client(namespace=namespace) as client:
        object_id = client.state.get_object_id("a", "A")
        client.state.set(object_id, "count", b"0")

        def add(count):
            with hidden_cluster.client(namespace=namespace, deadline=HANG) as own:
                for _ in range(count):
                    own.state.update(object_id, "count", lambda old: b"%d" % (int(old) + 1))

        with ThreadPoolExecutor(4) as threads:
            for added in [threads.submit(add, increments // 4) for _ in range(4)]:
                added.result()
        assert client.state.get(object_id, "count").value == b"%d" % increments
    connections = sum(proxy.connections for proxy in hidden_cluster.proxies)
    report("python: connections that broke under the exact counter", connections)


# guarantee: any-node-serves
@pytest.mark.usefixtures("no_probes")
def test_writes_go_around_a_hanging_leader(electing_cluster, namespace):
    leader, endpoints = electing_cluster.leader(), electing_cluster.endpoints
    others = endpoints[:leader] + endpoints[leader + 1 :]

    def written(client, key):
        assert client.state.set(object_id, key, b"1").written
        return time.monotonic() - began

    # The clients do not notice that a connection hangs, so only a second attempt can help.
    with contextlib.ExitStack() as stack:
        connected, new, beside = (
            stack.enter_context(Client(addresses, namespace=namespace))
            for addresses in ([endpoints[leader], *others], [endpoints[leader], *others], others)
        )
        object_id = connected.state.get_object_id("a", "A")
        beside.state.get_object_id("a", "A")
        electing_cluster.pause(leader)
        stack.callback(electing_cluster.resume)
        began = time.monotonic()
        # A follower holds the write of `beside` until there is a new leader.
        with ThreadPoolExecutor(3) as threads:
            took, new_took, ready = threads.map(written, (connected, new, beside), "abc")
    report("python: a new leader when the old one hangs", f"{ready * 1000:.0f} ms")
    report("python: a write while the leader hangs", f"{took * 1000:.0f} ms")
    report("python: a new client's write while the leader hangs", f"{new_took * 1000:.0f} ms")
    assert took < ready + bound(0.15)
    # A delay caused by a split vote is not the client's fault.
    assert new_took < max(bound(1.0), ready + 0.35)


# guarantee: any-node-serves, exactly-once
@pytest.mark.usefixtures("no_probes")
def test_early_copy_has_the_same_number_and_is_marked(behind, hidden_cluster, monkeypatch):
    client, object_id = behind
    monkeypatch.setattr(hedge, "_EARLY_MIN", 0.05)
    monkeypatch.setattr(hedge, "ATTEMPT_SECONDS", NEVER)
    _connect_to_all(client)
    contexts = _note_contexts(client)
    hidden_cluster.proxies.flow(up=Flow.HOLD)
    writing = _write(client, object_id, "key", b"1", deadline=NEVER)
    wait_until(lambda: len(contexts) > 1, "there is a second copy")
    hidden_cluster.proxies.flow(up=Flow.PASS)
    assert writing.result(HANG).written
    assert [(one.seq, one.resent) for one in contexts[:2]] == [
        (contexts[0].seq, False),
        (contexts[0].seq, True),
    ]


# guarantee: any-node-serves
@pytest.mark.timed
def test_far_nodes_get_few_copies(behind, hidden_cluster):
    client, object_id = behind
    contexts, writes = _note_contexts(client), 40
    for proxy in hidden_cluster.proxies:
        proxy.delay = 0.15
    for n in range(writes):
        assert client.state.set(object_id, "key", b"%d" % n).written
    copied = len({one.seq for one in contexts if one.resent})
    report("python: writes copied at round trips of 300 ms", f"{copied} of {writes}")
    assert client.engine.runtime.pool.latencies.peak(Kind.WRITE) >= 0.3 or copied
    assert copied / writes < 0.05


@pytest.mark.usefixtures("no_probes")
def test_slow_first_answer_is_no_reason_to_wait_for_a_silent_node(hidden_cluster, monkeypatch):
    monkeypatch.setattr(cluster_id, "_WAIT_MAX", NEVER)
    with hidden_cluster.client() as client:
        client.masters.list_masters()
        pool = client.engine.runtime.pool
        for proxy in hidden_cluster.proxies:
            if proxy.address != pool.answered().address:
                proxy.up = Flow.HOLD
        pool.endpoint_check.is_certain = False
        task.start(pool.endpoint_check.check(first_took=NEVER)).result(HANG)
        assert pool.endpoint_check.is_certain


# Acknowledged writes survive, and a call is delayed for the length of the election.
# guarantee: leader-failover, three-outcomes
def test_writes_go_on_when_the_leader_is_killed(electing_cluster, namespace):
    gaps = []
    with electing_cluster.client(namespace=namespace, deadline=HANG) as client:
        object_id = client.state.get_object_id("a", "A")
        for kill in range(scale(10, 2)):
            leader = electing_cluster.leader()
            client.state.set(object_id, f"before-{kill}", b"1")
            electing_cluster.kill(leader)
            began = time.monotonic()
            assert client.state.set(object_id, f"after-{kill}", b"1").written
            gaps.append(time.monotonic() - began)
            assert client.state.get(object_id, f"before-{kill}").value == b"1"
            electing_cluster.start(leader)
        assert len(client.state.list_state(object_id)) == 2 * len(gaps)
    report("python: a write when the leader was killed", summary(gaps))
    assert sorted(gaps)[len(gaps) // 2] < bound(1.5)


# guarantee: fork-and-signal-safety
def test_forked_children_go_on_with_sessions_of_their_own(client, object_id):
    session = client.engine.runtime.sessions._current.id

    def read():
        client.state.get(object_id, "key")

    forks = scale(200, 10)
    with repeating(read), repeating(read):
        for n in range(forks):
            assert in_child(lambda n=n: _write_in_child(client, object_id, session, n)) == 0
    assert len(client.state.list_state(object_id)) == forks
    assert client.engine.runtime.sessions._current.id == session


def _write_in_child(client, object_id, session, n):
    assert client.state.set(object_id, f"child-{n}", b"1").written
    assert client.state.get(object_id, f"child-{n}").value == b"1"
    assert client.engine.runtime.sessions._current.id != session


# A session never crosses a fork.
# guarantee: exactly-once
def test_child_cannot_settle_its_parents_write(client, object_id):
    request = _set(client, object_id, "key", b"1")
    pending = client.engine.begin(calls.SET_STATE, request).result()

    def check():
        with pytest.raises(ValueError, match="the process that began it"):
            pending.send().result()

    assert in_child(check) == 0
    assert pending.send().result().written


# An unreadable response says nothing about the outcome of a write.
# guarantee: three-outcomes
def test_response_that_cannot_be_read_is_an_unknown_outcome(client, object_id, caplog):
    # The last byte begins a tag that never ends.
    damaged = SimpleNamespace(FromString=lambda data: SetStateResponse.FromString(data + b"\xff"))
    odd = calls.Call("State", "SetState", state_pb2.SetStateRequest, damaged)
    request = _set(client, object_id, "key", b"1")
    with pytest.raises(OutcomeUnknown, match="DecodeError"):
        client.engine.write(odd, request, deadline=expiring(0.5)).result()
    assert "a copy of State.SetState failed" in caplog.text
    assert client.state.get(object_id, "key").value == b"1"


# The node sees the connection close when the parent exits, even if children are still running.
# guarantee: fork-and-signal-safety
def test_child_does_not_hold_its_parents_connections(client):
    client.state.get_object_id("a", "A")
    inherited = [
        endpoint.link.connection._sock.fileno()
        for endpoint in client.engine.runtime.pool.in_order()
        if endpoint.link is not None
    ]
    assert inherited

    def check():
        for descriptor in inherited:
            with pytest.raises(OSError, match="Bad file descriptor"):
                os.fstat(descriptor)

    assert in_child(check) == 0
    assert client.state.get_object_id("a", "A")


def test_dropped_client_closes_its_connections(cluster):
    client = cluster.client()
    client.state.get_object_id("a", "A")
    links = [endpoint.link for endpoint in client.engine.runtime.pool.in_order()]
    connections = [link.connection for link in links if link is not None]
    assert [one.is_open for one in connections] == [True] * len(connections) != []
    del client, links

    def are_closed():
        # The engine's thread may still be returning from the call, and refer to the client.
        gc.collect()
        return not any(one.is_open for one in connections)

    wait_until(are_closed, "they are closed")


@pytest.mark.usefixtures("slow_nodes")
def test_connection_that_is_made_while_its_client_closes_is_closed(hidden_cluster):
    client = hidden_cluster.client()
    (endpoint, *_) = client.engine.runtime.pool.in_order()
    connecting = task.start(endpoint.connect())
    client.close()
    connection = connecting.result(HANG).connection
    wait_until(lambda: not connection.is_open, "it is closed")
    assert endpoint.link is None
    assert task.start(endpoint.connect()).result(HANG).connection.is_open
    client.close()


# A program can exit with a lease, a watch and a call still in progress.
def test_program_ends_whatever_is_under_way(cluster):
    program = """if True:
        import sys
        from holdfast import Client
        from holdfast._engine import rpc, task
        from holdfast._wire import calls
        from holdfast._wire.state_pb2 import GetStateRequest
        from holdfast.instance import Instance
        ttl, deadline = map(float, sys.argv[2:])
        client = Client(sys.argv[1], deadline=deadline)
        lease = client.hold_lease("ends", Instance.random(), ttl, grace=ttl)
        watch = client.watch()
        client.engine.read(calls.GET_STATE, GetStateRequest(object_id=1, name="k"))
        print(lease.is_live)
    """
    ended = subprocess.run(
        [sys.executable, "-c", program, cluster.text, str(lasting(0.5)), str(HANG)],
        capture_output=True,
        text=True,
        timeout=HANG,
    )
    assert (ended.returncode, ended.stdout, ended.stderr) == (0, "True\n", "")


@pytest.mark.timed
def test_sync_calls_are_quick(client, object_id):
    client.state.set(object_id, "key", b"1")
    for what, call in {
        "read of a node's own": lambda _: client.state.get(object_id, "key", local=True),
        "linearizable read": lambda _: client.state.get(object_id, "key"),
        "write": lambda n: client.state.set(object_id, "key", b"%d" % n),
    }.items():
        times = []
        for n in range(scale(2_000, 50)):
            began = time.perf_counter()
            call(n)
            times.append(time.perf_counter() - began)
        report(f"python: sync {what}", summary(times))
        assert sorted(times)[len(times) // 2] < 0.02
