"""The clients for blocking code, asyncio and Twisted offer the same operations."""

from __future__ import annotations

import inspect

import pytest

import holdfast.client
from holdfast import LeaseLost, aio, twisted
from holdfast.instance import Instance
from holdfast.transfer import ObjectRow
from holdfast.watch import StateFilter
from tests.support.flavours import Asyncio, Twisted, in_flavours
from tests.support.scale import NEVER

PROTOCOLS = {
    "__enter__": "__aenter__",
    "__exit__": "__aexit__",
    "__iter__": "__aiter__",
    "__next__": "__anext__",
}
"""The special methods of the blocking flavour, and those of the others."""
LEASED = ["LeaseHolder", "HeldClaim", "HeldLock", "NamedLock"]
OWN = {
    # Only a thread needs a parameter to limit its wait.
    holdfast.client: {
        **{f"{name}.wait_lost": "(seconds=None)" for name in LEASED},
        "NamedLock.acquire": "(blocking=True, timeout=-1)",
        # In all flavours, a mirror is a mapping with a plain iterator.
        "Mirror.__aiter__": "()",
        "NamedLock.locked": "()",
    },
    aio: {
        **{f"{name}.lost": "()" for name in LEASED},
        "NamedLock.acquire": "(blocking=True, timeout=None)",
        "NamedLock.locked": "()",
    },
    twisted: {
        **{f"{name}.lost": "()" for name in LEASED},
        "NamedLock.acquire": "()",
        "NamedLock.locked": "property",
        "NamedLock.run": "(function, /, *args, **kwargs)",
    },
}
"""The intended differences. A lock object mirrors the lock of its flavour's library."""


def parameters(member):
    if isinstance(member, property):
        return "property"
    _, *rest = inspect.signature(member).parameters.values()
    return str(inspect.Signature([one.replace(annotation=one.empty) for one in rest]))


def operations(flavour):
    """Maps each public class's methods and properties to their parameters."""
    found = {}
    special = PROTOCOLS.keys() if flavour is holdfast.client else PROTOCOLS.values()
    for title, kind in inspect.getmembers(flavour, inspect.isclass):
        if kind.__module__ != flavour.__name__ or title.startswith("_"):
            continue
        found[title] = parameters(kind.__init__)
        for name, member in inspect.getmembers(kind):
            if name in special or not name.startswith("_"):
                found[f"{title}.{PROTOCOLS.get(name, name)}"] = parameters(member)
    return found


def test_flavours_differ_only_as_intended():
    found = {flavour: operations(flavour).items() for flavour in OWN}
    assert ("State.get", "(object_id, name, *, local=False)") in found[aio]
    common = set.intersection(*map(set, found.values()))
    assert {flavour: dict(found[flavour] - common) for flavour in OWN} == OWN


@in_flavours(Asyncio, Twisted)
async def test_blocks_and_loops_need_no_await(flavour, own, client, object_id):
    source = client.changesources.find_id("repo")
    async with own as entered:
        assert entered is own
        async with own.watch(StateFilter(object_id)) as watch:
            async with own.hold_lease("m", Instance.random(), NEVER) as lease:
                async with lease.owning(source) as fence:
                    await own.state.set(object_id, "key", b"1", fence=fence)
                assert client.changesources.get(source).claimant is None
            assert not client.masters.get(lease.master_id).active
            async for change in watch:
                assert change.event.value == b"1"
                break
        async with own.state.follow(object_id) as follower:
            assert (await follower.next()).values == {"key": b"1"}
        for closed in (watch, follower):
            with pytest.raises(flavour.Cancelled):
                await closed.next()
        rows = [row async for part in own.state.export() for row in part]
        assert ObjectRow(object_id, "a", "A") in rows
        assert rows == [row for part in client.state.export() for row in part]
        await own.locks.hold("job", ttl=NEVER)
    assert client.locks.get("job") is None


# guarantee: lost-locks-are-reported
@in_flavours(Asyncio, Twisted)
async def test_the_blocks_of_a_lease_report_its_loss(own):
    source = await own.changesources.find_id("repo")
    for block in (lambda lease: lease, lambda lease: lease.owning(source)):
        lease = await own.hold_lease("m", Instance.random(), NEVER)
        with pytest.raises(LeaseLost, match="its client was closed"):
            async with block(lease):
                await own.close()
