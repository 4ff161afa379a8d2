"""The writes of a ``with`` block, and those of a master's work, carry its fence."""

# guarantee: fenced-writes

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import os
from concurrent.futures import Future

import pytest

from holdfast import LeaseLost, LockLost, SourceRemoved, StaleFence, unfenced
from holdfast.instance import Instance
from holdfast.persistence import Object, StoreRefused, make_store
from holdfast.stm import Store
from tests.support.claims import Source
from tests.support.flavours import Asyncio, Blocking, Twisted, got, in_flavours
from tests.support.fork import start_child
from tests.support.scale import NEVER

KINDS = ["lock", "hold", "hold_claim", "owning"]


@pytest.fixture
def operator(cluster, namespace):
    """Another program's client."""
    with cluster.client(namespace=namespace) as operator:
        yield operator


def write(client, value=1):
    return client.state.object("a", "A").set("key", value)


def take(operator, kind="lock"):
    """Ends a grant without telling its holder."""
    if kind in ("lock", "hold"):
        operator.masters.close_lease(operator.locks.get("job").holders[0].lease_id)
    else:
        Source(operator).take()


@contextlib.asynccontextmanager
async def block(flavour, own, kind):
    """A block of this kind, whose end does not report a loss."""
    if kind in ("lock", "hold"):
        manager = await got(getattr(own.locks, kind)("job", ttl=NEVER))
    else:
        source = await got(own.changesources.find_id("s"))
        lease = await got(own.hold_lease(kind, Instance.random(), NEVER))
        manager = await got(getattr(lease, kind)(source))
    with contextlib.suppress(LeaseLost):
        async with contextlib.AsyncExitStack() as stack:
            is_blocking = isinstance(flavour, Blocking)
            await got((stack.enter_context if is_blocking else stack.enter_async_context)(manager))
            yield
    if kind not in ("lock", "hold"):
        await got(lease.close())


@in_flavours()
async def test_a_block_that_has_lost_its_grant_writes_nothing(flavour, own, operator):
    for kind in KINDS:
        async with block(flavour, own, kind):
            await got(write(own))
            take(operator, kind)
            with unfenced():
                write(operator, 100)
            with pytest.raises(StaleFence, match="inherited from") as raised:
                await got(write(own))
            assert isinstance(raised.value, LeaseLost)
            assert operator.state.object("a", "A").get("key") == 100
        assert await got(write(own, 2)) == 2


def test_every_client_and_store_inherits_all_blocks(cluster, client, operator):
    objects = make_store(f"holdfast://{cluster.text}/{client.namespace}")
    outer, inner = (client.locks.lock(name, ttl=NEVER) for name in ("job", "inner"))
    with contextlib.suppress(LeaseLost), outer, inner:
        take(operator)
        with pytest.raises(StaleFence, match="lock 'job'"):
            write(operator)
        with pytest.raises(StaleFence):
            Store(client).transact(lambda it: it.put("key", 1))
        with pytest.raises(StoreRefused):
            objects.save(Object("Job"))
        with pytest.raises(StaleFence, match=f"lock 'job' in namespace {client.namespace}"):
            write(client.in_namespace(f"{client.namespace}-other"))


@in_flavours()
async def test_a_function_that_a_call_runs_is_in_the_block(flavour, own, operator):
    async def create():
        with pytest.raises(StaleFence):
            await got(write(own))
        raise ZeroDivisionError

    async with block(flavour, own, "lock"):
        take(operator)
        with pytest.raises(ZeroDivisionError):
            await got(own.state.object("a", "A").atomic_create("new", flavour.function(create)))


@in_flavours(Asyncio, Twisted)
async def test_a_task_drops_the_grant_after_a_release_but_not_after_a_loss(flavour, own, operator):
    async def later(ended):
        await flavour.wait(ended)
        return await write(own)

    for kind in KINDS:
        for is_lost in (False, True):
            ended = Future()
            async with block(flavour, own, kind):
                task = flavour.start(later(ended))
                if is_lost:
                    take(operator, kind)
            ended.set_result(None)
            with pytest.raises(StaleFence) if is_lost else contextlib.nullcontext():
                await task


@in_flavours()
async def test_what_outlives_a_failed_block_is_told_why(flavour, own, client):
    for kind in KINDS:
        with contextlib.suppress(ZeroDivisionError):
            async with block(flavour, own, kind):
                left = contextvars.copy_context()
                raise ZeroDivisionError
        with pytest.raises(StaleFence, match=r"ended with ZeroDivisionError; .*unfenced") as raised:
            left.run(write, client)
        # A loop that takes its own lock again would never end.
        assert not isinstance(raised.value, LeaseLost)


def test_leaving_a_generators_loop_early_is_a_normal_end(client):
    def items():
        with client.locks.lock("job", ttl=NEVER):
            yield

    for _ in items():
        left = contextvars.copy_context()
        break
    left.run(write, client)


