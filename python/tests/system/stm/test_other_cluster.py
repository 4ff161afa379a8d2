"""Versions from one cluster are never compared in another."""

# guarantee: atomic-commits, commit-outcomes

from __future__ import annotations

import pytest

from holdfast.stm import (
    ClusterReplaced,
    CommitUncertain,
    Content,
    Plan,
    Store,
    Transaction,
)
from tests.support.cluster import wait_until
from tests.support.patience import hurried
from tests.support.place import Place
from tests.support.proxy import Flow
from tests.support.scale import HANG, expiring
from tests.support.threads import begin

pytestmark = pytest.mark.usefixtures("slow_nodes")


# As Axon programs expect, a copy that is permanently out of date is read again.
def test_copy_of_the_old_cluster_is_out_of_date(place: Place) -> None:
    with place.client() as client:
        store = Store(client)
        copies = store.using("there", "absent")
        copies["there"].set(1)
        copies.commit()
        place.replace()
        for key in ("there", "absent"):
            copies[key].set(2)
            with pytest.raises(ClusterReplaced, match="another cluster"):
                copies[key].commit()
        copy = store.usevar("there")
        assert (copy.version, copy.value) == (0, None)
        copy.set(3)
        copy.commit()
        copy.set(4)
        copy.commit()
        assert Store(place.new).usevar("there").value == 4
        assert Store(place.old).usevar("there").value == 1


# Not even together with a new copy, or under another key.
def test_old_copy_is_compared_nowhere_else(place: Place) -> None:
    with place.client() as client:
        store = Store(client)
        old = store.usevar("old")
        place.replace()
        new = store.usevar("new")
        with pytest.raises(ClusterReplaced):
            store.set_values({"old": old, "new": new})
        with pytest.raises(ClusterReplaced):
            store.set("other", old)
        assert Store(place.new).keys() == []


def test_transaction_runs_again_in_the_new_cluster(place: Place) -> None:
    with place.client() as client:
        runs = []

        def count(transaction: Transaction) -> int:
            runs.append(transaction.get("first", 0))
            if len(runs) == 1:
                place.replace()
            # Never combined with a read from the other cluster.
            runs.append(transaction.get("second", 0))
            transaction.put("first", runs[-2] + runs[-1] + 1)
            return runs[-2]

        Store(place.old).transact(lambda transaction: transaction.put("first", 5))
        Store(place.new).transact(lambda transaction: transaction.put("second", 7))
        assert Store(client).transact(count) == 0
        assert runs == [5, 0, 7]
        assert Store(place.new).usevar("first").value == 8


def test_transaction_that_waits_for_a_change_looks_at_the_new_cluster(place: Place) -> None:
    with place.client() as client:
        Store(place.new).transact(lambda transaction: transaction.put("key", "there"))

        def wait(transaction: Transaction) -> str:
            found: str = transaction.get("key") or transaction.retry()
            return found

        waiting = begin(Store(client).transact, wait)
        pool = client.engine.runtime.pool
        wait_until(lambda: pool.endpoint_check.is_certain, "it has read the old cluster")
        place.replace()
        assert waiting.result(HANG) == "there"


# Its outcome in the old cluster will never be known. In the new cluster, it was not applied.
def test_uncertain_commit_is_settled_by_the_new_cluster(place: Place) -> None:
    with place.client() as client, place.client() as other:
        copy = Store(client).usevar("key")
        copy.set(1)
        copy.commit()
        copy.set(2)
        Store(other).prepare(Plan().put("blind", Content.of(1))).commit()
        blind = Store(other).prepare(Plan().put("blind", Content.of(2)))
        place.proxies.flow(down=Flow.DROP)
        with hurried(expiring(2.0), client, other):
            for committing in (begin(copy.commit), begin(blind.commit)):
                with pytest.raises(CommitUncertain):
                    committing.result(HANG)
        place.replace()
        for one in (client, other):
            assert Store(one).usevar("key").version == 0
        with pytest.raises(ClusterReplaced):
            copy.commit()
        # It compares nothing.
        assert blind.commit() > 0
        assert Store(place.new).usevar("blind").version == 1
