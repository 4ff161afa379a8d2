"""Masters claim, cancel and write at random, while connections stall and leaders die.

- A caller that is told "held" is the cluster's owner.
- Each waiter gets a free change source.
- Nothing stays held, or queued for, that no caller believes to hold.
- The last answered ``set`` stays.

A seed fixes each actor's choices, but not their timing. ``HOLDFAST_SEED`` is ``N`` or ``N..M``.
"""

# guarantee: clean-cancellation, no-late-write

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import random
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Any

from holdfast import AlreadyClaimed, ClaimEnded, NotApplied, OutcomeUnknown, aio
from holdfast.changesources import Fence
from holdfast.instance import Instance
from tests.support.claims import queue_of
from tests.support.hidden import HiddenCluster
from tests.support.proxy import Flow
from tests.support.scale import HANG, NEVER, report, scale

MASTERS = 3
CALLERS = 3
"""The concurrent callers of each lease."""
DEADLINE = 0.4
"""The time-out of a call during the faults, in seconds: shorter than some of them."""


def seeds() -> range:
    first, _, end = os.environ.get("HOLDFAST_SEED", f"0..{scale(50, 3)}").partition("..")
    return range(int(first), int(end or int(first) + 1))


async def answered(call: Callable[[], Awaitable[Any]]) -> Any:
    while True:
        with contextlib.suppress(NotApplied, OutcomeUnknown):
            return await call()