def test_the_refusal_of_a_blocks_own_fence_is_a_lost_lease_only_for_that_block(
    client, operator, object_id
):
    source = client.changesources.find_id("s")
    with client.hold_lease("m", Instance.random(), NEVER) as lease:
        fence = lease.claim(source)
        with contextlib.suppress(LeaseLost), client.locks.hold("job", ttl=NEVER) as held:
            take(operator)
            with pytest.raises(LockLost):
                client.state.set(object_id, "key", b"1", fence=held.fence)
            with pytest.raises(LockLost):
                lease.set_fenced(object_id, "key", b"1", fence)
        assert lease.is_live
        lease.release(fence)
        with pytest.raises(LeaseLost) as raised, lease.owning(source):  # noqa: PT012
            Source(operator).take()
            operator.removal.remove_changesource(source)
            write(client)
        assert isinstance(raised.value, SourceRemoved)


def test_a_newer_grant_replaces_an_ended_one_only_in_its_own_writes(client, operator):
    with contextlib.suppress(LeaseLost), client.locks.hold("job", ttl=NEVER):
        take(operator)
        with client.locks.hold("job", ttl=NEVER):
            write(client)
        with pytest.raises(StaleFence):
            write(client)
    assert write(client, 2) == 2


@in_flavours(Asyncio)
async def test_a_write_that_meets_the_release_of_its_block_is_applied_once(flavour, own, object_id):
    async def keep_adding(is_over):
        sums = []
        while not is_over.is_set():
            sums.append(await own.state.add(object_id, "n"))
        return sums

    sums = []
    for kind in KINDS:
        is_over = asyncio.Event()
        async with block(flavour, own, kind):
            tasks = [asyncio.create_task(keep_adding(is_over)) for _ in range(8)]
            await write(own)
        is_over.set()
        sums += [one for some in await asyncio.gather(*tasks) for one in some]
    assert sorted(sums) == list(range(1, len(sums) + 1))


def test_a_release_in_the_block_ends_its_fence_but_closing_the_client_does_not(client):
    for release in (lambda held: held.release(), lambda held: client.locks.release(held.fence)):
        with client.locks.hold("job", ttl=NEVER) as held:
            release(held)
            write(client)
    with contextlib.suppress(LeaseLost), client.locks.hold("job", ttl=NEVER):
        client.close()
        with pytest.raises(StaleFence):
            write(client)


@pytest.mark.parametrize("is_lost", [False, True])
def test_a_forked_child_drops_the_grant_only_after_a_release(client, operator, is_lost):
    def child():
        os.read(reading, 1)
        with pytest.raises(StaleFence) if is_lost else contextlib.nullcontext():
            write(client)

    reading, writing = os.pipe()
    # The second use of a lock releases it without closing its lease.
    with client.locks.hold("job", ttl=NEVER):
        pass
    with contextlib.suppress(LeaseLost), client.locks.hold("job", ttl=NEVER):
        pid = start_child(child)
        if is_lost:
            take(operator)
    os.write(writing, b"x")
    assert os.waitpid(pid, 0)[1] == 0
    os.close(reading)
    os.close(writing)


@in_flavours(Twisted)
async def test_callbacks_are_in_the_block_until_it_ends(own):
    def chain():
        # It knows of the loss, so the block ends without a call.
        lost = own.close().addCallback(lambda _: write(own))
        return lost.addErrback(lambda failure: refusals.append(failure.trap(StaleFence)))

    refusals = []
    ended = own.locks.lock("job", ttl=NEVER).run(chain)
    assert await ended.addErrback(lambda failure: failure.trap(LeaseLost) and write(own, 2)) == 2
    assert refusals == [StaleFence]


@in_flavours()
async def test_work_and_what_outlives_it_keep_the_fence_of_the_turn(flavour, own, client):
    async def work(_):
        await got(write(own))
        return contextvars.copy_context()

    left = await got(own.standby("s", "m", ttl=NEVER).run(flavour.function(work)))
    message = "the turn of m at change source s; this code has outlived that turn; .*unfenced"
    for _ in range(2):
        with pytest.raises(StaleFence, match=message):
            left.run(write, client)
    assert await got(write(own, 2)) == 2


@in_flavours()
async def test_a_started_master_is_outside_the_block_that_starts_it(flavour, own, operator):
    async def work(turn):
        with contextlib.suppress(StaleFence):
            await got(write(own, 2))
        worked.set_result(None)
        await got(turn.wait_stopping())

    worked = Future()
    async with block(flavour, own, "lock"):
        take(operator)
        handle = own.standby("s", "m", ttl=NEVER).start(flavour.function(work))
    await got(flavour.wait(worked))
    await got(handle.stop())
    assert operator.state.object("a", "A").get("key") == 2
