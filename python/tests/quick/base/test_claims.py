"""Claims are safe to cancel and to repeat, and a handle reports its loss."""

# guarantee: clean-cancellation, lost-claims-are-reported

from __future__ import annotations

import asyncio
import math
import pickle
import queue
import threading

import pytest

from holdfast import ClaimEnded, LeaseLost, NotFound, StaleFence, aio
from holdfast._engine import loop, task
from holdfast._engine.context import Context
from holdfast._engine.promise import Promise
from holdfast._wire import calls
from holdfast.changesources import ChangeSources
from holdfast.instance import Instance
from holdfast.lease import Loss
from holdfast.watch import Watch
from tests.support.claims import queue_of, token_of, wait_until_tidy
from tests.support.cluster import wait_until
from tests.support.scale import HANG, NEVER

CALLS = ["claim", "await_claim", "hold_claim", "owning"]


@pytest.fixture
def source(client):
    return client.changesources.find_id("repo")


@pytest.fixture(params=["same source", "same group"])
def sibling(client, source, request):
    """A change source with the same grant and queue."""
    if request.param == "same source":
        return source
    other = client.changesources.find_id("other")
    for one in (source, other):
        client.changesources.set_group(one, "group")
    return other


@pytest.fixture
def lease(client):
    return client.hold_lease("one", Instance.random(), NEVER)


@pytest.fixture
def operator(cluster, namespace):
    with cluster.client(namespace=namespace) as other:
        yield other


@pytest.fixture
def rival(operator):
    return operator.hold_lease("rival", Instance.random(), NEVER)


@pytest.fixture
def stalled_watch(monkeypatch):
    """Watches open only when the returned signal fires."""
    go, connect = task.Signal(), Watch._connect

    async def later(watch):
        await go.wait()
        await connect(watch)

    monkeypatch.setattr(Watch, "_connect", later)
    return go


def wait_in_queue(client, lease, source):
    waiting = task.start(lease._core.await_claim(source))
    wait_until(lambda: lease.lease.id in queue_of(client, source), "it waits")
    return waiting


def interrupt_at_grant(lease, call, source):
    """Makes a blocking call that Ctrl-C ends when it has its result."""
    caller, real = threading.current_thread(), Promise.result

    def result(promise, *args):
        # The client's own thread reads the result to undo the call, and gets no Ctrl-C.
        if threading.current_thread() is not caller:
            return real(promise, *args)
        assert promise.exception(HANG) is None
        raise KeyboardInterrupt

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Promise, "result", result)
        with pytest.raises(KeyboardInterrupt):
            getattr(lease, call)(source).__enter__()


def cancel_at_grant(lease, call, source):
    """Makes a call of asyncio that is cancelled while its result waits for the event loop."""

    async def main():
        calling = getattr(aio.LeaseHolder(lease._core), call)(source)
        running = asyncio.ensure_future(calling.__aenter__() if call == "owning" else calling)
        # The call must not finish before its task waits for it.
        is_waiting = threading.Event()
        loop.here().call_soon(lambda: is_waiting.wait(HANG))
        await asyncio.sleep(0)
        is_waiting.set()
        wait_until(lambda: asyncio.get_running_loop()._ready, "it is granted")
        assert running.cancel()
        await asyncio.wait([running])

    asyncio.run(main())


def test_wait_that_overtakes_a_clean_up_gets_the_source(client, lease, rival, source, monkeypatch):
    write, leaving, asked, left = Context.write, task.Signal(), task.Signal(), task.Signal()

    async def leave_late(context, call, request):
        if call is calls.STOP_AWAITING:
            leaving.tell(True)
            await asked.wait()
        answer = await write(context, call, request)
        if leaving.told:
            (left if call is calls.STOP_AWAITING else asked).tell(True)
        return answer

    monkeypatch.setattr(Context, "write", leave_late)
    rival.claim(source)
    wait_in_queue(client, lease, source).cancel()
    leaving.waiter().result(HANG)
    waiting = task.start(lease._core.await_claim(source))
    left.waiter().result(HANG)
    rival.close()
    fence = waiting.result(HANG)
    wait_until_tidy(lease)
    assert token_of(client, source) == fence.token


def test_cancelled_wait_leaves_the_place_to_another(client, lease, rival, source, sibling):
    rival.claim(source)
    patient = wait_in_queue(client, lease, sibling)
    third = client.hold_lease("third", Instance.random(), NEVER)
    wait_in_queue(client, third, source)
    wait_in_queue(client, lease, source).cancel()
    for _ in range(5):
        assert queue_of(client, source) == [lease.lease.id, third.lease.id]
    rival.close()
    fence = patient.result(HANG)
    wait_until_tidy(lease)
    assert token_of(client, source) == fence.token