class Run:
    """One seed: a single change source, a group of two, and an observer that no fault hits."""

    def __init__(self, cluster: HiddenCluster, seed: int, counts: Counter[str]) -> None:
        self.cluster, self.seed, self.counts = cluster, seed, counts
        self.observer = aio.Client(cluster.direct, namespace=f"seed-{seed}")
        self.is_over = False
        self.released: set[int] = set()
        """The tokens that a caller has begun to release by their fence, and so for all callers."""
        self.written: list[str] = []

    async def run(self) -> None:
        async with self.observer, contextlib.AsyncExitStack() as stack:
            self.object_id = await self.observer.state.get_object_id("values", "Stress")
            self.sources = [await self.observer.changesources.find_id(name) for name in "abc"]
            for source in self.sources[1:]:
                await self.observer.changesources.set_group(source, "group")
            clients, leases, actors = [], [], []
            for nth in range(MASTERS):
                client = aio.Client(self.cluster.endpoints, namespace=self.observer.namespace)
                clients.append(await stack.enter_async_context(client))
                leases.append(await client.hold_lease(f"m{nth}", Instance.random(), NEVER))
                actors += [self.call(client, leases[-1], f"{nth}.{one}") for one in range(CALLERS)]
                actors.append(self.write(client, str(nth)))
            running = [asyncio.ensure_future(actor) for actor in actors]
            await self.disturb(clients)
            done, stuck = await asyncio.wait(running, timeout=HANG, return_when="FIRST_EXCEPTION")
            for actor in done:
                actor.result()
            assert not stuck, f"a waiter gets nothing: {await self.in_use()}"
            await self.check_end()
            assert all(lease.is_live for lease in leases)

    async def disturb(self, clients: list[aio.Client]) -> None:
        dice, cluster = random.Random(self.seed), self.cluster
        for client in clients:
            client.engine.deadline = DEADLINE
        for fault in dice.sample(["stall", "stall", "stall", "cut", "kill"], 5):
            await asyncio.sleep(dice.uniform(0.1, 0.4))
            if fault == "kill":
                await asyncio.to_thread(lambda: cluster.kill(cluster.leader()))
                await asyncio.to_thread(cluster.up)
                continue
            for proxy in dice.sample(cluster.proxies, dice.randint(1, 3)):
                setattr(proxy, dice.choice(["up", "up", "down"]), Flow.HOLD)
            await asyncio.sleep(dice.uniform(0.05, 1.5 * DEADLINE))
            if fault == "cut":
                cluster.proxies.cut()
            cluster.proxies.flow(up=Flow.PASS, down=Flow.PASS)
        self.is_over = True
        for client in clients:
            client.engine.deadline = HANG

    async def call(self, client: aio.Client, lease: aio.LeaseHolder, name: str) -> None:
        dice = random.Random(f"{self.seed} {name}")
        while not self.is_over:
            try:
                got = await self.take(client, lease, dice)
            except AlreadyClaimed:
                continue
            if got is None:
                continue
            self.counts["grants"] += 1
            fence = got if isinstance(got, Fence) else got.fence
            await asyncio.sleep(dice.uniform(0, 0.02))
            owner = (await self.observer.changesources.get(fence.changesource_id)).claimant
            is_owner = owner and (owner.lease_id, owner.token) == (lease.lease.id, fence.token)
            assert is_owner or fence.token in self.released, f"{name} has {fence}, not {owner}"
            await self.give_back(lease, got, dice)

    async def take(self, client: aio.Client, lease: aio.LeaseHolder, dice: random.Random) -> Any:
        source = dice.choice(self.sources)
        call = dice.choice([lease.claim, lease.await_claim, lease.hold_claim, lease.hold_claim])
        try:
            is_patient = dice.random() < 0.15
            return await (call(source) if is_patient else self.impatiently(call(source), dice))
        except (NotApplied, OutcomeUnknown):
            assert call == lease.claim
            return await answered(lambda: client.changesources.claim(lease.lease.id, source))

    async def give_back(self, lease: aio.LeaseHolder, got: Any, dice: random.Random) -> None:
        if isinstance(got, Fence):
            self.released.add(got.token)
            await answered(lambda: lease.release(got))
            return
        try:
            with contextlib.suppress(OutcomeUnknown):
                await self.impatiently(got.release(), dice)
        except ClaimEnded:
            if got.fence.token not in self.released:
                raise

    async def write(self, client: aio.Client, name: str) -> None:
        dice = random.Random(f"{self.seed} {name}")
        for nth in itertools.takewhile(lambda _: not self.is_over, itertools.count()):
            key = f"{name}.{nth}"
            with contextlib.suppress(NotApplied, OutcomeUnknown):
                await self.impatiently(client.state.set(self.object_id, key, b"old"), dice)
            with contextlib.suppress(NotApplied, OutcomeUnknown):
                assert (await client.state.set(self.object_id, key, b"new")).written
                self.written.append(key)
            await asyncio.sleep(dice.uniform(0, 0.03))

    async def impatiently(self, call: Awaitable[Any], dice: random.Random) -> Any:
        """Cancels a call after 0.1 to 200 ms, and then returns None."""
        calling = asyncio.ensure_future(call)
        await asyncio.wait([calling], timeout=10 ** dice.uniform(-4, -0.7))
        self.counts["cancelled calls"] += calling.cancel()
        await asyncio.wait([calling])
        return None if calling.cancelled() else calling.result()

    async def in_use(self) -> list[Any]:
        queues = [lease for source in self.sources for lease in queue_of(self.observer, source)]
        return queues + await self.observer.changesources.list_changesources(active=True)

    async def check_end(self) -> None:
        clock = asyncio.get_running_loop().time
        end = clock() + HANG
        while left := await self.in_use():
            assert clock() < end, f"no caller believes to hold {left}"
            await asyncio.sleep(0.02)
        items = await self.observer.state.list_state(self.object_id)
        assert not set(self.written) - {item.name for item in items if item.value == b"new"}
        self.counts["overwrites"] += len(self.written)


def test_clients_believe_only_what_the_cluster_holds(electing_cluster):
    counts: Counter[str] = Counter()
    for seed in seeds():
        print(f"HOLDFAST_SEED={seed}")
        asyncio.run(Run(electing_cluster, seed, counts).run())
    assert all(counts[what] for what in ("grants", "cancelled calls", "overwrites"))
    listed = ", ".join(f"{count:,} {what}" for what, count in sorted(counts.items()))
    report("claim stress, Python", f"{len(seeds())} seeds, {listed}")
