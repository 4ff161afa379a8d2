"""A store stays with the cluster that assigned its ids."""

# guarantee: unique-object-ids

from __future__ import annotations

import pytest

from holdfast.persistence import ClusterStore, LoadError, Object, StoreRefused
from tests.support.fork import in_child

SIZES = [10, 2 << 20]  # in one request, and in an upload


def test_store_refuses_a_cluster_that_has_replaced_its_own(place):
    uri = f"holdfast://{','.join(place.endpoints)}/{place.namespace}"
    store = ClusterStore(uri)
    saved = [Object("Job", bytes(size)) for size in SIZES]
    ids = [store.save(one) for one in saved]
    place.replace()
    # Ids start at the same value in all clusters, so this one may belong to another object.
    other = ClusterStore(uri)
    with pytest.raises(LoadError):
        other.load("9999999999999999")

    def check():
        for act in (
            lambda: store.load(ids[0]),
            lambda: store.remove(ids[0]),
            lambda: store.save(saved[0]),
            lambda: store.save(saved[1]),
            lambda: store.save(Object("Job", b"new")),
            lambda: store.list(),
            lambda: store.reserve(1),
        ):
            with pytest.raises(StoreRefused, match="create a new store") as refused:
                act()
            assert refused.value.reason == "OTHER_CLUSTER"

    store.invalidate_cache()
    check()
    assert in_child(check) == 0
    assert other.list() == []
