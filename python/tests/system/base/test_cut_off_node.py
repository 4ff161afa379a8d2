"""A node that is cut off from its peers cannot withhold ``Compacted``, or stall a follower."""

# guarantee: bounded-watch-history

from __future__ import annotations

import asyncio
import contextlib
import random
from functools import partial
from unittest import mock

import pytest

from holdfast import Client, Compacted, Unavailable, aio
from holdfast._engine.pool import Pool
from tests.support.cluster import QUICK_ELECTIONS, run_holdfast, wait_until
from tests.support.local import planned_cluster
from tests.support.scale import HANG, scale


def test_a_watch_from_lost_history_ends_as_compacted():
    with planned_cluster(QUICK_ELECTIONS) as (endpoints, environment):
        holdfast = partial(run_holdfast, environment)
        holdfast("up", "--base-port", endpoints[0].rpartition(":")[2])
        holdfast("state", "set", "a", "key", "1")
        holdfast("local", "roll")
        holdfast("members", "lead", "n1")
        holdfast("local", "partition", "n3")

        def is_cut_off():
            with Client(endpoints[2], deadline=1) as alone:
                with pytest.raises((Compacted, Unavailable)) as raised:
                    alone.watch(from_revision=1)
                return "lost contact" in str(raised.value)

        # Otherwise the client learns the other nodes from n3, and gets their answer.
        with mock.patch.object(Pool, "note_confirmed"):
            wait_until(is_cut_off, "n3 notices")
        with Client(endpoints) as client, pytest.raises(Compacted):
            client.watch(from_revision=1)


class Mirror:
    """A copy of an object, kept by calls that are cancelled at random moments."""

    def __init__(self, state, object_id, seed):
        self.state, self.object_id, self.random = state, object_id, random.Random(seed)
        self.values, self.cursor, self.revision, self.gaps = {}, None, 0, 0
        self.resume()

    def resume(self):
        self.follower = self.state.follow(self.object_id, self.cursor)

    async def step(self):
        with contextlib.suppress(asyncio.TimeoutError):
            batch = await asyncio.wait_for(self.follower.next(), self.random.random() ** 3 / 20)
            assert batch.revision > self.revision
            if batch.after_gap:
                self.gaps += 1
                present = {item.name for item in await self.state.list_state(self.object_id)}
                self.values = {key: self.values[key] for key in self.values.keys() & present}
            self.values = {key: it for key, it in (self.values | batch.values).items() if it}
            self.cursor, self.revision = batch.cursor, batch.revision

    async def reach(self, values):
        while self.values != values:
            await self.step()


# guarantee: follow
@pytest.mark.parametrize("seed", range(scale(5, 1)))
def test_a_mirror_that_cancels_its_calls_ends_exact(seed):
    async def run(state, holdfast):
        object_id, chance, values = await state.get_object_id("a", "A"), random.Random(seed), {}

        async def write():
            for key in chance.choices("abcdefgh", k=20):
                if values.pop(key, None):
                    await state.delete(object_id, key)
                else:
                    values[key] = chance.randbytes(8)
                    await state.set(object_id, key, values[key])

        async def follow(mirror, work):
            working = asyncio.ensure_future(work)
            while not working.done():
                await mirror.step()
            await working
            await asyncio.wait_for(mirror.reach(values), HANG)

        running, resumed = (Mirror(state, object_id, seed) for _ in range(2))
        await follow(resumed, write())
        await follow(running, write())
        await follow(running, asyncio.to_thread(holdfast, "local", "roll"))
        holdfast("local", "partition", "n3")
        await follow(running, write())
        resumed.resume()
        await follow(resumed, write())
        assert resumed.gaps

    async def connect(endpoints, holdfast):
        async with aio.Client(endpoints) as client:
            await run(client.state, holdfast)

    with planned_cluster(QUICK_ELECTIONS) as (endpoints, environment):
        holdfast = partial(run_holdfast, environment)
        holdfast("up", "--base-port", endpoints[0].rpartition(":")[2])
        asyncio.run(connect(endpoints, holdfast))
