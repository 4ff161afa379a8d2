"""Clean-ups outlast an outage, and an abandoned write follows no later one."""

# guarantee: clean-cancellation, no-late-write

from __future__ import annotations

import logging
import math

import pytest

from holdfast import NotApplied, OutcomeUnknown
from holdfast._engine import loop, task
from holdfast._lease.attach import Span
from holdfast._wire import calls, changesources_pb2
from holdfast.changesources import ChangeSources
from holdfast.instance import Instance
from holdfast.state import State
from tests.support.claims import queue_of, token_of, wait_until_tidy
from tests.support.cluster import wait_until, wait_until_disconnected
from tests.support.patience import hurried
from tests.support.proxy import Flow
from tests.support.scale import HANG, NEVER


@pytest.fixture
def client(hidden_cluster, namespace):
    with hidden_cluster.client(namespace=namespace) as own:
        yield own
        hidden_cluster.mend()


@pytest.fixture
def direct(hidden_cluster, namespace):
    with hidden_cluster.direct_client(namespace=namespace) as other:
        yield other


@pytest.fixture
def source(client):
    return client.changesources.find_id("repo")


@pytest.fixture
def lease(client):
    return client.hold_lease("one", Instance.random(), NEVER)


def undecided_write(engine):
    request = changesources_pb2.FindChangeSourceIdRequest(name="older")
    return engine.begin(calls.FIND_CHANGE_SOURCE_ID, request).result(HANG)


def overtake(cluster, client, abandoned, later):
    """Delivers a cancelled write after a later one, with an older write in flight."""
    runtime, older = client.engine.runtime, undecided_write(client.engine)
    cluster.proxies.flow(up=Flow.HOLD)

    def stalled():
        streams = [
            (one, one.link.pipeline._exchange) for one in runtime.pool.in_order() if one.link
        ]
        return [(one, stream.owed) for one, stream in streams if stream and stream.owed]

    abandoning = task.start(abandoned)
    endpoint, unanswered = wait_until(stalled, "it is sent")[0]
    assert abandoning.cancel()
    for proxy in cluster.proxies:
        if proxy.address != endpoint.address:
            proxy.up = Flow.PASS
    writing = task.start(later)
    wait_until(lambda: writing.done() or older._seq.session._waiting, "it is answered, or waits")
    older.send().result(HANG)
    result = writing.result(HANG)
    cluster.proxies.flow(up=Flow.PASS)
    wait_until(lambda: not unanswered, "the cancelled write has arrived")
    return result


@pytest.mark.usefixtures("no_probes")
def test_abandoned_set_does_not_follow_a_later_one(hidden_cluster, client, object_id):
    old, new = (State(client.context).set(object_id, "key", value) for value in (b"old", b"new"))
    assert overtake(hidden_cluster, client, old, new).written
    assert client.state.get(object_id, "key").value == b"new"


@pytest.mark.usefixtures("no_probes")
def test_abandoned_release_does_not_follow_a_later_claim(hidden_cluster, client, lease, source):
    release = ChangeSources(client.context).release(lease.claim(source))
    fence = overtake(hidden_cluster, client, release, lease._core.claim(source))
    assert token_of(client, source) == fence.token


def test_renewals_wait_for_no_write(client, lease):
    engines = (client.engine, client.engine.for_leases)
    older = [undecided_write(engine) for engine in engines]
    for engine in engines:
        loop.here().call_soon(undecided_write(engine).give_up)
    lease._core.renew_every(math.inf)
    wait_until(lambda: lease._core.renewals.newest, "it is renewed")
    client.masters.keep_alive(lease.lease.id)
    with hurried(0.05, client), pytest.raises(NotApplied, match="abandoned write"):
        client.changesources.find_id("other")
    for one in older:
        one.send().result(HANG)


def test_only_the_grace_counts_while_a_renewal_for_it_may_follow(client):
    holder = client.hold_lease("one", Instance.random(), NEVER, grace=HANG)._core
    older = undecided_write(client.engine.for_leases)

    async def abandon_and_renew():
        task.start(holder._renew(Span.GRACE)).cancel()
        return await holder._renew(Span.FULL)

    assert task.start(abandon_and_renew()).result(HANG) == HANG
    older.send().result(HANG)
    assert task.start(holder._renew(Span.FULL)).result(HANG) == NEVER


def test_claim_cancelled_before_its_answer_is_undone(hidden_cluster, direct, lease, source):
    hidden_cluster.proxies.flow(down=Flow.HOLD)
    claiming = task.start(lease._core.claim(source))
    wait_until(lambda: token_of(direct, source), "it is granted")
    assert claiming.cancel()
    # The client's thread might otherwise see the answer before the cancellation.
    wait_until(lambda: lease._core.claims._running, "the clean-up has begun")
    hidden_cluster.proxies.flow(down=Flow.PASS)
    wait_until_tidy(lease)
    assert token_of(direct, source) is None


def test_bare_calls_that_report_an_error_stay_so(hidden_cluster, client, direct, lease, source):
    # As if the claim below were applied, and only its answer lost.
    fence = direct.changesources.claim(lease.lease.id, source)
    hidden_cluster.proxies.flow(down=Flow.DROP)
    with hurried(0.3, client):
        with pytest.raises((OutcomeUnknown, NotApplied)):
            lease.claim(source)
        hidden_cluster.proxies.refuse()
        wait_until_disconnected(client)
        with pytest.raises(NotApplied):
            lease.release(fence)
    hidden_cluster.mend()
    wait_until_tidy(lease)
    assert token_of(direct, source) == fence.token


@pytest.mark.parametrize("block", ["owning", "hold_claim"])
def test_block_that_ends_in_an_outage(hidden_cluster, client, direct, lease, source, block):
    entered = getattr(lease, block)(source)
    entered.__enter__()
    hidden_cluster.proxies.refuse()
    with hurried(0.1, client), pytest.raises(OutcomeUnknown, match="goes on"):
        entered.__exit__(None, None, None)
    hidden_cluster.mend()
    wait_until_tidy(lease)
    assert token_of(direct, source) is None


def test_wait_that_ends_in_an_outage(hidden_cluster, client, direct, lease, source, caplog):
    caplog.set_level(logging.DEBUG, "holdfast")
    with direct.hold_lease("rival", Instance.random(), NEVER) as rival:
        rival.claim(source)
        waiting = task.start(lease._core.await_claim(source))
        wait_until(lambda: queue_of(direct, source), "it waits")
        hidden_cluster.proxies.refuse()
        with hurried(0.1, client):
            waiting.cancel()
            wait_until(lambda: "asks again" in caplog.text, "the clean-up has failed once")
    assert token_of(direct, source)
    hidden_cluster.mend()
    wait_until_tidy(lease)
    assert token_of(direct, source) is None
