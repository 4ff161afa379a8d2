"""The ids, leases, tokens and revisions that users receive are plain ``int``, not subclasses."""

from __future__ import annotations

import pytest

from holdfast import AlreadyClaimed, LeaseHeld
from holdfast.instance import Instance
from tests.support.plain import check_plain


def test_state(client):
    state = client.state
    object_id = state.get_object_id("a", "A")
    check_plain(object_id, state.find_object_id("a", "A"))
    check_plain(
        state.set(object_id, "key", b"1"),
        state.set(object_id, "key", b"2", if_revision=1),
        state.create(object_id, "key", b"1"),
        state.atomic_create(object_id, "atomic", lambda: b"1"),
        state.update(object_id, "key", lambda _: b"3"),
    )
    tokens = []

    def create(creator):
        tokens.append(creator.token)
        return b"1"

    check_plain(state.create_exclusive(object_id, "exclusive", create), tokens)
    check_plain(
        state.get(object_id, "key"),
        state.get_many(object_id, ["key"]),
        state.list_objects(),
        state.list_objects_page(),
        state.list_state(object_id),
        state.list_state_page(object_id),
    )
    rows = [row for part in state.export() for row in part]
    check_plain(rows, state.import_rows(rows))


def test_masters_and_leases(client):
    instance = Instance.random()
    lease = client.masters.open_lease("m", instance, 60.0)
    master_id = client.masters.find_id("m")
    check_plain(lease, master_id, client.masters.get(master_id), client.masters.list_masters())
    check_plain(client.masters.keep_alive(lease.id))
    with pytest.raises(LeaseHeld) as held:
        client.masters.open_lease("m", Instance.random(), 60.0)
    check_plain(held.value, held.value.held_by, held.value.header)
    check_plain(client.masters.close_lease(lease.id))


def test_changesources_and_lease_holder(client):
    sources = client.changesources
    source_id = sources.find_id("source")
    with client.hold_lease("m", Instance.random(), 60.0) as holder:
        fence = holder.claim(source_id)
        check_plain(source_id, holder.lease, holder.master_id, fence, holder.await_claim(source_id))
        check_plain(sources.get(source_id), sources.list_changesources())
        with pytest.raises(AlreadyClaimed) as claimed:
            sources.set_master(source_id, client.masters.find_id("other"))
        check_plain(claimed.value, claimed.value.claimant)
        holder.release(fence)
        lease = holder.lease.id
        check_plain(sources.claim(lease, source_id), sources.await_claim(lease, source_id))
        check_plain(sources.set_master(source_id, None))


def test_cluster(client, cluster):
    check_plain(client.cluster.members(), client.cluster.status(cluster.endpoints[0]))


def test_watch(client):
    with client.watch() as watch:
        object_id = client.state.get_object_id("a", "A")
        client.state.set(object_id, "key", b"1")
        client.state.delete(object_id, "key")
        client.state.create_exclusive(object_id, "exclusive", lambda _: b"1")
        with client.hold_lease("m", Instance.random(), 60.0) as holder:
            holder.claim(client.changesources.find_id("source"))
        kinds = set()
        while len(kinds) < 6:
            change = watch.next()
            check_plain(change, watch.revision)
            kinds.add(type(change.event))