def test_last_cancelled_wait_leaves_the_queue(client, lease, rival, source, sibling):
    rival.claim(source)
    for waiting in [wait_in_queue(client, lease, one) for one in (source, sibling)]:
        waiting.cancel()
    wait_until_tidy(lease)
    assert queue_of(client, source) == []


@pytest.mark.parametrize("cancel", [interrupt_at_grant, cancel_at_grant])
@pytest.mark.parametrize("call", CALLS)
def test_call_cancelled_at_its_grant_undoes_only_itself(client, lease, source, call, cancel):
    cancel(lease, call, source)
    wait_until_tidy(lease)
    assert token_of(client, source) is None
    cancel(lease, call, source)
    fence = lease.claim(source)
    cancel(lease, call, source)
    wait_until_tidy(lease)
    assert token_of(client, source) == fence.token


@pytest.mark.parametrize(
    "take",
    [
        lambda _, lease, source: lease.await_claim(source).token,
        lambda _, lease, source: lease.hold_claim(source).fence.token,
        lambda sources, lease, source: sources.claim(lease.lease.id, source).token,
        lambda sources, lease, source: sources.await_claim(lease.lease.id, source).token,
        lambda sources, lease, source: sources.set_master(source, lease.master_id),
    ],
)
def test_grant_of_another_call_is_spared(client, lease, source, sibling, take):
    token = take(client.changesources, lease, sibling)
    interrupt_at_grant(lease, "await_claim", source)
    wait_until_tidy(lease)
    assert token_of(client, source) == token
    lease.hold_claim(source).release()
    assert token_of(client, source) == token


def test_low_level_wait_keeps_its_place_and_grant(client, lease, rival, source, sibling):
    rival.claim(source)
    client.changesources.await_claim(lease.lease.id, sibling)
    wait_in_queue(client, lease, source).cancel()
    wait_until_tidy(lease)
    assert queue_of(client, source) == [lease.lease.id]
    rival.close()
    with lease.hold_claim(source) as held:
        pass
    assert token_of(client, source) == held.fence.token
    assert client.changesources.release(held.fence)
    lease.hold_claim(source).release()
    assert token_of(client, source) is None


def test_answer_that_a_release_has_crossed_is_not_handed_out(client, lease, source):
    old = lease.claim(source)

    async def both():
        claiming = task.start(lease._core.claim(source))
        assert await lease._core.release(old)
        return await task.wait(claiming)

    assert old.token < task.start(both()).result(HANG).token == token_of(client, source)


def test_waiter_whose_place_was_taken_gets_a_free_source(client, operator, lease, rival, source):
    rival.claim(source)
    waiting = wait_in_queue(client, lease, source)
    wait_until(lambda: not operator.changesources.stop_awaiting(lease.lease.id, source), "it left")
    rival.close()
    lease._core.renew_every(math.inf)
    assert waiting.result(HANG).token == token_of(client, source)


def test_wait_for_no_source_leaves_nothing_running(lease):
    with pytest.raises(NotFound):
        lease.hold_claim(2**40)
    wait_until_tidy(lease)


def test_handles_are_counted(client, lease, source, sibling):
    with lease.hold_claim(source) as first:
        with lease.hold_claim(sibling) as second, lease.owning(sibling):
            pass
        with pytest.raises(ClaimEnded, match="has released it"), second:
            pytest.fail("the block ran")
        with pytest.raises(ClaimEnded):
            second.release()
        assert token_of(client, source) == first.fence.token
    assert token_of(client, source) is None
    assert not lease._core.claims.watch._running


def test_a_watch_names_its_source_until_the_lease_has_two(operator, lease, source, monkeypatch):
    watched, open_watch = queue.SimpleQueue(), Watch.open

    async def note(context, filters, *rest):
        watch = await open_watch(context, filters, *rest)
        watched.put([one.changesource_id for one in filters])
        return watch

    monkeypatch.setattr(Watch, "open", note)
    held = [lease.hold_claim(source)]
    assert watched.get(timeout=HANG) == [source]
    held += [lease.hold_claim(operator.changesources.find_id(name)) for name in "ab"]
    assert watched.get(timeout=HANG) == [None]
    for one in held:
        operator.changesources.set_master(one.fence.changesource_id, None)
        assert one.wait_lost(HANG) == Loss.ENDED
    assert watched.empty()


def test_owning_block_releases_a_repeated_claim(client, lease, source):
    with lease.owning(source) as fence:
        assert lease.claim(source) == fence
    assert token_of(client, source) is None


@pytest.mark.usefixtures("stalled_watch")
def test_release_by_fence_ends_all_handles(client, lease, source, sibling):
    for release in (lease.release, client.changesources.release):
        with lease.hold_claim(source) as first, lease.hold_claim(sibling) as second:
            assert release(first.fence)
        assert not second.is_live


