"""A lease is attached to one node after the other, for as long as it lives."""

from __future__ import annotations

from types import SimpleNamespace

from twisted.internet import defer

from holdfast.buildbot.core import connection_lease

from .edges import result_of


def test_lease_is_renewed_after_each_broken_connection_until_it_ends(monkeypatch):
    events, pool = [], SimpleNamespace(in_order=lambda: ["a", "b", "c"])
    holder = SimpleNamespace(
        is_live=True,
        lease=SimpleNamespace(ttl=10),
        renewals=SimpleNamespace(changed=None),
        renewer=SimpleNamespace(engine=SimpleNamespace(runtime=SimpleNamespace(pool=pool))),
        renew_every=lambda _: events.append("renewal"),
    )

    async def attach(_holder, node):
        events.append(node)
        holder.is_live = node == "a"
        raise TimeoutError

    def at_once(*_, **__):
        return defer.succeed(None)

    monkeypatch.setattr(connection_lease, "_attach", attach)
    monkeypatch.setattr(connection_lease, "task", SimpleNamespace(any_of=at_once, sleep=at_once))
    result_of(connection_lease._keep_attached(holder))
    assert events == ["a", "renewal", "b"]
