"""The Twisted flavour: Deferreds that fire on the reactor's thread."""

# guarantee: fork-and-signal-safety

from __future__ import annotations

import subprocess
import sys
import threading

import pytest
from twisted.internet import defer, reactor
from twisted.internet.threads import blockingCallFromThread

from holdfast import LeaseLost, NotFound
from holdfast._engine import loop
from holdfast.instance import Instance
from holdfast.lease import Loss
from holdfast.transfer import ObjectRow
from holdfast.twisted import Client
from holdfast.watch import StateFilter
from tests.support.claims import wait_until_tidy
from tests.support.cluster import wait_until
from tests.support.plain import check_plain
from tests.support.scale import CROWD, HANG, NEVER, lasting

REACTOR_THREAD = threading.Thread(
    target=reactor.run, kwargs={"installSignalHandlers": False}, daemon=True
)


@pytest.fixture(scope="module")
def _running_reactor():
    """The reactor, on a separate thread. It can run only once per process."""
    REACTOR_THREAD.start()
    yield
    reactor.callFromThread(reactor.stop)
    REACTOR_THREAD.join(HANG)


def with_client(function):
    """Makes a test that runs a coroutine function with a client on the reactor."""

    @pytest.mark.usefixtures("_running_reactor")
    def test(cluster, namespace):
        async def main():
            client = Client(cluster.endpoints, namespace=namespace)
            try:
                await function(client)
            finally:
                await client.close()

        def start():
            assert threading.current_thread() is REACTOR_THREAD
            return defer.ensureDeferred(main()).addTimeout(HANG, reactor)

        blockingCallFromThread(reactor, start)

    return test


# A master that only checks its configuration must not choose a reactor, nor start a thread.
# guarantee: fork-and-signal-safety
def test_import_and_constructor_do_nothing():
    program = (
        "import sys, threading; from holdfast.twisted import Client; Client('h:1').state; "
        "assert 'twisted.internet.reactor' not in sys.modules; "
        "assert threading.active_count() == 1"
    )
    subprocess.run([sys.executable, "-c", program], check=True, timeout=HANG)


@with_client
async def test_operations_give_deferreds(client):
    object_id = await client.state.get_object_id("a", "A")
    fired_on = []
    written = client.state.set(object_id, "key", b"1")
    written.addCallback(lambda done: fired_on.append(threading.current_thread()) or done)
    assert (await written).written
    assert fired_on == [REACTOR_THREAD]
    with pytest.raises(NotFound):
        await client.state.set(999, "key", b"1")


@with_client
async def test_functions_of_the_program_run_on_the_reactor(client):
    object_id = await client.state.get_object_id("a", "A")

    def create():
        assert threading.current_thread() is REACTOR_THREAD
        later = defer.Deferred()
        reactor.callLater(0, later.callback, b"1")
        return later

    assert (await client.state.atomic_create(object_id, "key", create)).created
    assert (await client.state.update(object_id, "key", lambda old: old + b"1")).written

    def fail(_):
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        await client.state.create_exclusive(object_id, "k2", fail)
    assert (await client.state.get(object_id, "key")).value == b"11"


@with_client
async def test_cancelled_deferred_gives_its_call_up(client):
    object_id = await client.state.get_object_id("a", "A")
    watch = await client.watch(StateFilter(object_id))
    waiting = watch.next()
    waiting.cancel()
    with pytest.raises(defer.CancelledError):
        await waiting
    await client.state.set(object_id, "key", b"1")
    assert (await watch.next()).event.value == b"1"
    waiting = watch.next()
    watch.close()
    with pytest.raises(defer.CancelledError):
        await waiting


# Renewals do not wait for the reactor.
# guarantee: holder-knows-first
@with_client
async def test_lease_outlives_a_reactor_that_is_held_up(client):
    lease = await client.hold_lease("one", Instance.random(), lasting(1.0))
    is_lost = threading.Event()
    lease.on_lost(lambda _: is_lost.set())
    assert not is_lost.wait(1.2 * lasting(1.0))  # the reactor does not run meanwhile
    lease.check()
    lost = lease.lost()
    await client.masters.set_state(lease.master_id, False)
    assert await lost == Loss.ENDED


@with_client
async def test_users_get_plain_ints(client):
    object_id = await client.state.get_object_id("a", "A")
    check_plain(object_id, await client.state.set(object_id, "key", b"1"))
    check_plain(await client.changesources.find_id("source"), await client.masters.find_id("m"))