def test_move_is_reported_and_final(cluster, client, operator, lease, rival, source):
    losses = queue.SimpleQueue()
    with lease.hold_claim(source) as held:
        held.on_lost(losses.put)
        wait_in_queue(operator, rival, source)
        move = ["changesource", "move", "repo", "rival", "--wait=0"]
        cluster.run(*move, "--namespace", client.namespace)
        assert losses.get(timeout=HANG) is Loss.ENDED
    rival.close()
    assert lease.hold_claim(source).is_live
    with pytest.raises(ClaimEnded, match="moved or released") as raised:
        held.check()
    assert pickle.loads(pickle.dumps(raised.value)).reason == "STALE_FENCE"


@pytest.mark.parametrize("by", ["renewal", "new watch", "refused fence", "end of the block"])
def test_move_that_the_watch_has_missed(operator, lease, source, object_id, stalled_watch, by):
    held = lease.hold_claim(source).__enter__()
    assert operator.changesources.release(held.fence)
    assert held.is_live
    if by == "renewal":
        lease._core.renew_every(math.inf)
    elif by == "new watch":
        stalled_watch.tell(True)
    elif by == "refused fence":
        with pytest.raises(StaleFence):
            lease.set_fenced(object_id, "key", b"1", held.fence)
        assert not held._core.is_live
    if by != "end of the block":
        wait_until(lambda: not held._core.is_live, "it is lost")
    with pytest.raises(ClaimEnded, match="moved or released"):
        held.__exit__(None, None, None)
    assert lease.is_live


def test_owning_block_warns_of_a_move(operator, lease, source, caplog):
    with lease.owning(source) as fence:
        operator.changesources.release(fence)
        wait_until(lambda: "it was moved or released" in caplog.text, "it is logged")


def test_handle_is_lost_with_its_lease(lease, source):
    seen, unseen = lease.hold_claim(source), lease.hold_claim(source).__enter__()
    loop.here().call_soon(lambda: lease._core.life.shorten(0.0))
    assert seen.wait_lost(HANG) is Loss.EXPIRED
    with pytest.raises(LeaseLost, match="not renewed in time"):
        unseen.__exit__(None, None, None)


def test_closing_the_lease_inside_the_block_is_no_loss(lease, source, caplog):
    with lease.hold_claim(source):
        assert lease.close() == 1
    assert not caplog.records


def test_unasked_grant_is_given_back_on_request(client, operator, lease, source):
    loop.here().call_soon(lease._core.claims.refuse_unasked)
    operator.changesources.claim(lease.lease.id, source)
    wait_until(lambda: token_of(client, source) is None, "it is given back")


def test_clean_ups_share_a_listing_until_a_group_may_have_changed(
    client, lease, rival, monkeypatch
):
    listings, list_all = [], ChangeSources.list_changesources

    async def counted(sources, **filters):
        listings.extend([] if filters else [sources])
        return await list_all(sources, **filters)

    def wait_for(source):
        waiting = task.start(lease._core.claims.await_fence(source))
        wait_until(lambda: queue_of(client, source), "it waits")
        return waiting

    monkeypatch.setattr(ChangeSources, "list_changesources", counted)
    sources = [client.changesources.find_id(f"repo {nth}") for nth in range(4)]
    for source in sources:
        client.changesources.set_group(source, f"group {source}")
    fences = [rival.await_claim(source) for source in sources]
    for waiting in [wait_for(source) for source in sources]:
        waiting.cancel()
        wait_until_tidy(lease)
    assert not any(queue_of(client, source) for source in sources)
    assert len(listings) == 1

    for fence in fences[:2]:
        rival.release(fence)
    client.changesources.set_group(sources[1], f"group {sources[0]}")
    rival.await_claim(sources[0])
    assert task.start(lease._core.claims._look(sources[0])).result(HANG)[1] == set(sources[:2])


def test_clean_ups_beyond_the_limit_take_turns(client, lease, rival, monkeypatch):
    monkeypatch.setattr("holdfast._lease.claims._BACKGROUND_CALLS_MAX", 2)
    claims = lease._core.claims
    sources = [client.changesources.find_id(f"repo {nth}") for nth in range(5)]
    for source in sources:
        rival.claim(source)
    waits = [task.start(claims.await_fence(source)) for source in sources]
    wait_until(lambda: all(queue_of(client, source) for source in sources), "they wait")

    async def begin_clean_ups():
        for source in sources:
            claims.leave(source)
        return len(claims._turns)

    assert task.start(begin_clean_ups()).result(HANG) == 3
    for waiting in waits:
        waiting.cancel()
    wait_until_tidy(lease)
    assert not any(queue_of(client, source) for source in sources)