# guarantee: lock-slots
@with_client
async def test_lock_passes_to_the_next_holder_after_the_block(client):
    async with await client.locks.hold("job") as first:
        waiting = client.locks.hold("job")
        while not (await client.locks.get("job")).waiting:
            assert not waiting.called
    async with await waiting as second:
        assert second.fence.token > first.fence.token
    assert await client.locks.get("job") is None


# guarantee: lost-locks-are-reported
@with_client
async def test_lock_object_is_used_like_a_deferred_lock(client):
    lock = client.locks.lock("job", ttl=NEVER)
    assert await lock.acquire() is lock
    first = lock.fence.token
    failing = lock.run(lambda: 1 / 0)
    second = lock.run(lambda plus: defer.succeed(lock.fence.token + plus), plus=0)
    assert lock.locked
    lock.release()
    assert not lock.locked or lock.fence.token > first
    with pytest.raises(ZeroDivisionError):
        await failing
    assert await second > first
    with pytest.raises(RuntimeError, match="not acquired"):
        lock.release()
    acquiring = lock.acquire()
    wait_until(lambda: lock.locked, "it is granted")  # the reactor does not run meanwhile
    acquiring.cancel()
    with pytest.raises(defer.CancelledError):
        await acquiring
    with pytest.raises(LeaseLost, match="its client was closed"):
        await lock.run(client.close)


# guarantee: lost-locks-are-reported
@with_client
async def test_block_is_entered_once_and_reports_a_loss(client):
    lock = await client.locks.hold("job")
    releasing = lock.release()
    with pytest.raises(LeaseLost, match="has released it"):
        await lock.__aenter__()
    await releasing
    with pytest.raises(LeaseLost, match="its client was closed"):
        async with await client.locks.hold("job"):
            await client.close()
    async with await client.locks.hold("job") as lock:
        await client.close()
        assert await lock.lost() == Loss.CLOSED


@with_client
async def test_list_may_be_reused_once_the_call_has_returned(client):
    batch, is_cleared = [ObjectRow(7, "name", "Test")], threading.Event()
    loop.here().call_soon(lambda: is_cleared.wait(HANG))
    importing = client.state.import_rows(batch)
    batch.clear()
    is_cleared.set()
    assert await importing == 1


@with_client
async def test_block_needs_no_await(client):
    async with client.locks.hold("job") as lock:
        assert lock.is_live
    assert await client.locks.get("job") is None


# The grant of a cancelled call waits for the reactor, while the next call gets the same one.
# guarantee: clean-cancellation
@with_client
async def test_grant_that_waits_for_the_reactor_is_undone_alone(client):
    lease = await client.hold_lease("m", Instance.random(), NEVER)
    for call in ("await_claim", "claim", "hold_claim"):
        for asks_again in (True, False):
            source = await client.changesources.find_id(f"{call} {asks_again}")
            queued = len(reactor.threadCallQueue)
            first = getattr(lease, call)(source)
            wait_until(lambda: len(reactor.threadCallQueue) > queued, "it is granted")  # noqa: B023
            first.addErrback(lambda failure: failure.trap(defer.CancelledError)).cancel()
            token = (await lease.await_claim(source)).token if asks_again else None
            await client.changesources.get(source)  # The reactor has now seen the grant.
            wait_until_tidy(lease)
            owner = (await client.changesources.get(source)).claimant
            assert (owner and owner.token) == token


# guarantee: lost-claims-are-reported
@with_client
async def test_held_claim(client):
    source = await client.changesources.find_id("repo")
    lease = await client.hold_lease("m", Instance.random(), NEVER)
    async with lease.hold_claim(source) as moved:
        await client.changesources.set_master(source, None)
        assert await moved.lost() is Loss.ENDED
    async with lease.hold_claim(source) as held:
        assert held.fence.token > moved.fence.token
    await (await lease.hold_claim(source)).release()
    assert (await client.changesources.get(source)).claimant is None


@with_client
async def test_many_waits_for_a_claim_end_with_their_lease(client):
    source = await client.changesources.find_id("repo")
    owner, lease = [await client.hold_lease(name, Instance.random(), NEVER) for name in "ab"]
    await owner.claim(source)
    waits = [lease.await_claim(source) for _ in range(CROWD)]
    loop.here().call_soon(lambda: lease._core.life.end(Loss.EXPIRED))
    ended = await defer.DeferredList(waits, consumeErrors=True)
    assert {failure.type for _, failure in ended} == {LeaseLost}
